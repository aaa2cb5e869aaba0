//! Kafka transactions as text and as JSON. Ids are any text, so the text escapes them.

use lockgate_client::{AbortReport, TopicPartition, Transaction, TransactionList, UncheckedPartition};
use lockgate_command::{escape, output};
use serde_json::{Value, json};

use crate::time;

/// The partitions that text names in one place. JSON has all of them.
const MAX_NAMED: usize = 5;

pub(super) fn list_text(list: &TransactionList, all: bool) -> String {
    if list.transactions.is_empty() {
        let scope = if list.unchecked.is_empty() { "" } else { " in the partitions that responded" };
        return format!("found no {}{scope}", if all { "transactional ids" } else { "unfinished transactions" });
    }
    let row = |one: &Transaction| {
        [
            one.namespace.clone(),
            escape::line(&one.id),
            one.status.name().to_owned(),
            one.age.map_or_else(|| "-".to_owned(), |age| time::duration(age.as_millis() as u64)),
            time::duration(one.timeout.as_millis() as u64),
            partitions_text(one.partition_count as usize, &one.partitions),
            escape::line(one.error.as_deref().unwrap_or("-")),
        ]
    };
    let header = ["NAMESPACE", "ID", "STATE", "AGE", "TIMEOUT", "PARTITIONS", "ERROR"];
    output::table(header, list.transactions.iter().map(row))
}

pub(super) fn list_json(list: &TransactionList) -> Value {
    let transaction = |one: &Transaction| {
        json!({
            "namespace": one.namespace, "id": one.id, "state": one.status.name(), "number": one.number,
            "producer_id": one.producer_id, "producer_epoch": one.producer_epoch,
            "age_ms": one.age.map(|age| age.as_millis() as u64), "timeout_ms": one.timeout.as_millis() as u64,
            "partition_count": one.partition_count, "partitions": partitions_json(&one.partitions), "error": one.error,
        })
    };
    let transactions: Value = list.transactions.iter().map(transaction).collect();
    json!({ "transactions": transactions, "unchecked": unchecked_json(&list.unchecked) })
}

pub(super) fn abort_text(id: &str, report: &AbortReport) -> String {
    let (id, mut lines) = (escape::line(id), Vec::new());
    if report.aborted {
        lines.push(format!("aborted the transaction of {id}"));
    }
    if !report.orphans.is_empty() {
        let partitions = partitions_text(report.orphans.len(), &report.orphans);
        lines.push(format!("ended orphaned transactions of {id}; partitions: {partitions}"));
    }
    lines.join("\n")
}

pub(super) fn abort_json(namespace: &str, id: &str, report: &AbortReport) -> Value {
    json!({
        "namespace": namespace, "id": id, "aborted": report.aborted, "orphans": partitions_json(&report.orphans),
        "unchecked": unchecked_json(&report.unchecked),
    })
}

pub(super) fn unchecked_text(unchecked: &[UncheckedPartition]) -> String {
    let mut lines = vec![format!("could not check {}", output::count(unchecked.len() as u64, "partition"))];
    for one in unchecked.iter().take(MAX_NAMED) {
        let role = if one.is_coordinator { "coordinator" } else { "partition" };
        lines.push(format!("  {role} {}: {}", name(&one.partition), one.error));
    }
    if unchecked.len() > MAX_NAMED {
        lines.push("  --json lists all of them".into());
    }
    lines.join("\n")
}

fn unchecked_json(unchecked: &[UncheckedPartition]) -> Value {
    let entry = |one: &UncheckedPartition| {
        let (topic, partition) = (one.partition.topic.to_string(), one.partition.partition);
        json!({ "topic": topic, "partition": partition, "is_coordinator": one.is_coordinator, "error": one.error })
    };
    unchecked.iter().map(entry).collect()
}

fn partitions_text(count: usize, known: &[TopicPartition]) -> String {
    let names: Vec<String> = known.iter().take(MAX_NAMED).map(name).collect();
    if names.is_empty() {
        return count.to_string();
    }
    format!("{count} ({}{})", names.join(", "), if count > names.len() { ", ..." } else { "" })
}

fn partitions_json(partitions: &[TopicPartition]) -> Value {
    partitions.iter().map(|one| json!({ "topic": one.topic.to_string(), "partition": one.partition })).collect()
}

fn name(one: &TopicPartition) -> String {
    let topic: &str = &one.topic;
    format!("{}:{}", topic.strip_prefix("default/default/").unwrap_or(topic), one.partition)
}
