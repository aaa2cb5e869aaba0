//! Compares keys of the source with their copies.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lockgate_wire::cache::stored_key;
use lockgate_wire::proto::{CacheAction, CacheOp, CacheResult, ValueType};

use super::pages::{Part, Row, row_bytes};
use crate::fault::Fault;
use crate::redis::client::{Code, Command, Redis, Reply};
use crate::redis::import::copy::PACKING_BYTES;
use crate::redis::import::target::{REQUEST_BYTES, Target};

/// A TTL is copied as a duration, so a write that waits for a failover extends it.
const TTL_TOLERANCE_MS: u64 = 30_000;
/// A copy can expire slightly before or after its original.
const EXPIRING_MS: u64 = 2_000;
/// The size of the values that are compared together.
const BATCH_BYTES: u64 = 8 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Difference {
    Missing,
    Extra,
    Denied,
    Type,
    Ttl,
    Value,
    Groups,
}

impl Difference {
    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Missing => "it is missing from the cache",
            Self::Extra => "only the cache has it",
            Self::Denied => "the Redis user may not read it",
            Self::Type => "its type differs",
            Self::Ttl => "its TTL differs",
            Self::Value => "its value differs",
            Self::Groups => "its last id, counters, groups, consumers or pending entries differ",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Everything,
    /// Only the existence, the type and the TTL.
    Outline,
    /// Only streams, and only what can change without an invalidation.
    Untracked,
}

pub(super) type Differences = BTreeMap<Bytes, Difference>;

struct Probe {
    /// The source's `TYPE` and `PTTL` of each key.
    replies: Vec<Reply>,
    copies: Vec<CacheResult>,
    /// The copies were read up to this much later.
    delay: Duration,
}

pub(super) struct Comparison<'a> {
    pub(super) source: &'a mut Redis,
    pub(super) target: &'a Target,
    pub(super) database: u32,
}

