//! Compares a partition's records on both sides.
//!
//! The two sides compact at different times. So in a compacted topic, a record may be on one side only if it is a
//! tombstone, or if a later record there has the same key.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use lockgate_wire::Offset;
use lockgate_wire::batch::{self, MAX_DECOMPRESSED_BYTES, Record};
use lockgate_wire::partitioner::fingerprint;

use crate::fault::{Fault, Result};
use crate::kafka::report::Volume;
use crate::kafka::source::Source;
use crate::kafka::source::log::Log;
use crate::kafka::target::Mirror;

/// Unmatched keys per side, at about 20 bytes each. With more, the keys are divided among several passes.
const MAX_UNMATCHED: usize = 1 << 20;
const FETCH_BYTES: u32 = 1 << 20;

/// A partition on both sides.
#[derive(Clone, Copy)]
pub(crate) struct Pair<'a> {
    pub(crate) source: &'a Source,
    pub(crate) log: &'a Log,
    pub(crate) mirror: Mirror<'a>,
    pub(crate) is_compacted: bool,
}

#[derive(Clone, Copy)]
enum Side {
    Source,
    Target,
}

/// The keys whose hash has this remainder.
#[derive(Clone, Copy)]
struct Keys {
    divisor: u64,
    remainder: u64,
}

const ALL_KEYS: Keys = Keys { divisor: 1, remainder: 0 };

/// What a pass has found.
#[derive(Default)]
struct Pass {
    volume: Volume,
    /// By side, the offsets of the values that the other side lacks and that nothing has superseded, by key hash.
    unmatched: [HashMap<u64, u64>; 2],
    has_overflowed: bool,
}

fn only_on(side: Side, offset: u64) -> String {
    match side {
        Side::Source => format!("the target lacks the source's record at offset {offset}"),
        Side::Target => format!("the source lacks the target's record at offset {offset}"),
    }
}

fn key_hash(record: &Record) -> Option<u64> {
    record.key.as_ref().map(|key| fingerprint(key) as u64)
}

impl Pair<'_> {
    /// Fails if the source's leader has had more than these failures, and so may have restarted.
    pub(crate) fn check_connection(self, failures: u64) -> Result<()> {
        if self.source.failures(self.log.leader()?) != failures {
            return Err(Fault::transient("a connection to its leader in the source has failed"));
        }
        Ok(())
    }

    /// Checks the mirror's last record and the gap behind it, which a truncated source has replaced.
    pub(crate) async fn compare_tail(self, offsets: Range<u64>) -> Result<()> {
        let difference = match self.pass(offsets, ALL_KEYS).await? {
            Ok(pass) => {
                pass.unmatched[Side::Source as usize].values().min().map(|offset| only_on(Side::Source, *offset))
            }
            Err(difference) => Some(difference),
        };
        difference.map_or(Ok(()), |what| Err(Fault::diverged(format!("the source was truncated or replaced: {what}"))))
    }

    /// Compares all that both sides retain below `end`. `is_open`: the target's producers may have superseded keys.
    pub(crate) async fn compare(self, end: u64, is_open: bool) -> Result<Volume> {
        let (mut shares, mut volume, mut suspect) = (vec![ALL_KEYS], Volume::default(), None);
        while let Some(keys @ Keys { divisor, remainder }) = shares.pop() {
            let start = self.mirror.offsets(None).await?.earliest_offset.max(self.log.bounds(self.source).await?.start);
            let mut pass = self.pass(start..end, keys).await?.map_err(Fault::diverged)?;
            if pass.has_overflowed {
                shares
                    .extend([remainder, remainder + divisor].map(|remainder| Keys { divisor: 2 * divisor, remainder }));
                continue;
            }
            volume = pass.volume;
            self.excuse(Side::Source, end..self.log.bounds(self.source).await?.stable, &mut pass).await?;
            if is_open {
                let offsets = self.mirror.offsets(None).await?;
                self.excuse(Side::Target, end..offsets.stable_offset.unwrap_or(offsets.high_watermark), &mut pass)
                    .await?;
            }
            let first = |side: Side| Some((side, *pass.unmatched[side as usize].values().min()?));
            let Some((side, offset)) = first(Side::Source).or(first(Side::Target)) else { continue };
            // Compaction may have removed the record and its tombstone during the pass, so another one has to agree.
            if suspect.replace(offset) == Some(offset) {
                let cause =
                    if matches!(side, Side::Target) { ", whose tombstone expired before it was copied" } else { "" };
                return Err(Fault::diverged(format!("{}{cause}", only_on(side, offset))));
            }
            shares.push(keys);
        }
        Ok(volume)
    }

    /// Fails if the source has records beyond a finished copy. A forced finish may have stored an earlier end than a
    /// running copier then reached, so the records decide.
    pub(crate) async fn check_abandoned(self, copied_end: u64) -> Result<()> {
        let bounds = self.log.bounds(self.source).await?;
        let start = copied_end.max(bounds.start);
        if bounds.stable <= start {
            return Ok(());
        }
        let offsets = self.mirror.offsets(None).await?;
        let copied = start.max(offsets.earliest_offset)..offsets.stable_offset.unwrap_or(offsets.high_watermark);
        let (mut source, mut target) =
            (Reader::new(self, Side::Source, start..bounds.stable), Reader::new(self, Side::Target, copied));
        while let Some(offset) = source.peek().await? {
            if target.peek().await? != Some(offset) || source.take(offset) != target.take(offset) {
                return Err(Fault::lasting(
                    format!("the migration finished at offset {offset}, but the source now ends at {}", bounds.end),
                    "stop the source's producers, publish those records to the target, and --exclude the topic from now on",
                ));
            }
        }
        Ok(())
    }

    /// The source's last tombstone from `start` on that the target lacks, and that no record on the target supersedes.
    pub(crate) async fn last_missing_tombstone(self, start: u64) -> Result<Option<u64>> {
        let offsets = self.mirror.offsets(None).await?;
        let start = start.max(offsets.earliest_offset).max(self.log.bounds(self.source).await?.start);
        let [mut source, mut target] =
            [Side::Source, Side::Target].map(|side| Reader::new(self, side, start..offsets.high_watermark));
        let mut missing = HashMap::new();
        while missing.len() < MAX_UNMATCHED
            && let Some(offset) = [source.peek().await?, target.peek().await?].into_iter().flatten().min()
        {
            let tombstone = source.take(offset).filter(|record| record.value.is_none());
            if let Some(hash) = target.take(offset).as_ref().and_then(key_hash) {
                missing.remove(&hash);
            } else if let Some(hash) = tombstone.as_ref().and_then(key_hash) {
                missing.insert(hash, offset);
            }
        }
        Ok(missing.into_values().max())
    }

    /// The inner error describes a difference.
    async fn pass(self, offsets: Range<u64>, keys: Keys) -> Result<std::result::Result<Pass, String>> {
        let mut readers = [Side::Source, Side::Target].map(|side| Reader::new(self, side, offsets.clone()));
        let mut pass = Pass::default();
        while let Some(offset) = [readers[0].peek().await?, readers[1].peek().await?].into_iter().flatten().min() {
            let (side, record) = match readers.each_mut().map(|reader| reader.take(offset)) {
                [Some(original), Some(copy)] if original == copy => {
                    pass.volume.records += 1;
                    pass.supersede(&original);
                    continue;
                }
                [Some(record), None] => (Side::Source, record),
                [None, Some(record)] => (Side::Target, record),
                _ => return Ok(Err(format!("the records at offset {offset} differ"))),
            };
            if !self.is_compacted {
                return Ok(Err(only_on(side, offset)));
            }
            let Some(hash) = key_hash(&record).filter(|hash| hash % keys.divisor == keys.remainder) else { continue };
            let unmatched = &mut pass.unmatched[side as usize];
            if record.value.is_some() {
                unmatched.insert(hash, offset)
            } else {
                unmatched.remove(&hash)
            };
            if unmatched.len() > MAX_UNMATCHED {
                pass.has_overflowed = true;
                break;
            }
        }
        pass.volume.bytes = readers[0].bytes;
        Ok(Ok(pass))
    }

    /// Forgets the unmatched values that records beyond the compared range supersede.
    async fn excuse(self, side: Side, offsets: Range<u64>, pass: &mut Pass) -> Result<()> {
        let mut reader = Reader::new(self, side, offsets);
        while pass.has_unmatched()
            && let Some(offset) = reader.peek().await?
        {
            reader.take(offset).iter().for_each(|record| pass.supersede(record));
        }
        Ok(())
    }
}

