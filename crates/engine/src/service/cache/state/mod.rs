//! The replicated state of a cache partition. Conditions, increments, expiry and capacity are all evaluated when an
//! entry is applied, against the time and the settings that the entry carries.

mod decimal;
mod stored;
mod table;
mod writers;

use bytes::{Bytes, BytesMut};
use lockgate_wire::Error;
use lockgate_wire::cache::{RESPONSE_BYTES, parse_integer};
use lockgate_wire::proto::cache_op::Expiry;
use lockgate_wire::proto::{CacheAction, CacheEventKind, CacheOk, CacheOp, CacheResult, CacheStatus, CacheWriter};

pub(crate) use self::stored::CacheItem;
use self::table::ITEM_OVERHEAD_BYTES;
pub(crate) use self::table::{Item, NEVER, Table};
use self::writers::Writers;
use crate::api::metrics::CacheMetrics;
use crate::service::machine::{Applying, Items, Machine};

/// A log entry: the leader's removals, then the requests of one round.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct CacheChange {
    #[prost(int64, tag = "1")]
    pub(crate) time_ms: i64,
    #[prost(uint64, tag = "2")]
    pub(crate) max_bytes: u64,
    /// The leader will evict keys, so a write may exceed `max_bytes`.
    #[prost(bool, tag = "3")]
    pub(crate) evicts: bool,
    #[prost(uint64, optional, tag = "4")]
    pub(crate) default_ttl_ms: Option<u64>,
    #[prost(message, repeated, tag = "5")]
    pub(crate) removals: Vec<Removal>,
    #[prost(message, repeated, tag = "6")]
    pub(crate) batches: Vec<Batch>,
}

/// Expires or evicts a key, unless it has changed since.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Removal {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(uint64, tag = "2")]
    pub(crate) version: u64,
}

/// One request.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Batch {
    #[prost(message, repeated, tag = "1")]
    pub(crate) ops: Vec<CacheOp>,
    #[prost(message, optional, tag = "2")]
    pub(crate) writer: Option<CacheWriter>,
}

/// A change of one key. The item has the change's version, and a value only for a put.
pub(crate) struct Event {
    pub(crate) kind: CacheEventKind,
    pub(crate) item: Item,
}

/// What applying an entry produces for the leader.
#[derive(Default)]
pub(crate) struct Effects {
    /// One per batch.
    pub(crate) outcomes: Vec<Result<CacheOk, Error>>,
    /// `None`: nobody watches.
    pub(crate) events: Option<Vec<Event>>,
    pub(crate) counts: CacheMetrics,
}

#[derive(Default)]
pub(crate) struct Cache {
    pub(crate) table: Table,
    /// Counts the changes of all keys. A key's version is the number of its last change.
    pub(crate) version: u64,
    writers: Writers,
    /// While a snapshot is restored: the start of an item that continues in the next chunk.
    unrestored: BytesMut,
}

impl Cache {
    /// Executes reads without the log. `None`: a key has expired, and that has to be replicated before it is reported.
    pub(crate) fn read(&self, ops: &[CacheOp], time: i64) -> Option<CacheOk> {
        let mut has_expired = false;
        let response = execute(ops, |op| {
            let item = self.table.get(&op.key);
            has_expired |= item.is_some_and(|item| item.expires <= time);
            self.get(op, item, time)
        });
        (!has_expired).then_some(response)
    }

    fn get(&self, op: &CacheOp, item: Option<&Item>, time: i64) -> CacheResult {
        let Some(item) = item else {
            return CacheResult { status: CacheStatus::NotFound as i32, ..Default::default() };
        };
        if op.return_value {
            self.table.mark_used(item);
        }
        CacheResult {
            value_bytes: item.value().len() as u32,
            ttl_ms: item.ttl_ms(time),
            expires_ms: (item.expires != NEVER).then_some(item.expires),
            ..unchanged(op, Some(item))
        }
    }
}

/// Executes operations until their values fill a response.
fn execute(ops: &[CacheOp], mut one: impl FnMut(&CacheOp) -> CacheResult) -> CacheOk {
    let (mut results, mut bytes) = (Vec::with_capacity(ops.len()), 0);
    for op in ops {
        let result = one(op);
        bytes += result.value.len();
        results.push(result);
        if bytes >= RESPONSE_BYTES {
            break;
        }
    }
    CacheOk { results }
}

fn unchanged(op: &CacheOp, item: Option<&Item>) -> CacheResult {
    CacheResult {
        existed: item.is_some(),
        version: item.map_or(0, |item| item.version()),
        value: item.filter(|_| op.return_value).map(Item::shared_value).unwrap_or_default(),
        ..CacheResult::default()
    }
}

/// The application of one entry.
struct Step<'a> {
    cache: &'a mut Cache,
    change: &'a CacheChange,
    time: i64,
    effects: &'a mut Effects,
}

