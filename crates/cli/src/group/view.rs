//! Consumer groups as text and as JSON.

use lockgate_catalog::group_id;
use lockgate_client::proto::{GroupState, GroupSummary};
use lockgate_client::{GroupDescription, GroupMember, Offset, PartitionProgress, TopicPartition};
use lockgate_command::names::group_label;
use lockgate_command::output;
use lockgate_wire::name::TopicName;
use serde_json::{Value, json};

pub(super) fn list_text(groups: &[GroupSummary]) -> String {
    if groups.is_empty() {
        return "there are no consumer groups".into();
    }
    let rows =
        groups.iter().map(|group| [short(&group_label(&group.name)), state_text(group), group.members.to_string()]);
    output::table(["GROUP", "STATE", "MEMBERS"], rows)
}

pub(super) fn list_json(groups: &[GroupSummary]) -> Value {
    let summary = |group: &GroupSummary| {
        json!({
            "group": group.name, "state": state(group), "generation": group.generation, "members": group.members,
            "protocol_type": protocol_type(group), "kafka_id": group_id::of_name(&group.name),
        })
    };
    groups.iter().map(summary).collect()
}

pub(super) fn description_text(group: &GroupDescription) -> String {
    let GroupDescription { summary, members, partitions, .. } = group;
    let mut sections = vec![format!(
        "group {}: {}, generation {}, {}, lag {}, {}",
        short(&group_label(&summary.name)),
        state_text(summary),
        summary.generation,
        output::count(members.len() as u64, "member"),
        group.total_lag().map_or_else(|| "unknown".into(), |lag| lag.to_string()),
        output::count(unowned(group) as u64, "unowned partition"),
    )];
    if !members.is_empty() {
        let row = |member: &GroupMember| {
            let topics: Vec<String> = member.topics.iter().map(|topic| short(topic)).collect();
            [member.id.clone(), topics.join(","), partitions_text(&member.assigned), partitions_text(&member.revoking)]
        };
        sections.push(output::table(["MEMBER", "TOPICS", "ASSIGNED", "REVOKING"], members.iter().map(row)));
    }
    if !partitions.is_empty() {
        let number = |value: Option<u64>| value.map_or_else(|| "-".into(), |value| value.to_string());
        let row = |progress: &PartitionProgress| {
            [
                short(&progress.partition.topic),
                progress.partition.partition.to_string(),
                number(progress.committed.map(|offset| offset.0)),
                number(progress.high_watermark.map(|offset| offset.0)),
                number(progress.lag),
                progress.owner.clone().unwrap_or_else(|| "(unowned)".into()),
            ]
        };
        sections
            .push(output::table(["TOPIC", "PARTITION", "OFFSET", "END", "LAG", "OWNER"], partitions.iter().map(row)));
    }
    if partitions.iter().any(|progress| progress.high_watermark.is_none()) {
        sections.push("END is unknown while a partition is unavailable.".into());
    }
    sections.join("\n\n")
}

pub(super) fn description_json(group: &GroupDescription) -> Value {
    let named = |partitions: &[TopicPartition]| -> Value {
        partitions.iter().map(|named| json!({ "topic": *named.topic, "partition": named.partition })).collect()
    };
    let members = group.members.iter().map(|member| {
        let topics: Vec<&str> = member.topics.iter().map(|topic| &**topic).collect();
        json!({
            "member": member.id, "host": member.host, "topics": topics,
            "assigned": named(&member.assigned), "revoking": named(&member.revoking),
        })
    });
    let partitions = group.partitions.iter().map(|progress| {
        json!({
            "topic": *progress.partition.topic, "partition": progress.partition.partition, "owner": progress.owner,
            "offset": progress.committed.map(|offset| offset.0),
            "high_watermark": progress.high_watermark.map(|offset| offset.0), "lag": progress.lag,
        })
    });
    json!({
        "group": group.summary.name, "state": state(&group.summary), "generation": group.summary.generation,
        "lag": group.total_lag(), "unowned_partitions": unowned(group), "protocol_type": protocol_type(&group.summary),
        "kafka_id": group_id::of_name(&group.summary.name),
        "members": members.collect::<Value>(), "partitions": partitions.collect::<Value>(),
    })
}

pub(super) fn offsets_text(offsets: &[(TopicPartition, Offset)]) -> String {
    let rows =
        offsets.iter().map(|(named, offset)| [short(&named.topic), named.partition.to_string(), offset.to_string()]);
    output::table(["TOPIC", "PARTITION", "OFFSET"], rows)
}

pub(super) fn offsets_json(group: &str, dry_run: bool, offsets: &[(TopicPartition, Offset)]) -> Value {
    let partitions = offsets
        .iter()
        .map(|(named, offset)| json!({ "topic": *named.topic, "partition": named.partition, "offset": offset.0 }));
    json!({ "group": group, "dry_run": dry_run, "partitions": partitions.collect::<Value>() })
}

fn unowned(group: &GroupDescription) -> usize {
    group.partitions.iter().filter(|progress| progress.owner.is_none()).count()
}

fn state(group: &GroupSummary) -> &'static str {
    match group.state() {
        GroupState::Empty => "empty",
        GroupState::Stable => "stable",
        GroupState::Rebalancing => "rebalancing",
    }
}

fn state_text(group: &GroupSummary) -> String {
    format!("{}{}", state(group), protocol_type(group).map_or("", |_| " (Kafka)"))
}

/// Set while the members are Kafka clients.
fn protocol_type(group: &GroupSummary) -> Option<&str> {
    Some(&*group.protocol_type).filter(|name| !name.is_empty())
}

/// Such as `orders:0,1 refunds:2`.
fn partitions_text(partitions: &[TopicPartition]) -> String {
    let of_topic = |partitions: &[TopicPartition]| {
        let numbers: Vec<String> = partitions.iter().map(|named| named.partition.to_string()).collect();
        format!("{}:{}", short(&partitions[0].topic), numbers.join(","))
    };
    let topics: Vec<String> = partitions.chunk_by(|a, b| a.topic == b.topic).map(of_topic).collect();
    if topics.is_empty() { "-".into() } else { topics.join(" ") }
}

fn short(name: &str) -> String {
    TopicName::parse(name).map_or_else(|_| name.into(), |name| name.short().into())
}
