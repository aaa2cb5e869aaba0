//! How topics look, as text and as JSON.

use lockgate_command::names::{QueueNames, relabel};
use lockgate_command::output;
use lockgate_wire::proto::{DescribeTopicOk, PartitionDescription, Setting, SettingOrigin, TopicKind, TopicSummary};
use serde_json::{Value, json};

use crate::cluster::{ids, short};
use crate::time::time_text;

pub(super) fn list_text(topics: &[TopicSummary], names: &QueueNames) -> String {
    if topics.is_empty() {
        return "there are no topics; create one: lockgate topic create NAME".into();
    }
    let rows = topics.iter().map(|topic| {
        let (partitions, replicas) = (topic.partitions.to_string(), topic.replication_factor.to_string());
        [short(&names.label(&topic.name)), kind(topic.kind()).into(), partitions, replicas]
    });
    output::table(["TOPIC", "KIND", "PARTITIONS", "REPLICAS"], rows)
}

pub(super) fn list_json(topics: &[TopicSummary], names: &QueueNames) -> Value {
    let topics = topics.iter().map(|topic| {
        json!({
            "topic": topic.name, "topic_id": topic.topic_id, "kind": kind(topic.kind()),
            "partitions": topic.partitions, "replication_factor": topic.replication_factor,
            "amqp_name": names.get(&topic.name),
        })
    });
    topics.collect()
}

pub(super) fn describe_text(topic: &DescribeTopicOk, names: &QueueNames) -> String {
    let stored = names.get(&topic.name).map(|_| format!(", stored as {}", short(&topic.name))).unwrap_or_default();
    let head = format!(
        "{}: {}, id {}, version {}, {}, {}{stored}\n{}",
        short(&names.label(&topic.name)),
        kind(topic.kind()),
        topic.topic_id,
        topic.version,
        output::count(topic.partitions.len() as u64, "partition"),
        output::count(topic.replication_factor.into(), "replica"),
        topic.durability,
    );
    let settings = topic.settings.iter().map(|setting| {
        let value = if setting.value.is_empty() { "none".into() } else { relabel(&setting.value) };
        [setting.name.clone(), value, origin(setting).into(), setting.bounds.clone()]
    });
    let settings = output::table(["SETTING", "VALUE", "FROM", "ALLOWED"], settings);
    let partitions = topic.partitions.iter().map(partition_row);
    let header = ["PARTITION", "LEADER", "EPOCH", "REPLICAS", "IN SYNC", "EARLIEST", "HIGH WATERMARK", "SIZE", "STATE"];
    let losses: String = topic.partitions.iter().filter_map(|one| possible_loss(one, topic.kind())).collect();
    format!("{head}\n\n{settings}\n\n{}{losses}", output::table(header, partitions))
}

/// What may be missing of a partition, in a paragraph of its own.
fn possible_loss(partition: &PartitionDescription, kind: TopicKind) -> Option<String> {
    let loss = partition.last_possible_loss.as_ref()?;
    let causes = "The machine crashed before they were synced, their journal write was damaged, or a repair or recovery discarded them.";
    if kind == TopicKind::Cache {
        let time = time_text(loss.found_ms);
        return Some(format!(
            "\n\nPartition {} may have lost the last writes before {time}. {causes}",
            partition.partition
        ));
    }
    Some(format!(
        "\n\nPartition {} may have lost records: those acknowledged before {} may be missing from offset {} on. \
         {causes} Their offsets may have been reused.",
        partition.partition,
        time_text(loss.found_ms),
        loss.from_offset,
    ))
}

/// Only a leader reports the current epoch, the offsets and the size.
fn is_measured(partition: &PartitionDescription) -> bool {
    partition.error.is_none() || partition.leader_node != 0
}

fn replicas(partition: &PartitionDescription) -> String {
    let nodes = ids(&partition.replica_nodes);
    match &partition.target_nodes[..] {
        [] if partition.is_assigned => format!("{nodes} (assigned)"),
        [] => nodes,
        target => format!("{nodes} (moving to {})", ids(target)),
    }
}

