//! Compares the transactions that partitions have open with those that their coordinators know.
//!
//! A coordinator logs a transaction before a partition opens it, and finishes it only after every partition has ended
//! it. So one that a partition has open both before and after its coordinator has denied it is orphaned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockgate_wire::group::{GROUPS_PARTITIONS, GROUPS_TOPIC};
use lockgate_wire::transactional_id::coordinator_of;
use lockgate_wire::{ErrorKind, proto};
use tokio::task::JoinSet;

use super::{Transaction, TransactionList, TransactionStatus, UncheckedPartition};
use crate::core::Resend;
use crate::error::ClientError;
use crate::group::TopicPartition;
use crate::shell::Client;

/// Transactional ids per page.
const PAGE: u32 = 1_000;
/// Maximum concurrent requests.
const MAX_LOOKUPS: usize = 128;
/// How long one request waits for its partition.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Which transactions a survey covers.
pub(super) enum Scope {
    Unfinished,
    All,
    /// Those of this full id.
    Id(String),
}

/// A partition, with its topic's id.
type Place = (TopicPartition, u64);
/// A transaction's full id and number.
type Key = (String, u64);

/// A transaction as one of its partitions reports it.
struct Sighting {
    place: Place,
    producer: proto::TransactionalProducer,
    open: proto::ProducerTransaction,
}

type Sightings = BTreeMap<Key, Vec<Sighting>>;

/// See the module.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) list: TransactionList,
    /// What an abort needs to end each orphan in each of its partitions.
    pub(super) orphans: Vec<(TopicPartition, proto::OpenTransaction)>,
}

impl Survey {
    pub(super) async fn take(client: &Client, groups_id: u64, scope: Scope) -> Result<Self, ClientError> {
        let mut survey = Self::default();
        let places = visible_partitions(client, groups_id).await?;
        let mut seen = survey.scan(client, places, groups_id).await;
        if let Scope::Id(only) = &scope {
            seen.retain(|(id, _), _| id == only);
        }
        survey.ask_coordinators(client, groups_id, &scope, &mut seen).await;
        survey.recheck(client, groups_id, seen).await;
        let TransactionList { transactions, unchecked } = &mut survey.list;
        transactions.sort_by(|a, b| (&a.namespace, &a.id, a.number).cmp(&(&b.namespace, &b.id, b.number)));
        unchecked.sort_by_key(|one| (!one.is_coordinator, one.partition.clone()));
        unchecked.dedup_by(|next, one| next.partition == one.partition);
        Ok(survey)
    }

    async fn scan(&mut self, client: &Client, places: Vec<Place>, groups_id: u64) -> Sightings {
        let mut seen = Sightings::new();
        for (place, result) in ask_each(client, places, open_transactions).await {
            match result {
                Ok(producers) => {
                    for info in producers {
                        let Some(open) = info.transaction else { continue };
                        let producer = proto::TransactionalProducer { id: info.id, epoch: info.epoch };
                        let key = (open.id.clone(), open.number);
                        seen.entry(key).or_default().push(Sighting { place: place.clone(), producer, open });
                    }
                }
                Err(ClientError::NotFound(_)) => {}
                Err(error) if is_refusal(&error, ErrorKind::NotSupported) => {}
                Err(error) if place.1 == groups_id && is_refusal(&error, ErrorKind::Forbidden) => {}
                Err(error) => self.note_unchecked(place.0, false, &error),
            }
        }
        seen
    }

    /// Lists what the coordinators know, and removes their unfinished transactions from `seen`.
    async fn ask_coordinators(&mut self, client: &Client, topic_id: u64, scope: &Scope, seen: &mut Sightings) {
        let only_unfinished = matches!(scope, Scope::Unfinished);
        let listing = |partition| proto::ListTransactions {
            topic_id,
            partition,
            limit: PAGE,
            only_unfinished,
            ..Default::default()
        };
        let requests: Vec<proto::ListTransactions> = match scope {
            Scope::Id(id) => vec![description(topic_id, id)],
            Scope::Unfinished | Scope::All => (0..GROUPS_PARTITIONS).map(listing).collect(),
        };
        for (request, result) in ask_each(client, requests, known_transactions).await {
            match result {
                Ok(known) => {
                    for info in known {
                        let mut transaction = reported(&info);
                        if transaction.status.is_unfinished() {
                            transaction.partitions =
                                partitions(&seen.remove(&(info.id, info.number)).unwrap_or_default());
                        }
                        self.list.transactions.push(transaction);
                    }
                }
                Err(error) if is_refusal(&error, ErrorKind::NotSupported) => {}
                Err(error) => {
                    let partition = TopicPartition { topic: GROUPS_TOPIC.into(), partition: request.partition };
                    self.note_unchecked(partition, true, &error);
                }
            }
        }
    }