impl Step<'_> {
    fn removal(&mut self, Removal { key, version }: &Removal) {
        if let Some(item) = self.cache.table.get(key).filter(|item| item.version() == *version) {
            self.remove(key, if item.expires <= self.time { CacheEventKind::Expire } else { CacheEventKind::Evict });
        }
    }

    fn batch(&mut self, Batch { ops, writer }: &Batch) -> Result<CacheOk, Error> {
        if let Some(outcome) = writer.as_ref().and_then(|writer| self.cache.writers.earlier_outcome(writer, self.time))
        {
            return outcome;
        }
        let response = execute(ops, |op| self.op(op));
        self.effects.counts.count(ops, &response);
        writer.iter().for_each(|writer| self.cache.writers.remember(writer, self.time, &response));
        Ok(response)
    }

    fn op(&mut self, op: &CacheOp) -> CacheResult {
        let mut item = self.cache.table.get(&op.key);
        if item.is_some_and(|item| item.expires <= self.time) {
            self.remove(&op.key, CacheEventKind::Expire);
            item = None;
        }
        if !op.is_write() {
            return self.cache.get(op, item, self.time);
        }
        let mut result = unchanged(op, item);
        match self.decide(op, item) {
            Err(status) => result.set_status(status),
            Ok(Some(item)) if item.expires > self.time => {
                let kind = if op.action() == CacheAction::Touch { CacheEventKind::Touch } else { CacheEventKind::Put };
                if matches!(op.action(), CacheAction::Incr | CacheAction::IncrDecimal) {
                    result.value = item.shared_value();
                }
                (self.cache.version, result.version) = (item.version(), item.version());
                self.effects.events.iter_mut().for_each(|events| events.push(Event { kind, item: item.clone() }));
                self.cache.table.put(item);
            }
            Ok(_) => {
                self.remove(&op.key, CacheEventKind::Delete);
                result.version = 0;
            }
        }
        result
    }

    /// What a write replaces its key's item with.
    fn decide(&self, op: &CacheOp, item: Option<&Item>) -> Result<Option<Item>, CacheStatus> {
        let current = item.map_or(NEVER, |item| item.expires);
        let (version, expires) = (self.cache.version + 1, self.expiry(op, item));
        let holds = op.if_exists.is_none_or(|exists| exists == item.is_some())
            && op.if_version.is_none_or(|version| item.is_some_and(|item| item.version() == version))
            && op.if_expires.is_none_or(|has_expiry| has_expiry == (current != NEVER))
            && (!op.if_later || expires > current)
            && (!op.if_earlier || expires < current);
        if !holds {
            return Err(CacheStatus::ConditionFailed);
        }
        let stored = item.map_or(&b"0"[..], Item::value);
        let sum = match op.action() {
            CacheAction::Get | CacheAction::Delete => return item.map(|_| None).ok_or(CacheStatus::NotFound),
            CacheAction::Touch => return Ok(Some(item.ok_or(CacheStatus::NotFound)?.touched(version, expires))),
            CacheAction::Put => None,
            CacheAction::Incr => Some(add([stored, &op.value].map(parse_integer), i64::checked_add)?.to_string()),
            CacheAction::IncrDecimal => {
                Some(decimal::format(add([stored, &op.value].map(decimal::parse), i128::checked_add)?))
            }
        };
        let value = sum.as_ref().map_or(&op.value[..], String::as_bytes);
        let (old, new) = (item.map_or(0, Item::size), (op.key.len() + value.len()) as u64 + ITEM_OVERHEAD_BYTES);
        let others = if self.change.evicts { 0 } else { self.cache.table.bytes() - old };
        if new > old && others + new > self.change.max_bytes {
            return Err(CacheStatus::Full);
        }
        Ok(Some(Item::new(&op.key, value, version, expires)))
    }

    fn expiry(&self, op: &CacheOp, item: Option<&Item>) -> i64 {
        let after = |ttl_ms| self.time.saturating_add_unsigned(ttl_ms).min(NEVER - 1);
        let is_increment = matches!(op.action(), CacheAction::Incr | CacheAction::IncrDecimal);
        match (op.expiry, item) {
            (_, Some(item)) if is_increment => item.expires,
            (Some(Expiry::KeepTtl(_)), Some(item)) => item.expires,
            (Some(Expiry::TtlMs(ttl_ms)), _) => after(ttl_ms),
            (Some(Expiry::ExpiresMs(time)), _) => time.min(NEVER - 1),
            (Some(Expiry::Persist(_)), _) => NEVER,
            (None | Some(Expiry::KeepTtl(_)), _) => self.change.default_ttl_ms.map_or(NEVER, after),
        }
    }

    fn remove(&mut self, key: &[u8], kind: CacheEventKind) {
        if self.cache.table.remove(key).is_none() {
            return;
        }
        self.cache.version += 1;
        self.effects.counts.expired += u64::from(kind == CacheEventKind::Expire);
        self.effects.counts.evicted += u64::from(kind == CacheEventKind::Evict);
        if let Some(events) = &mut self.effects.events {
            events.push(Event { kind, item: Item::new(key, &[], self.cache.version, NEVER) });
        }
    }
}

fn add<T>(numbers: [Option<T>; 2], checked_add: fn(T, T) -> Option<T>) -> Result<T, CacheStatus> {
    let [Some(one), Some(other)] = numbers else { return Err(CacheStatus::NotANumber) };
    checked_add(one, other).ok_or(CacheStatus::Overflow)
}

impl Machine for Cache {
    type Change = CacheChange;
    type Effects = Effects;
    type Item = CacheItem;

    fn apply(&mut self, change: &CacheChange, at: Applying) -> Effects {
        let mut effects = Effects { events: at.wants_events.then(Vec::new), ..Effects::default() };
        let mut step = Step { cache: self, change, time: at.time.0.max(0), effects: &mut effects };
        change.removals.iter().for_each(|removal| step.removal(removal));
        for batch in &change.batches {
            let outcome = step.batch(batch);
            step.effects.outcomes.push(outcome);
        }
        effects
    }

    fn snapshot(&self) -> Items<CacheItem> {
        Box::new(self.items())
    }

    fn restore(&mut self, item: CacheItem) -> Option<()> {
        self.restore_item(item)
    }
}

#[cfg(test)]
mod tests;