fn partition_row(partition: &PartitionDescription) -> [String; 9] {
    let state = partition.error.as_ref().map_or("serving", |error| &error.message);
    let known = |text: String| if is_measured(partition) { text } else { "unknown".into() };
    [
        partition.partition.to_string(),
        known(partition.leader_node.to_string()),
        known(partition.leader_epoch.to_string()),
        replicas(partition),
        known(ids(&partition.in_sync_nodes)),
        known(partition.earliest_offset.to_string()),
        known(partition.high_watermark.to_string()),
        known(output::bytes(partition.size_bytes as f64)),
        state.to_owned(),
    ]
}

pub(super) fn describe_json(topic: &DescribeTopicOk, names: &QueueNames) -> Value {
    let settings = topic.settings.iter().map(|setting| {
        json!({
            "name": setting.name, "value": setting.value, "from": origin(setting),
            "allowed": setting.bounds, "description": setting.description,
        })
    });
    let partitions = topic.partitions.iter().map(|partition| {
        let known = |value: u64| is_measured(partition).then_some(value);
        json!({
            "partition": partition.partition, "leader": leader(partition),
            "leader_epoch": partition.leader_epoch,
            "replicas": partition.replica_nodes, "in_sync": partition.in_sync_nodes,
            "is_assigned": partition.is_assigned, "target_nodes": partition.target_nodes,
            "generation": partition.generation, "earliest_offset": known(partition.earliest_offset),
            "high_watermark": known(partition.high_watermark), "size_bytes": partition.size_bytes,
            "known_size_bytes": known(partition.size_bytes),
            "error": partition.error.as_ref().map(|error| json!({ "kind": error.kind, "message": error.message })),
            "last_possible_loss": partition.last_possible_loss.as_ref().map(|loss| {
                json!({ "from_offset": loss.from_offset, "found_ms": loss.found_ms })
            }),
        })
    });
    json!({
        "topic": topic.name, "topic_id": topic.topic_id, "kind": kind(topic.kind()), "version": topic.version,
        "partitioning_version": topic.partitioning_version, "replication_factor": topic.replication_factor,
        "created_ms": topic.created_ms, "durability": topic.durability, "amqp_name": names.get(&topic.name),
        "settings": settings.collect::<Value>(), "partitions": partitions.collect::<Value>(),
    })
}

pub(crate) fn kind(kind: TopicKind) -> &'static str {
    match kind {
        TopicKind::Stream => "stream",
        TopicKind::Queue => "queue",
        TopicKind::Cache => "cache",
    }
}

fn origin(setting: &Setting) -> &'static str {
    match setting.origin() {
        SettingOrigin::Default => "default",
        SettingOrigin::Topic => "topic",
    }
}

fn leader(partition: &PartitionDescription) -> Option<u32> {
    Some(partition.leader_node).filter(|node| *node != 0)
}

#[cfg(test)]
mod tests {
    use lockgate_wire::proto::PossibleLoss;

    use super::*;

    #[test]
    fn an_unreachable_partition_has_unknown_offsets() {
        let row = partition_row(&PartitionDescription { error: Some(Default::default()), ..Default::default() });
        assert_eq!(row[1..3], ["unknown"; 2]);
        assert_eq!(row[4..8], ["unknown"; 4]);
    }

    #[test]
    fn a_possible_loss_is_told_with_its_partition_time_and_offset_and_no_other_partition_is_named() {
        let loss = PossibleLoss { from_offset: 120, found_ms: 951_782_400_000 };
        let partition = |partition, last_possible_loss| PartitionDescription {
            partition,
            last_possible_loss,
            ..PartitionDescription::default()
        };
        let partitions = vec![partition(0, None), partition(1, Some(loss))];
        let topic = DescribeTopicOk { partitions, ..DescribeTopicOk::default() };
        let text = describe_text(&topic, &QueueNames::default());
        let (_, told) = text.split_once("\n\nPartition 1 may have lost records: ").unwrap();
        assert!(told.contains("acknowledged before 2000-02-29T00:00:00Z may be missing from offset 120 on"), "{text}");
        assert!(!text.contains("Partition 0"), "{text}");
        let json = describe_json(&topic, &QueueNames::default());
        assert_eq!(json["partitions"][0]["last_possible_loss"], Value::Null);
        assert_eq!(json["partitions"][1]["last_possible_loss"]["from_offset"], 120);
    }
}
