//! Publishing, with one producer per topic and configuration.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use lockgate_client::{Ack, ClientError, Codec, Delivery, Producer, ProducerConfig, Record, RecordHeader};
use tokio::sync::Mutex;

use crate::arguments::Arguments;
use crate::connection::Connection;
use crate::failure::Failure;
use crate::value::{CallFuture, Object, Outcome, Value, fields};

/// At this many producers, opening another closes the idle ones.
const MAX_PRODUCERS: usize = 1024;

/// The topic, and the configurable fields of [`ProducerConfig`].
type Key = (String, u8, u8, Duration, usize, usize);

#[derive(Default)]
pub(crate) struct Producers(std::sync::Mutex<BTreeMap<Key, Arc<Slot>>>);

#[derive(Default)]
struct Slot {
    /// The mutex is fair, so records keep the order of their calls while the producer opens.
    producer: Mutex<Option<Arc<Producer>>>,
    /// A producer whose topic was deleted, and may have been created again.
    stale: std::sync::Mutex<Weak<Producer>>,
}

/// A buffered record.
pub(crate) struct Sent {
    delivery: Mutex<Delivery>,
    slot: Arc<Slot>,
    producer: Weak<Producer>,
}

impl Producers {
    pub(crate) async fn send(&self, connection: &Connection, mut arguments: Arguments) -> Result<Sent, Failure> {
        let (topic, partition): (String, Option<u32>) = (arguments.take("topic")?, arguments.take("partition")?);
        let (record, config) = (record(&mut arguments)?, config(&mut arguments, connection.timeout())?);
        arguments.finish()?;
        let ProducerConfig { ack, compression, linger, batch_bytes, buffer_bytes, .. } = config;
        let (slot, evicted) =
            self.slot((topic.clone(), ack as u8, compression as u8, linger, batch_bytes, buffer_bytes));
        let send = async {
            let mut open = slot.producer.lock().await;
            self.evict(evicted).await;
            open.take_if(|producer| slot.stale.lock().is_ok_and(|stale| stale.as_ptr() == Arc::as_ptr(producer)));
            let client = connection.client().await?;
            let producer = match &mut *open {
                Some(producer) => producer,
                none => none.insert(Arc::new(Box::pin(client.producer(&topic, config)).await?)),
            };
            let sent = match partition {
                Some(partition) => producer.send_to(partition, record).await,
                None => producer.send(record).await,
            };
            let producer = Arc::downgrade(producer);
            Ok(Sent { delivery: slot.check(&producer, sent)?.into(), slot: slot.clone(), producer })
        };
        connection.bounded("waiting for a connection or for buffer space", send).await?
    }

    /// Waits until every buffered record has been acknowledged or has failed.
    pub(crate) async fn flush(&self) {
        let slots: Vec<_> = self.lock().values().cloned().collect();
        for slot in slots {
            let producer = slot.producer.lock().await.clone();
            if let Some(producer) = producer {
                drop(producer.flush().await);
            }
        }
    }

    /// Also returns the producers to close.
    fn slot(&self, key: Key) -> (Arc<Slot>, Vec<Key>) {
        let mut slots = self.lock();
        let is_full = slots.len() >= MAX_PRODUCERS && !slots.contains_key(&key);
        let evicted = if is_full { slots.keys().cloned().collect() } else { Vec::new() };
        (Arc::clone(slots.entry(key).or_default()), evicted)
    }

    /// A producer is removed only once it is empty. Otherwise its successor could overtake its records.
    async fn evict(&self, keys: Vec<Key>) {
        for key in keys {
            let Some(slot) = self.lock().get(&key).filter(|slot| Arc::strong_count(slot) == 1).cloned() else {
                continue;
            };
            let Ok(open) = slot.producer.try_lock() else { continue };
            if let Some(producer) = &*open {
                drop(producer.flush().await);
            }
            let mut slots = self.lock();
            if Arc::strong_count(&slot) == 2 {
                slots.remove(&key);
            }
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<Key, Arc<Slot>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slot {
    /// A late failure of a replaced producer leaves its successor open, or a third could overtake that one's records.
    fn check<T>(&self, producer: &Weak<Producer>, result: Result<T, ClientError>) -> Result<T, Failure> {
        if let Err(ClientError::NotFound(_)) = result
            && producer.strong_count() > 0
        {
            self.stale.lock().unwrap_or_else(PoisonError::into_inner).clone_from(producer);
        }
        Ok(result?)
    }
}

impl Sent {
    pub(crate) async fn receipt(&self) -> Outcome {
        let receipt = self.slot.check(&self.producer, (&mut *self.delivery.lock().await).await)?;
        Ok(fields![receipt.partition, receipt.offset, receipt.duplicate])
    }
}

impl Object for Sent {
    fn call(self: Arc<Self>, _: String, _: Value) -> CallFuture {
        Box::pin(async move { self.receipt().await })
    }
}

fn record(arguments: &mut Arguments) -> Result<Record, Failure> {
    let headers: Vec<(Bytes, Option<Bytes>)> = arguments.or_default("headers")?;
    let mut record = Record {
        key: arguments.take("key")?,
        value: arguments.take("value")?,
        headers: headers.into_iter().map(|(name, value)| RecordHeader { name, value }).collect(),
        timestamp_ms: arguments.take("timestamp")?,
    };
    if let Some(delay) = arguments.take("delay")? {
        record = record.with_delay(delay);
    }
    if let Some(ttl) = arguments.take("ttl")? {
        record = record.with_ttl(ttl);
    }
    if let Some(priority) = arguments.optional::<u8>("priority")? {
        record = record.with_priority(priority);
    }
    if let Some(id) = arguments.optional::<Bytes>("dedup_id")? {
        record = record.with_dedup_id(id);
    }
    Ok(record)
}

fn config(arguments: &mut Arguments, timeout: Duration) -> Result<ProducerConfig, Failure> {
    let ack = arguments.choice("ack", &[("quorum", Ack::Quorum), ("leader", Ack::Leader)])?;
    let compression = arguments.choice("compression", &Codec::ALL.map(|codec| (codec.name(), codec)))?;
    let mut config = ProducerConfig { ack, compression, timeout, idempotent: ack == Ack::Quorum, ..Default::default() };
    arguments.assign("linger", &mut config.linger)?;
    arguments.assign("batch_bytes", &mut config.batch_bytes)?;
    arguments.assign("buffer_bytes", &mut config.buffer_bytes)?;
    Ok(config)
}
