//! Kafka transactions: the unfinished ones, and an operator's abort.

use axum::Json;
use lockgate_client::{AbortReport, TransactionList};
use utoipa_axum::routes;

use super::consumer_groups::PartitionName;
use super::{NamespacePath, Routes};
use crate::error::Result;
use crate::extract::{Body, Path};
use crate::json::all;
use crate::session::Session;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_transactions)).routes(routes!(abort_transaction))
}

response! {
    Transaction from one: lockgate_client::Transaction {
        /// `TENANT/NAMESPACE`.
        namespace: String,
        /// The producer's `transactional.id`, which may be any text.
        id: String,
        /// `open`, `committing`, `aborting`, `orphaned` or `unknown`. Later releases may add states.
        state: String = one.status.name().to_owned(),
        /// Grows with each transaction of the id.
        number: u64,
        age_ms: Option<u64> = one.age.map(|age| age.as_millis() as u64),
        timeout_ms: u64 = one.timeout.as_millis() as u64,
        /// The partitions that have not finished it.
        partition_count: u32,
        /// The visible partitions in which it was found open.
        partitions: Vec<PartitionName> = all(one.partitions),
        /// What holds it up.
        error: Option<String>,
    }
}
response! {
    UncheckedPartition from one: lockgate_client::UncheckedPartition {
        topic: String = one.partition.topic.to_string(),
        partition: u32 = one.partition.partition,
        is_coordinator: bool,
        error: String,
    }
}
response! {
    Transactions from list: TransactionList {
        items: Vec<Transaction> = all(list.transactions),
        /// Unless this is empty, transactions may be missing.
        unchecked: Vec<UncheckedPartition> = all(list.unchecked),
    }
}

/// List the unfinished Kafka transactions that the caller can see
///
/// It asks every partition of the visible streams, to find the transactions that their coordinators have lost.
#[utoipa::path(get, path = "/v1/transactions",
    responses((status = 200, description = "Ordered by namespace and id.", body = Transactions)))]
async fn list_transactions(session: Session) -> Result<Json<Transactions>> {
    Ok(Json(session.transactions().list().await?.into()))
}

body! {
    TransactionAbort {
        /// The producer's `transactional.id`.
        id: String,
    }
}
response! {
    AbortedTransaction from report: AbortReport {
        /// Whether the coordinator had an open transaction, or was already aborting one.
        aborted: bool,
        /// The partitions in which an orphaned transaction was ended.
        orphans: Vec<PartitionName> = all(report.orphans),
        /// These may still hold an orphaned transaction.
        unchecked: Vec<UncheckedPartition> = all(report.unchecked),
    }
}

/// Abort the open and orphaned Kafka transactions of a transactional id
///
/// This fences the producer of an open transaction. The error is `key_not_found` for an unknown id, and
/// `version_mismatch` for one with nothing to abort.
#[utoipa::path(post, path = in_namespace!("/transactions/abort"), params(NamespacePath), request_body = TransactionAbort,
    responses((status = 200, description = "What was ended.", body = AbortedTransaction)))]
async fn abort_transaction(
    session: Session,
    Path(path): Path<NamespacePath>,
    Body(body, _): Body<TransactionAbort>,
) -> Result<Json<AbortedTransaction>> {
    let namespace = format!("{}/{}", path.tenant, path.namespace);
    Ok(Json(session.transactions().abort(&namespace, &body.id).await?.into()))
}
