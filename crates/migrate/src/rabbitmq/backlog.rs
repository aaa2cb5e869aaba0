//! The messages that RabbitMQ still holds.

use std::time::Duration;

use lockgate_wire::display;
use serde::Deserialize;
use serde_json::Value;

use super::api::Api;
use super::source::queue_subject;
use crate::DEFAULT_ITEM_BYTES;
use crate::fault::Fault;
use crate::{Finding, Severity};

/// RabbitMQ's default `collect_statistics_interval`, and a margin.
const STATISTICS_DELAY: Duration = Duration::from_secs(6);
/// Where statistics are disabled, only this query has the counts. It also bypasses the plugin's cache.
const TOTALS: &str = "queues?disable_stats=true&enable_queue_totals=true&columns=vhost,name,exclusive,messages";

#[derive(Deserialize)]
struct Queue {
    vhost: String,
    name: String,
    exclusive: Option<bool>,
    /// Ready and unacknowledged. A queue that is new or down has no counts.
    messages: Option<u64>,
    message_bytes: Option<u64>,
}

impl Queue {
    fn subject(&self) -> String {
        queue_subject(&self.vhost, &self.name)
    }
}

/// Adds a finding for each queue that is not known to be empty, and returns the number of messages.
pub(super) async fn list(api: &Api, severity: Severity, findings: &mut Vec<Finding>) -> Result<u64, Fault> {
    let queues: Vec<Queue> = api.json(TOTALS).await?;
    for queue in &queues {
        let held = |count| format!("RabbitMQ holds {} for it", display::count(count, "message"));
        let (problem, remedy) = match queue.messages {
            Some(0) => continue,
            Some(count) if queue.exclusive == Some(true) => {
                (held(count), "it is exclusive, so let its consumer finish them")
            }
            Some(count) => (held(count), "let its consumers finish them, or move them with `lockgate migrate move`"),
            None => ("RabbitMQ does not report its length".into(), "check that it is running, and try again"),
        };
        findings.push(Finding { severity, ..Finding::error(queue.subject(), problem, remedy) });
    }
    for exchange in api.json::<Vec<Value>>("exchanges?disable_stats=true&columns=vhost,name,type").await? {
        if exchange["type"] == "x-delayed-message" {
            let [name, vhost] = ["name", "vhost"].map(|field| exchange[field].as_str().unwrap_or_default());
            let problem = "no queue's count includes the messages that it delays";
            let remedy = "keep RabbitMQ running until the longest delay has passed, and move them then";
            findings.push(Finding::warning(format!("exchange `{name}` in vhost `{vhost}`"), problem, remedy));
        }
    }
    Ok(queues.iter().filter_map(|queue| queue.messages).fold(0, u64::saturating_add))
}

/// The queues that certainly hold a message above the default limit. RabbitMQ reports only their total sizes.
pub(super) async fn oversized(api: &Api) -> Result<Vec<Finding>, Fault> {
    let queues: Vec<Queue> = api.json("queues?columns=vhost,name,messages,message_bytes").await?;
    let findings = queues.iter().filter_map(|queue| {
        let average = queue.message_bytes?.checked_div(queue.messages?)?;
        let problem = format!("its messages average {average} bytes, above the default limit of {DEFAULT_ITEM_BYTES}");
        let remedy = "raise the queue's max_batch_bytes after the copy";
        (average > DEFAULT_ITEM_BYTES as u64).then(|| Finding::error(queue.subject(), problem, remedy))
    });
    Ok(findings.collect())
}

/// Fails if messages are published during `period`. Afterwards, the queues' counts include all earlier ones.
pub(super) async fn watch_publishers(api: &Api, period: Duration) -> Result<Option<Finding>, Fault> {
    let overview: Value = api.json("overview").await?;
    // With statistics, `message_stats` is present but empty until the first message.
    if overview["disable_stats"] == true || overview["rates_mode"] == "none" || overview["message_stats"].is_null() {
        return watch_connections(api, period).await.map(Some);
    }
    let published = async |delay| {
        tokio::time::sleep(delay).await;
        api.json::<Value>("overview").await.map(|overview| overview["message_stats"]["publish"].as_u64().unwrap_or(0))
    };
    let before = published(STATISTICS_DELAY).await?;
    // The total falls when a node or the statistics restart, which can hide publishes.
    let count = published(STATISTICS_DELAY.max(period)).await?.abs_diff(before);
    if count > 0 {
        let problem = format!("it is still in use: its count of published messages has changed by {count}");
        return Ok(Some(Finding::error("RabbitMQ", problem, "point the publishers at Lockgate, and try again")));
    }
    let open = api.json::<Vec<Value>>("connections?columns=name").await?.len() as u64;
    let problem = format!("it has {}, and its statistics may be delayed", display::count(open, "open connection"));
    Ok((open > 0).then(|| Finding::warning("RabbitMQ", problem, "check that those clients no longer publish")))
}

/// Without message statistics, any connection may be a publisher's.
async fn watch_connections(api: &Api, period: Duration) -> Result<Finding, Fault> {
    for delay in [Duration::ZERO, STATISTICS_DELAY.max(period)] {
        tokio::time::sleep(delay).await;
        let connections: Vec<Value> = api.json("connections?columns=name").await?;
        if !connections.is_empty() {
            let open = display::count(connections.len() as u64, "open connection");
            let problem = format!("it may still be in use: its statistics are disabled, and it has {open}");
            return Ok(Finding::error("RabbitMQ", problem, "disconnect all clients and shovels, and try again"));
        }
    }
    let problem = "its statistics are disabled, so publishers that connect only briefly cannot be detected";
    Ok(Finding::warning("RabbitMQ", problem, "check that its queues stay empty"))
}
