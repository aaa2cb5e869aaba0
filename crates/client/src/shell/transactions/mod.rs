//! Administration of Kafka transactions.

mod survey;
#[cfg(test)]
mod tests;

use std::time::Duration;

use lockgate_wire::group::GROUPS_TOPIC;
use lockgate_wire::name::shown;
use lockgate_wire::proto::change_transaction::Step;
use lockgate_wire::transactional_id::{check, coordinator_of};
use lockgate_wire::{Error, ErrorKind, proto};

use self::survey::{Scope, Survey};
use super::client::Client;
use crate::config::require;
use crate::core::Resend;
use crate::error::ClientError;
use crate::group::TopicPartition;

/// Lists and aborts Kafka transactions. Created cheaply by [`Client::transactions`].
///
/// Every call also asks each partition of the streams that the caller may view, since a partition can hold a
/// transaction that its coordinator has lost.
///
/// Cancel safety: an abort whose future is dropped may still be applied.
#[derive(Clone)]
pub struct Transactions {
    client: Client,
}

/// How far a transaction has got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum TransactionStatus {
    /// The producer has not started one.
    Empty,
    /// It accepts writes.
    Open,
    /// It is committed, and some partitions have yet to learn that.
    Committing,
    /// It is aborted, and some partitions have yet to learn that.
    Aborting,
    /// It has finished.
    Committed,
    /// It has finished.
    Aborted,
    /// It is open in partitions although its coordinator does not have it as unfinished. Only an operator can end it.
    Orphaned,
    /// Its coordinator did not report it, or in a state that this library does not know.
    Unknown,
}

impl TransactionStatus {
    /// Returns its stable name, in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::Open => "open",
            Self::Committing => "committing",
            Self::Aborting => "aborting",
            Self::Committed => "committed",
            Self::Aborted => "aborted",
            Self::Orphaned => "orphaned",
            Self::Unknown => "unknown",
        }
    }

    fn is_unfinished(self) -> bool {
        !matches!(self, Self::Empty | Self::Committed | Self::Aborted)
    }
}

/// The latest transaction of a transactional id, or an orphaned one.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Transaction {
    /// `TENANT/NAMESPACE`.
    pub namespace: String,
    /// The producer's `transactional.id`, which may be any text.
    pub id: String,
    /// How far it has got.
    pub status: TransactionStatus,
    /// Grows with each transaction of the id.
    pub number: u64,
    /// The producer's id.
    pub producer_id: i64,
    /// The producer's epoch.
    pub producer_epoch: i32,
    /// `None` unless it is unfinished.
    pub age: Option<Duration>,
    /// The age at which its coordinator aborts it.
    pub timeout: Duration,
    /// The number of partitions that have not finished it.
    pub partition_count: u32,
    /// The partitions in which it was found open. They were asked before the coordinator, and only if visible.
    pub partitions: Vec<TopicPartition>,
    /// What holds it up, if that is known.
    pub error: Option<String>,
}

/// A partition that did not report its transactions. Those of `__groups` are also the coordinators.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct UncheckedPartition {
    /// The partition.
    pub partition: TopicPartition,
    /// Whether it was asked as a coordinator.
    pub is_coordinator: bool,
    /// Why the request failed.
    pub error: String,
}

/// The result of [`Transactions::list`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct TransactionList {
    /// Ordered by namespace, id and number.
    pub transactions: Vec<Transaction>,
    /// Unless this is empty, transactions may be missing.
    pub unchecked: Vec<UncheckedPartition>,
}

/// The result of [`Transactions::abort`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct AbortReport {
    /// Whether the coordinator had an open transaction, or was already aborting one.
    pub aborted: bool,
    /// The partitions in which an orphaned transaction was ended.
    pub orphans: Vec<TopicPartition>,
    /// These may still hold an orphaned transaction.
    pub unchecked: Vec<UncheckedPartition>,
}

impl Client {
    /// Returns a handle for managing Kafka transactions.
    pub fn transactions(&self) -> Transactions {
        Transactions { client: self.clone() }
    }
}

impl Transactions {
    /// Lists the unfinished transactions that the caller may view, including orphaned ones.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if the topics cannot be listed.
    pub async fn list(&self) -> Result<TransactionList, ClientError> {
        self.list_in(Scope::Unfinished).await
    }

