//! Reports the source's broker settings that govern new topics and idle groups.
//!
//! Their counterparts apply to all of the target's tenants, so the copier changes none of them.

use lockgate_wire::value;

use crate::Finding;
use crate::fault::Result;
use crate::kafka::source::broker::BrokerConfig;
use crate::kafka::target::{Target, if_allowed};

const SUBJECT: &str = "broker settings";
const MINUTE_MS: i64 = 60_000;
const WEEK_MS: i64 = 7 * 24 * 60 * MINUTE_MS;
/// Kafka's default, which is Lockgate's plus a batch's offset and length.
const MESSAGE_BYTES: i64 = (1 << 20) + 12;
/// The broker's name of a topic default, the topic's, and its value on Lockgate.
const TOPIC_DEFAULTS: [(&str, &str, &str); 5] = [
    ("log.cleanup.policy", "cleanup.policy", "delete"),
    ("log.retention.bytes", "retention.bytes", "-1"),
    ("log.message.timestamp.type", "message.timestamp.type", "CreateTime"),
    ("log.cleaner.delete.retention.ms", "delete.retention.ms", "86400000"),
    ("log.cleaner.min.compaction.lag.ms", "min.compaction.lag.ms", "0"),
];

pub(crate) fn of_topics(config: Option<&BrokerConfig>) -> Vec<Finding> {
    let Some(config) = config else {
        let problem = "the source does not reveal them, so its defaults, super.users and \
                       allow.everyone.if.no.acl.found are unknown";
        return vec![Finding::warning(SUBJECT, problem, "allow the source's user DescribeConfigs on the cluster")];
    };
    let node_setting = |theirs: &str, ours: &str| {
        let problem = format!("the source has {theirs}, unlike Lockgate's default; the target's value is unknown");
        Finding::warning(SUBJECT, problem, format!("start every node with `{ours}` in its configuration"))
    };
    let mut findings = Vec::new();
    if let Some(count @ 2..) = config.number("num.partitions") {
        findings.push(node_setting(&format!("num.partitions={count}"), &format!("kafka.default_partitions = {count}")));
    }
    if config.text("auto.create.topics.enable") == Some("false") {
        findings.push(node_setting("auto.create.topics.enable=false", "kafka.auto_create_topics = \"off\""));
    }
    let differing = differing_defaults(config).join(", ");
    if !differing.is_empty() {
        let problem = format!("new topics get {differing} in the source, but not on the target");
        let remedy = "create future topics with these configurations, not by auto-creation; copied topics have them";
        findings.push(Finding::warning(SUBJECT, problem, remedy));
    }
    findings
}

fn differing_defaults(config: &BrokerConfig) -> Vec<String> {
    let units =
        [("log.retention.ms", 1), ("log.retention.minutes", MINUTE_MS), ("log.retention.hours", 60 * MINUTE_MS)];
    let retention_ms = units.iter().find_map(|(name, unit)| Some(config.number(name)?.saturating_mul(*unit).max(-1)));
    let retention = retention_ms.filter(|ms| *ms != WEEK_MS).map(|ms| format!("retention.ms={ms}"));
    let size = config.number("message.max.bytes").filter(|bytes| *bytes > MESSAGE_BYTES);
    let others = TOPIC_DEFAULTS.iter().filter_map(|(name, of_topic, ours)| {
        config.text(name).filter(|theirs| theirs != ours).map(|theirs| format!("{of_topic}={theirs}"))
    });
    others.chain(retention).chain(size.map(|bytes| format!("max.message.bytes={bytes}"))).collect()
}

/// Warns if the target may delete an idle group's offsets sooner than the source.
pub(crate) async fn of_groups(config: Option<&BrokerConfig>, target: &Target) -> Result<Option<Finding>> {
    let listed = if_allowed(target.client.admin().settings().await.map_err(Into::into))?.unwrap_or_default();
    let Some(ours) = listed.settings.iter().find(|setting| setting.name == "groups.expire_after") else {
        let problem = "the target does not reveal when it deletes idle groups";
        return Ok(Some(Finding::warning(SUBJECT, problem, "check `lockgate settings get groups.expire_after`")));
    };
    let Some(expiry_ms @ 1..) = value::duration_ms(&ours.value) else {
        let may_expire = listed.settings.iter().any(|one| one.name == "groups.expire_kafka" && one.value != "off");
        let minutes = config.and_then(|config| config.number("offsets.retention.minutes"));
        let longer = minutes.filter(|minutes| may_expire && minutes.saturating_mul(MINUTE_MS) > WEEK_MS);
        return Ok(longer.map(|minutes| {
            let problem = format!(
                "the target may delete an idle group's offsets after 7d, and the source's offsets.retention.minutes is \
                 {minutes}"
            );
            Finding::warning(SUBJECT, problem, "to keep them, run `lockgate settings set groups.expire_kafka=off`")
        }));
    };
    let theirs = match config.and_then(|config| config.number("offsets.retention.minutes")) {
        Some(minutes) if minutes.saturating_mul(MINUTE_MS).unsigned_abs() <= expiry_ms => return Ok(None),
        Some(minutes) => minutes.to_string(),
        None => "unknown".into(),
    };
    let problem = format!(
        "the target deletes an idle group's offsets after {}, and the source's offsets.retention.minutes is {theirs}",
        ours.value
    );
    Ok(Some(Finding::warning(
        SUBJECT,
        problem,
        "to keep them, run `lockgate settings set groups.expire_after=0ms groups.expire_kafka=off`",
    )))
}
