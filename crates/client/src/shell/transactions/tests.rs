//! A scripted broker whose only stream has a transaction that its coordinator does not list.

use std::sync::atomic::{AtomicU32, Ordering};

use lockgate_wire::typed::{Outcome, Request};
use tokio::sync::oneshot;

use super::*;
use crate::config::ClientConfig;
use crate::shell::LocalConnection;

const GROUPS_ID: u64 = 1;
const ORDERS_ID: u64 = 2;
const NUMBER: u64 = 9;

struct Broker {
    /// How many more listings show the transaction as open.
    sightings: AtomicU32,
    coordinator_error: Option<ErrorKind>,
}

impl Broker {
    fn producers(&self, topic_id: u64) -> Vec<proto::ProducerInfo> {
        if topic_id != ORDERS_ID || self.sightings.load(Ordering::Relaxed) == 0 {
            return Vec::new();
        }
        self.sightings.fetch_sub(1, Ordering::Relaxed);
        let open =
            proto::ProducerTransaction { id: "t/n/pay/1".into(), number: NUMBER, timeout_ms: 1, ..Default::default() };
        vec![proto::ProducerInfo { id: 7, transaction: Some(open), ..Default::default() }]
    }

    fn respond(&self, request: &Request) -> Outcome {
        Ok(match request {
            Request::Hello(_) => proto::HelloOk::default().into(),
            Request::Topology(_) => proto::TopologyOk {
                topics: vec![proto::TopicTopology { topic_id: GROUPS_ID, ..Default::default() }],
                ..Default::default()
            }
            .into(),
            Request::ListTopics(_) => {
                let (name, kind) = ("t/n/orders".into(), proto::TopicKind::Stream as i32);
                let orders =
                    proto::TopicSummary { name, topic_id: ORDERS_ID, kind, partitions: 1, replication_factor: 1 };
                proto::ListTopicsOk { topics: vec![orders], more: false, may_be_stale: false }.into()
            }
            Request::ListProducers(body) => {
                proto::ListProducersOk { producers: self.producers(body.topic_id), more: false }.into()
            }
            Request::ListTransactions(_) => match self.coordinator_error {
                Some(kind) => return Err(Error::new(kind, "scripted")),
                None => proto::ListTransactionsOk::default().into(),
            },
            Request::ChangeTransaction(body) => {
                let Some(Step::Abort(proto::TransactionAbort { in_partition: Some(open) })) = &body.step else {
                    return Err(Error::new(ErrorKind::VersionMismatch, "it is not open"));
                };
                assert_eq!((open.topic_id, open.number), (ORDERS_ID, NUMBER));
                self.sightings.store(0, Ordering::Relaxed);
                proto::ChangeTransactionOk::default().into()
            }
            _ => panic!("unexpected {:?}", request.op()),
        })
    }
}

impl LocalConnection for Broker {
    fn send(&self, request: Request, caller: oneshot::Sender<Outcome>) -> Result<(), Error> {
        drop(caller.send(self.respond(&request)));
        Ok(())
    }

    fn is_open(&self) -> bool {
        true
    }
}

async fn connect(sightings: u32, coordinator_error: Option<ErrorKind>) -> Transactions {
    let broker = Broker { sightings: AtomicU32::new(sightings), coordinator_error };
    Client::local(ClientConfig::default(), Box::new(broker)).await.unwrap().transactions()
}

#[tokio::test]
async fn an_orphan_is_listed_and_aborted() {
    let transactions = connect(u32::MAX, None).await;
    let list = transactions.list().await.unwrap();
    let [orphan] = list.transactions.as_slice() else { panic!("{list:?}") };
    assert_eq!((orphan.namespace.as_str(), orphan.id.as_str()), ("t/n", "pay/1"));
    assert_eq!(orphan.status, TransactionStatus::Orphaned);

    assert_eq!(transactions.abort("t/n", "other").await.unwrap_err().kind(), "key_not_found");
    let report = transactions.abort("t/n", "pay/1").await.unwrap();
    assert_eq!((report.aborted, &report.orphans), (false, &orphan.partitions));
    assert_eq!(transactions.list().await.unwrap(), TransactionList::default());
}

#[tokio::test]
async fn a_transaction_that_ends_meanwhile_is_no_orphan() {
    assert_eq!(connect(1, None).await.list().await.unwrap(), TransactionList::default());
}

#[tokio::test]
async fn a_failing_coordinator_is_named_and_orphans_nothing() {
    let list = connect(u32::MAX, Some(ErrorKind::InvalidRequest)).await.list().await.unwrap();
    assert_eq!(list.transactions[0].status, TransactionStatus::Unknown);
    assert!(list.unchecked[0].is_coordinator);
}

#[tokio::test]
async fn a_cluster_without_the_feature_has_no_transactions() {
    assert_eq!(connect(0, Some(ErrorKind::NotSupported)).await.list().await.unwrap(), TransactionList::default());
}