    /// Like [`list`](Self::list), with the transactional ids that have no unfinished transaction.
    ///
    /// # Errors
    /// As [`list`](Self::list).
    pub async fn list_all(&self) -> Result<TransactionList, ClientError> {
        self.list_in(Scope::All).await
    }

    /// Aborts the open transaction of an id in `TENANT/NAMESPACE`, which fences its producer, and ends the id's orphaned
    /// transactions. An orphan is committed instead if its coordinator remembers that outcome.
    ///
    /// It needs `manage` on the cluster, or `publish` on the id and, for an orphan, `manage` on its topics.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `forbidden`, `key_not_found` if the id is unknown, or `version_mismatch`
    /// if it has nothing to abort; [`ClientError::InvalidArgument`], [`ClientError::Unavailable`],
    /// [`ClientError::OutcomeUnknown`]. After an error, part of the work may be done.
    pub async fn abort(&self, namespace: &str, id: &str) -> Result<AbortReport, ClientError> {
        require(namespace.matches('/').count() == 1, || {
            format!("invalid namespace {}; expected TENANT/NAMESPACE", shown(namespace))
        })?;
        let id = format!("{namespace}/{id}");
        check(&id).map_err(|error| ClientError::InvalidArgument(error.message))?;
        let Some(groups_id) = self.groups_id().await? else {
            return Err(ClientError::Refused(not_found(&id)));
        };
        let refusal = match self.send_abort(groups_id, &id, None).await {
            Ok(()) => None,
            Err(ClientError::Refused(error)) if error.kind == ErrorKind::VersionMismatch => Some(error),
            Err(error) => return Err(error),
        };
        let Survey { list, orphans } = Survey::take(&self.client, groups_id, Scope::Id(id.clone())).await?;
        let is_unknown = list.transactions.is_empty() && !list.unchecked.iter().any(|one| one.is_coordinator);
        let refusal = refusal.map(|error| if is_unknown { not_found(&id) } else { error });
        let mut report = AbortReport { aborted: refusal.is_none(), orphans: Vec::new(), unchecked: list.unchecked };
        for (partition, open) in orphans {
            self.send_abort(groups_id, &id, Some(open)).await?;
            report.orphans.push(partition);
        }
        match refusal {
            Some(mut error) if report.orphans.is_empty() => {
                if let Some(UncheckedPartition { partition, error: cause, .. }) = report.unchecked.first() {
                    error.message = format!(
                        "{}, but it may be orphaned in a partition that could not be checked ({} in all), such as \
                         partition {} of {}: {cause}",
                        error.message,
                        report.unchecked.len(),
                        partition.partition,
                        partition.topic,
                    );
                }
                Err(ClientError::Refused(error))
            }
            _ => Ok(report),
        }
    }

    async fn list_in(&self, scope: Scope) -> Result<TransactionList, ClientError> {
        match self.groups_id().await? {
            Some(groups_id) => Ok(Survey::take(&self.client, groups_id, scope).await?.list),
            None => Ok(TransactionList::default()),
        }
    }

    /// The id of the coordinators' topic, unless nothing has used it yet.
    async fn groups_id(&self) -> Result<Option<u64>, ClientError> {
        match self.client.topology(GROUPS_TOPIC).await {
            Err(ClientError::NotFound(_)) => Ok(None),
            result => result.map(|topic| Some(topic.id.0)),
        }
    }

    async fn send_abort(
        &self,
        topic_id: u64,
        id: &str,
        in_partition: Option<proto::OpenTransaction>,
    ) -> Result<(), ClientError> {
        // Without a transaction's number, a retry could abort the producer's next one.
        let resend = if in_partition.is_some() { Resend::Repeatable } else { Resend::Never };
        let (partition, step) = (coordinator_of(id), Some(Step::Abort(proto::TransactionAbort { in_partition })));
        let request = proto::ChangeTransaction { topic_id, partition, id: id.to_owned(), producer: None, step };
        let _: proto::ChangeTransactionOk = self.client.call(&request, resend).await?;
        Ok(())
    }
}

fn not_found(id: &str) -> Error {
    let message =
        format!("transactional id `{}` was not found (`lockgate transaction list --all` shows the ids)", shown(id));
    Error::new(ErrorKind::KeyNotFound, message)
}