impl Pass {
    fn has_unmatched(&self) -> bool {
        self.unmatched.iter().any(|values| !values.is_empty())
    }

    fn supersede(&mut self, record: &Record) {
        if self.has_unmatched()
            && let Some(hash) = key_hash(record)
        {
            for values in &mut self.unmatched {
                values.remove(&hash);
            }
        }
    }
}

/// The records of one side, decoded a batch at a time.
struct Reader<'a> {
    pair: Pair<'a>,
    side: Side,
    /// The offsets that are not taken yet.
    wanted: Range<u64>,
    next_fetch: u64,
    batches: VecDeque<Bytes>,
    records: VecDeque<(Offset, Record)>,
    bytes: u64,
}

impl<'a> Reader<'a> {
    fn new(pair: Pair<'a>, side: Side, wanted: Range<u64>) -> Self {
        Self {
            pair,
            side,
            next_fetch: wanted.start,
            wanted,
            batches: VecDeque::new(),
            records: VecDeque::new(),
            bytes: 0,
        }
    }

    /// The offset of the next record.
    async fn peek(&mut self) -> Result<Option<u64>> {
        while self.records.is_empty() {
            if let Some(batch) = self.batches.pop_front() {
                self.bytes += batch.len() as u64;
                self.records = batch::decode(batch, MAX_DECOMPRESSED_BYTES)?.records.into();
                self.records.retain(|(offset, _)| self.wanted.contains(&offset.0));
            } else if self.next_fetch < self.wanted.end {
                Box::pin(self.fetch()).await?;
            } else {
                break;
            }
        }
        Ok(self.records.front().map(|(offset, _)| offset.0))
    }

    async fn fetch(&mut self) -> Result<()> {
        let Pair { source, log, mirror, .. } = self.pair;
        let (batches, next) = match self.side {
            Side::Source => log.fetch(source, self.next_fetch).await.map(|chunk| (chunk.batches, chunk.offsets.end))?,
            Side::Target => mirror.fetch(self.next_fetch, FETCH_BYTES).await?,
        };
        (self.batches, self.next_fetch) = (batch::split(batches).collect::<std::result::Result<_, _>>()?, next);
        Ok(())
    }

    fn take(&mut self, offset: u64) -> Option<Record> {
        self.wanted.start = offset + 1;
        self.records.pop_front_if(|(at, _)| at.0 == offset).map(|(_, record)| record)
    }
}