    /// Lists those of `suspects` that are still open.
    async fn recheck(&mut self, client: &Client, groups_id: u64, suspects: Sightings) {
        let places: BTreeSet<Place> = suspects.values().flatten().map(|one| one.place.clone()).collect();
        let places: Vec<Place> = places.into_iter().collect();
        let mut remaining = self.scan(client, places, groups_id).await;
        remaining.retain(|key, _| suspects.contains_key(key));

        // A listing also omits the ids that the caller may not view, which only a request for one of them reveals.
        let silent: BTreeSet<u32> =
            self.list.unchecked.iter().filter(|one| one.is_coordinator).map(|one| one.partition.partition).collect();
        let requests: Vec<proto::ListTransactions> = remaining
            .keys()
            .map(|(id, _)| description(groups_id, id))
            .filter(|request| !silent.contains(&request.partition))
            .collect();
        let responses = ask_each(client, requests, known_transactions).await;
        let failures: BTreeMap<String, ClientError> =
            responses.into_iter().filter_map(|(request, result)| Some((request.id, result.err()?))).collect();

        for ((id, _), sightings) in remaining {
            let Some(mut transaction) = sighted(&sightings) else { continue };
            let is_late = transaction.age > Some(transaction.timeout);
            match failures.get(&id) {
                Some(error) if is_refusal(error, ErrorKind::Forbidden) && !is_late => continue,
                Some(error) => transaction.error = Some(error.to_string()),
                None if silent.contains(&coordinator_of(&id)) => {
                    transaction.error = Some("its coordinator did not respond".into());
                }
                None => {
                    transaction.status = TransactionStatus::Orphaned;
                    transaction.error = Some("its coordinator will not end it; abort it".into());
                    self.orphans.extend(sightings.into_iter().map(Sighting::into_orphan));
                }
            }
            self.list.transactions.push(transaction);
        }
    }

    fn note_unchecked(&mut self, partition: TopicPartition, is_coordinator: bool, error: &ClientError) {
        let error = match error {
            ClientError::Unavailable { last, .. } => last.clone(),
            _ => error.to_string(),
        };
        self.list.unchecked.push(UncheckedPartition { partition, is_coordinator, error });
    }
}

impl Sighting {
    fn into_orphan(self) -> (TopicPartition, proto::OpenTransaction) {
        let ((name, topic_id), producer) = (self.place, Some(self.producer));
        let open = proto::OpenTransaction { topic_id, partition: name.partition, producer, number: self.open.number };
        (name, open)
    }
}

fn is_refusal(error: &ClientError, kind: ErrorKind) -> bool {
    matches!(error, ClientError::Refused(refusal) if refusal.kind == kind)
}

fn description(topic_id: u64, id: &str) -> proto::ListTransactions {
    proto::ListTransactions { topic_id, partition: coordinator_of(id), id: id.to_owned(), ..Default::default() }
}

fn partitions(sightings: &[Sighting]) -> Vec<TopicPartition> {
    let sorted: BTreeSet<TopicPartition> = sightings.iter().map(|one| one.place.0.clone()).collect();
    sorted.into_iter().collect()
}

/// A transaction as its coordinator reports it.
fn reported(info: &proto::TransactionInfo) -> Transaction {
    use proto::TransactionState as State;
    let status = match State::try_from(info.state) {
        Ok(State::Empty) => TransactionStatus::Empty,
        Ok(State::Open) => TransactionStatus::Open,
        Ok(State::Committing) => TransactionStatus::Committing,
        Ok(State::Aborting) => TransactionStatus::Aborting,
        Ok(State::Committed) => TransactionStatus::Committed,
        Ok(State::Aborted) => TransactionStatus::Aborted,
        _ => TransactionStatus::Unknown,
    };
    let ((namespace, id), producer) = (split_id(&info.id), info.producer.unwrap_or_default());
    Transaction {
        namespace,
        id,
        status,
        number: info.number,
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        age: status.is_unfinished().then_some(Duration::from_millis(info.age_ms)),
        timeout: Duration::from_millis(info.timeout_ms.into()),
        partition_count: info.partition_count,
        partitions: Vec::new(),
        error: (!info.error.is_empty()).then(|| info.error.clone()),
    }
}

