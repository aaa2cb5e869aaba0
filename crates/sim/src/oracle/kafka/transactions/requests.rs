//! Single attempts at the requests of a transactional producer. They return `None` if it has to back off and retry.

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, ApiKey, EndTxnRequest, InitProducerIdRequest, TransactionalId,
    TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::Request;

use super::TOPIC;
use crate::frontends::kafka::{self, Member, text};
use crate::history::{ClientNo, KafkaTransactionEvent, Observation};
use crate::oracle::kafka::connections::{Connections, KeyType};

/// `transaction.timeout.ms`.
pub(super) const TIMEOUT_MS: i32 = 3_000;

/// A producer id and its epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Identity {
    pub(super) id: i64,
    pub(super) epoch: i16,
}

/// A request within a transaction.
#[derive(Clone)]
pub(super) enum Step {
    AddPartition(i32),
    Write(i32, Bytes),
    AddGroup,
    WriteOffset(i64),
    End { commits: bool },
}

/// A final response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reply {
    Accepted,
    /// The batch has this base offset.
    Written(i64),
    /// The next transaction uses this identity.
    Continue(Identity),
    /// The producer is fenced, or its transaction has ended. A timeout or a delayed InitProducerId may cause that.
    Rejected,
}

/// The transactional id of a client, which is also the name of its group.
fn name_of(producer: ClientNo) -> String {
    format!("transactions-{producer}")
}

/// Reads and records the offset of a producer's group. That fails while a transaction may still change it.
pub(super) async fn read_offset(connections: &mut Connections, producer: ClientNo) -> Option<()> {
    let name = name_of(producer);
    let request = Member::new(&name, TOPIC).fetch_offsets(vec![0]).with_require_stable(true);
    let group = connections.call_coordinator(KeyType::Group, &name, request).await?.groups.remove(0);
    connections.check(ApiKey::OffsetFetch, group.error_code)?;
    let partition = &group.topics[0].partitions[0];
    connections.check(ApiKey::OffsetFetch, partition.error_code)?;
    let event = KafkaTransactionEvent::OffsetRead { producer, offset: partition.committed_offset };
    connections.host.record(Observation::KafkaTransaction(event));
    Some(())
}

pub(super) struct Requester {
    pub(super) connections: Connections,
    pub(super) producer: ClientNo,
    /// It uses the protocol of KIP-890.
    pub(super) bumps_epoch: bool,
    name: String,
}

impl Requester {
    pub(super) fn new(connections: Connections, producer: ClientNo, bumps_epoch: bool) -> Self {
        Self { connections, producer, bumps_epoch, name: name_of(producer) }
    }

    /// Requests a new epoch: for the `current` producer, or for a successor that fences it.
    pub(super) async fn init(&mut self, current: Option<Identity>) -> Option<Reply> {
        let Identity { id, epoch } = current.unwrap_or(Identity { id: -1, epoch: -1 });
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(self.transactional_id()))
            .with_transaction_timeout_ms(TIMEOUT_MS)
            .with_producer_id(id.into())
            .with_producer_epoch(epoch);
        let response = self.call(KeyType::Transaction, request).await?;
        let next = Identity { id: response.producer_id.0, epoch: response.producer_epoch };
        self.reply(ApiKey::InitProducerId, response.error_code, Reply::Continue(next))
    }

    pub(super) async fn attempt(&mut self, identity: Identity, step: Step) -> Option<Reply> {
        match step {
            Step::AddPartition(partition) => self.add_partition(identity, partition).await,
            Step::Write(partition, batch) => self.write(partition, batch).await,
            Step::AddGroup => self.add_group(identity).await,
            Step::WriteOffset(offset) => self.write_offset(identity, offset).await,
            Step::End { commits } => self.end(identity, commits).await,
        }
    }

    async fn add_partition(&mut self, identity: Identity, partition: i32) -> Option<Reply> {
        let topic = AddPartitionsToTxnTopic::default().with_name(text(TOPIC).into()).with_partitions(vec![partition]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.transactional_id())
            .with_v3_and_below_producer_id(identity.id.into())
            .with_v3_and_below_producer_epoch(identity.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let response = self.call(KeyType::Transaction, request).await?;
        let code = response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code;
        self.reply(ApiKey::AddPartitionsToTxn, code, Reply::Accepted)
    }

    async fn write(&mut self, partition: i32, batch: Bytes) -> Option<Reply> {
        let leaders = self.connections.leaders().await?;
        let (target, _) = leaders.partitions.iter().find(|(_, partitions)| partitions.contains(&partition))?;
        let request =
            kafka::produce(&leaders.topic, [(partition, batch)]).with_transactional_id(Some(self.transactional_id()));
        let response = self.connections.call(*target, request).await?;
        let written = &response.responses[0].partition_responses[0];
        self.reply(ApiKey::Produce, written.error_code, Reply::Written(written.base_offset))
    }

    async fn add_group(&mut self, identity: Identity) -> Option<Reply> {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(identity.id.into())
            .with_producer_epoch(identity.epoch)
            .with_group_id(text(&self.name).into());
        let response = self.call(KeyType::Transaction, request).await?;
        self.reply(ApiKey::AddOffsetsToTxn, response.error_code, Reply::Accepted)
    }

    async fn write_offset(&mut self, identity: Identity, offset: i64) -> Option<Reply> {
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default().with_name(text(TOPIC).into());
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(identity.id.into())
            .with_producer_epoch(identity.epoch)
            .with_group_id(text(&self.name).into())
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        let response = self.call(KeyType::Group, request).await?;
        self.reply(ApiKey::TxnOffsetCommit, response.topics[0].partitions[0].error_code, Reply::Accepted)
    }

    async fn end(&mut self, identity: Identity, commits: bool) -> Option<Reply> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(identity.id.into())
            .with_producer_epoch(identity.epoch)
            .with_committed(commits);
        let response = self.call(KeyType::Transaction, request).await?;
        let bumped = Identity { id: response.producer_id.0, epoch: response.producer_epoch };
        let next = if self.bumps_epoch { bumped } else { identity };
        self.reply(ApiKey::EndTxn, response.error_code, Reply::Continue(next))
    }

    fn transactional_id(&self) -> TransactionalId {
        text(&self.name).into()
    }

    async fn call<R: Request>(&mut self, key_type: KeyType, request: R) -> Option<R::Response> {
        self.connections.call_coordinator(key_type, &self.name, request).await
    }

    fn reply(&self, api: ApiKey, code: i16, success: Reply) -> Option<Reply> {
        match ResponseError::try_from_code(code) {
            Some(
                ResponseError::ProducerFenced
                | ResponseError::InvalidProducerEpoch
                | ResponseError::InvalidTxnState
                | ResponseError::TransactionAbortable,
            ) => Some(Reply::Rejected),
            // The second one means that a node does not know of the cluster feature yet.
            Some(ResponseError::ConcurrentTransactions | ResponseError::TransactionalIdAuthorizationFailed) => {
                self.connections.host.set_status(format!("{api:?} failed with code {code}"));
                None
            }
            _ => self.connections.check(api, code).map(|()| success),
        }
    }
}