impl Comparison<'_> {
    /// Names that a cache cannot store are left out.
    pub(super) async fn run(mut self, names: &[Bytes], scope: Scope) -> Result<Differences, Fault> {
        let names = Vec::from_iter(names.iter().filter(|name| self.target.refusal(self.database, name).is_none()));
        let Probe { replies, copies, delay } = self.probe(&names).await?;

        let (mut found, mut parts, mut bytes) = (Differences::new(), Vec::new(), 0);
        for ((name, replies), copy) in names.into_iter().zip(replies.chunks(2)).zip(copies) {
            if scope == Scope::Untracked && replies[0].text().is_some_and(|type_name| type_name != "stream") {
                continue;
            }
            match self.outline(replies, &copy, delay)? {
                Some(difference) => drop(found.insert(name.clone(), difference)),
                None if copy.existed && replies[1] != Reply::Integer(-2) => {
                    parts.extend(first_parts(copy.value_type(), scope).into_iter().map(|part| (name.clone(), part)));
                    bytes += u64::from(copy.value_bytes);
                }
                None => {}
            }
            if bytes >= BATCH_BYTES {
                bytes = 0;
                self.contents(std::mem::take(&mut parts), &mut found).await?;
            }
        }
        self.contents(parts, &mut found).await?;
        self.without_expired(found).await
    }

    async fn probe(&mut self, names: &[&Bytes]) -> Result<Probe, Fault> {
        let commands: Vec<Command> =
            names.iter().flat_map(|name| ["TYPE", "PTTL"].map(|verb| vec![verb.into(), (*name).clone()])).collect();
        let started = Instant::now();
        let replies = if self.source.try_select(self.database).await? {
            self.source.pipeline(&commands).await?
        } else {
            // A cache has databases that a Redis Cluster lacks.
            names.iter().flat_map(|_| [Reply::Text("none".into()), Reply::Integer(-2)]).collect()
        };
        let probes = names.iter().map(|name| vec![CacheOp::new(CacheAction::Get, self.stored(name))]);
        let copies = self.target.apply(probes.collect()).await?;
        Ok(Probe { replies, copies, delay: started.elapsed() })
    }

    /// A key can expire on either side between the reads of its outline and of its contents.
    async fn without_expired(&mut self, found: Differences) -> Result<Differences, Fault> {
        if found.is_empty() {
            return Ok(found);
        }
        let Probe { replies, copies, delay } = self.probe(&Vec::from_iter(found.keys())).await?;
        let mut lasting = Differences::new();
        for (((name, difference), replies), copy) in found.into_iter().zip(replies.chunks(2)).zip(copies) {
            let is_gone = !copy.existed || replies[1] == Reply::Integer(-2);
            if !is_gone || self.outline(replies, &copy, delay)?.is_some() {
                lasting.insert(name, difference);
            }
        }
        Ok(lasting)
    }

    fn stored(&self, name: &Bytes) -> Bytes {
        stored_key(self.database, name.clone())
    }

    /// Compares a key's existence, type and TTL.
    fn outline(&self, replies: &[Reply], copy: &CacheResult, delay: Duration) -> Result<Option<Difference>, Fault> {
        let (type_name, ttl) = match (&replies[0], &replies[1]) {
            (Reply::Text(type_name), Reply::Integer(ttl)) => (type_name, *ttl),
            (Reply::Error(Code::KeyDenied, _), _) => return Ok(Some(Difference::Denied)),
            (Reply::Text(_), reply) | (reply, _) => return Err(self.source.unexpected(reply)),
        };
        let ttl_ms = u64::try_from(ttl).ok();
        let margin_ms = EXPIRING_MS + delay.as_millis() as u64;
        let lasts = |ttl_ms: Option<u64>| ttl_ms.is_none_or(|ms| ms > margin_ms);
        Ok(match (ttl != -2, copy.existed) {
            (false, false) => None,
            (true, false) => lasts(ttl_ms).then_some(Difference::Missing),
            (false, true) => lasts(copy.ttl_ms).then_some(Difference::Extra),
            _ if type_name != copy.value_type().name() => Some(Difference::Type),
            _ => {
                let [theirs, ours] = [ttl_ms, copy.ttl_ms].map(|ms| ms.unwrap_or(u64::MAX));
                // A copy that expires early loses data.
                let tolerance_ms = if ours < theirs { margin_ms } else { TTL_TOLERANCE_MS };
                (theirs.abs_diff(ours) > tolerance_ms).then_some(Difference::Ttl)
            }
        })
    }

    /// Compares these parts and their successors, up to each key's first difference.
    async fn contents(&mut self, mut parts: Vec<(Bytes, Part)>, found: &mut Differences) -> Result<(), Fault> {
        let max_bytes = self.target.max_item_bytes();
        while !parts.is_empty() {
            let started = Instant::now();
            let commands: Vec<Command> = parts.iter().map(|(name, part)| part.command(name)).collect();
            let (mut next, mut ops, mut expected, mut differing) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
            for ((name, part), reply) in parts.iter().zip(self.source.pipeline(&commands).await?) {
                let Some(page) = self.source.unless_gone(reply)?.and_then(|reply| part.parse(reply)) else {
                    differing.push((name, part));
                    continue;
                };
                next.extend(page.next.into_iter().map(|part| (name.clone(), part)));
                let (key, mut offset) = (self.stored(name), 0);
                let capacity = max_bytes.min(REQUEST_BYTES).saturating_sub(key.len());
                for rows in if part.is_divisible() { divide(page.rows, capacity) } else { vec![page.rows] } {
                    let op = part.op(key.clone(), offset, &rows);
                    offset += rows.len();
                    if op.item_bytes() > max_bytes || op.element_op.as_ref().is_some_and(|own| !own.is_valid(&op.value))
                    {
                        differing.push((name, part));
                    } else {
                        ops.push(vec![op]);
                        expected.push((name, part, rows));
                    }
                }
            }
            for ((name, part, rows), result) in expected.into_iter().zip(self.target.apply(ops).await?) {
                differing.extend((!part.matches(&rows, &result, started.elapsed())).then_some((name, part)));
            }
            for (name, part) in differing {
                let difference = if part.is_untracked() { Difference::Groups } else { Difference::Value };
                // A consumer can explain a difference of the groups, so it must not hide one of the entries.
                let known = found.entry(name.clone()).or_insert(difference);
                if *known == Difference::Groups {
                    *known = difference;
                }
            }
            next.retain(|(name, part)| {
                found.get(name).is_none_or(|known| *known == Difference::Groups && !part.is_untracked())
            });
            parts = next;
        }
        Ok(())
    }
}

fn first_parts(value_type: ValueType, scope: Scope) -> Vec<Part> {
    match value_type {
        _ if scope == Scope::Outline => Vec::new(),
        ValueType::String => vec![Part::Value],
        ValueType::Stream if scope == Scope::Untracked => vec![Part::LastId, Part::Groups],
        ValueType::Stream => vec![Part::Length(value_type), Part::LastId, Part::Groups],
        _ => vec![Part::Length(value_type)],
    }
}

/// Runs of at most `capacity` bytes, or of one row.
fn divide(rows: Vec<Row>, capacity: usize) -> Vec<Vec<Row>> {
    let (mut runs, mut used) = (Vec::<Vec<Row>>::new(), 0);
    for row in rows {
        let bytes = row_bytes(&row) + PACKING_BYTES;
        used += bytes;
        match runs.last_mut().filter(|_| used <= capacity) {
            Some(run) => run.push(row),
            None => {
                used = bytes;
                runs.push(vec![row]);
            }
        }
    }
    runs
}