/// A transaction as only its partitions report it.
fn sighted(sightings: &[Sighting]) -> Option<Transaction> {
    let Sighting { producer, open, .. } = sightings.iter().max_by_key(|one| one.open.age_ms)?;
    let (namespace, id) = split_id(&open.id);
    Some(Transaction {
        namespace,
        id,
        status: TransactionStatus::Unknown,
        number: open.number,
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        age: Some(Duration::from_millis(open.age_ms)),
        timeout: Duration::from_millis(open.timeout_ms.into()),
        partition_count: sightings.len() as u32,
        partitions: partitions(sightings),
        error: None,
    })
}

/// Splits `TENANT/NAMESPACE/ID` before the id, which may contain slashes.
fn split_id(full: &str) -> (String, String) {
    let (namespace, id) = full.match_indices('/').nth(1).map_or(("", full), |(at, _)| (&full[..at], &full[at + 1..]));
    (namespace.to_owned(), id.to_owned())
}

async fn visible_partitions(client: &Client, groups_id: u64) -> Result<Vec<Place>, ClientError> {
    let topics = client.admin().list_topics().await?;
    let streams = topics.iter().filter(|topic| topic.kind() == proto::TopicKind::Stream && topic.topic_id != groups_id);
    let streams = streams.map(|topic| (topic.name.as_str(), topic.topic_id, topic.partitions));
    let coordinators = client.topology(GROUPS_TOPIC).await?.partitions;
    let mut places = Vec::new();
    for (name, id, count) in streams.chain([(GROUPS_TOPIC, groups_id, coordinators)]) {
        let topic: Arc<str> = name.into();
        places.extend((0..count).map(|partition| (TopicPartition { topic: Arc::clone(&topic), partition }, id)));
    }
    Ok(places)
}

async fn open_transactions(client: Client, place: Place) -> Result<Vec<proto::ProducerInfo>, ClientError> {
    let (topic_id, partition) = (place.1, place.0.partition);
    let mut producers: Vec<proto::ProducerInfo> = Vec::new();
    loop {
        let after = producers.last().map_or(0, |last| last.id);
        let request = proto::ListProducers { topic_id, partition, after, only_open: true };
        let (page, _): (proto::ListProducersOk, _) = client.request(&request, LOOKUP_TIMEOUT, Resend::Safe).await?;
        let more = page.more && !page.producers.is_empty();
        producers.extend(page.producers);
        if !more {
            return Ok(producers);
        }
    }
}

async fn known_transactions(
    client: Client,
    mut request: proto::ListTransactions,
) -> Result<Vec<proto::TransactionInfo>, ClientError> {
    let mut known = Vec::new();
    loop {
        let (page, _): (proto::ListTransactionsOk, _) = client.request(&request, LOOKUP_TIMEOUT, Resend::Safe).await?;
        known.extend(page.transactions);
        if page.next.is_empty() {
            return Ok(known);
        }
        request.after = page.next;
    }
}

/// Runs `ask` concurrently. The items whose turn comes after the client's call timeout fail without a request.
async fn ask_each<I, T, F>(
    client: &Client,
    items: Vec<I>,
    ask: impl Fn(Client, I) -> F,
) -> Vec<(I, Result<T, ClientError>)>
where
    I: Clone + Send + 'static,
    T: Send + 'static,
    F: Future<Output = Result<T, ClientError>> + Send + 'static,
{
    let (started, mut running, mut results) = (Instant::now(), JoinSet::new(), Vec::new());
    for item in items {
        if running.len() == MAX_LOOKUPS {
            results.extend(running.join_next().await.map(|result| result.expect("a lookup does not panic")));
        }
        let after = started.elapsed();
        if after > client.timeout() {
            let last = "not asked, because other partitions took too long".to_owned();
            results.push((item, Err(ClientError::Unavailable { after, last })));
        } else {
            let response = ask(client.clone(), item.clone());
            running.spawn(async move { (item, response.await) });
        }
    }
    results.extend(running.join_all().await);
    results
}
