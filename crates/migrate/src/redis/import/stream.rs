//! Copies a stream, with its ids, groups, consumers and pending entries, to a temporary key.

use std::time::{Duration, Instant};

use bytes::Bytes;
use lockgate_wire::proto::{CacheOp, ElementAction, ElementOp, StreamId, StreamOptions, ValueType};
use lockgate_wire::streams::MAX_NAME_BYTES;

use super::report::Skip;
use super::target::{STAGING_TTL, Target, touch};
use crate::fault::Fault;
use crate::redis::client::{Command, Redis, Reply, field};

const PAGE_ENTRIES: &str = "500";
/// Idle times are copied as durations, so a page of pending entries that took longer than this is copied again.
pub(crate) const MAX_CLAIM_DELAY: Duration = Duration::from_millis(500);
const CLAIM_ATTEMPTS: usize = 3;

/// Why a copy has ended early.
pub(super) enum Stop {
    Skipped(Skip),
    /// Redis has sent this instead of a list.
    Refused(Reply),
    Failed(Fault),
}

impl From<Fault> for Stop {
    fn from(failure: Fault) -> Self {
        Self::Failed(failure)
    }
}

/// Commands whose replies change with the entries, and with the reads and acknowledgements that `WATCH` ignores.
pub(super) fn probes(name: &Bytes) -> Vec<Command> {
    ["STREAM", "GROUPS"].map(|what| vec!["XINFO".into(), what.into(), name.clone()]).into()
}

pub(crate) fn id(reply: &Reply) -> Option<StreamId> {
    StreamId::parse(&reply.text()?, 0)
}

pub(super) struct StreamCopy<'a> {
    pub(super) source: &'a mut Redis,
    pub(super) target: &'a Target,
    /// In Redis.
    pub(super) name: &'a Bytes,
    pub(super) staging: &'a Bytes,
}

impl StreamCopy<'_> {
    /// Returns the size of the entries.
    pub(super) async fn run(mut self) -> Result<u64, Stop> {
        // A stream may be empty, so a group creates it.
        let [create, destroy] = [ElementAction::GroupCreate, ElementAction::GroupDestroy]
            .map(|action| self.op(action, StreamOptions::default().pack()));
        self.target
            .apply(vec![vec![CacheOp { if_exists: None, expiry: Some(STAGING_TTL), ..create }, destroy]])
            .await?;
        let info = self.call(&["XINFO", "STREAM"], &[]).await?;
        let head = StreamOptions {
            id: Some(self.required(field(&info, "last-generated-id", id))?),
            end: field(&info, "max-deleted-entry-id", id),
            count: field(&info, "entries-added", Reply::number),
            ..StreamOptions::default()
        };
        let bytes = self.entries(head.id.unwrap_or_default()).await?;
        self.apply(vec![self.op(ElementAction::StreamSetId, head.pack())]).await?;
        for group in self.call(&["XINFO", "GROUPS"], &[]).await? {
            self.group(group.list()).await?;
        }
        Ok(bytes)
    }

    async fn call(&mut self, verbs: &[&'static str], arguments: &[Bytes]) -> Result<Vec<Reply>, Stop> {
        let command =
            verbs.iter().map(|verb| Bytes::from(*verb)).chain([self.name.clone()]).chain(arguments.iter().cloned());
        match self.source.call(command.collect()).await? {
            Reply::Array(items) => Ok(items),
            reply => Err(Stop::Refused(reply)),
        }
    }

    fn required<T>(&self, part: Option<T>) -> Result<T, Fault> {
        part.ok_or_else(|| self.source.unexpected(&Reply::Null))
    }

    fn op(&self, action: ElementAction, arguments: Bytes) -> CacheOp {
        CacheOp {
            if_exists: Some(true),
            ..ElementOp::new(action, ValueType::Stream).on(self.staging.clone(), arguments)
        }
    }

    async fn apply(&self, ops: Vec<CacheOp>) -> Result<(), Stop> {
        let groups = ops.into_iter().chain([touch(self.staging, STAGING_TTL)]).map(|op| vec![op]);
        let is_whole = self.target.apply(groups.collect()).await?.iter().all(|result| result.existed);
        if is_whole { Ok(()) } else { Err(Stop::Skipped(Skip::Evicted)) }
    }

    async fn entries(&mut self, last: StreamId) -> Result<u64, Stop> {
        let (max_bytes, mut next, mut bytes) = (self.target.max_item_bytes(), Some(StreamId::default()), 0);
        while let Some(first) = next.take().filter(|first| *first <= last) {
            let range = [first.to_string().into(), last.to_string().into(), "COUNT".into(), PAGE_ENTRIES.into()];
            let mut ops = Vec::new();
            for entry in self.call(&["XRANGE"], &range).await? {
                let [own, fields] = self.required(entry.list().first_chunk())?;
                let (own, fields) =
                    (self.required(id(own))?, fields.list().iter().map(Reply::text).collect::<Option<Vec<_>>>());
                let options = StreamOptions { id: Some(own), ..StreamOptions::default() };
                let add = fields.map(|fields| self.op(ElementAction::StreamAdd, options.pack_with(&fields)));
                let add =
                    add.filter(|add| add.item_bytes() <= max_bytes).ok_or(Stop::Skipped(Skip::TooLarge(max_bytes)))?;
                (next, bytes) = (own.successor(), bytes + add.value.len() as u64);
                ops.push(add);
            }
            self.apply(ops).await?;
        }
        Ok(bytes)
    }

    fn member_name(info: &[Reply]) -> Result<Bytes, Stop> {
        let name = field(info, "name", Reply::text).filter(|name| name.len() <= MAX_NAME_BYTES);
        name.ok_or(Stop::Skipped(Skip::NameTooLong(MAX_NAME_BYTES)))
    }

    async fn group(&mut self, info: &[Reply]) -> Result<(), Stop> {
        let name = Self::member_name(info)?;
        let member = |consumer| StreamOptions { group: name.clone(), consumer, ..StreamOptions::default() };
        let position = StreamOptions {
            id: Some(self.required(field(info, "last-delivered-id", id))?),
            count: field(info, "entries-read", Reply::number),
            ..member(None)
        };
        let mut ops = vec![self.op(ElementAction::GroupCreate, position.pack())];
        for consumer in self.call(&["XINFO", "CONSUMERS"], std::slice::from_ref(&name)).await? {
            ops.push(self.op(ElementAction::ConsumerCreate, member(Some(Self::member_name(consumer.list())?)).pack()));
        }
        self.apply(ops).await?;
        let mut next = Some(StreamId::default());
        while let Some(first) = next {
            for _ in 0..CLAIM_ATTEMPTS {
                let started = Instant::now();
                next = self.pending(&name, first).await?;
                if started.elapsed() <= MAX_CLAIM_DELAY {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Copies a page of pending entries, and returns the start of the next.
    async fn pending(&mut self, group: &Bytes, first: StreamId) -> Result<Option<StreamId>, Stop> {
        let range = [group.clone(), first.to_string().into(), "+".into(), PAGE_ENTRIES.into()];
        let mut ops = Vec::new();
        let mut next = None;
        for pending in self.call(&["XPENDING"], &range).await? {
            let [own, consumer, idle_ms, deliveries] = self.required(pending.list().first_chunk())?;
            let own = self.required(id(own))?;
            let claim = StreamOptions {
                group: group.clone(),
                consumer: consumer.text(),
                idle_ms: idle_ms.number(),
                deliveries: deliveries.number(),
                force: true,
                ids_only: true,
                keeps_deleted: true,
                ..StreamOptions::default()
            };
            ops.push(self.op(ElementAction::GroupClaim, claim.pack_with(&[own.to_bytes()])));
            next = own.successor();
        }
        if !ops.is_empty() {
            self.apply(ops).await?;
        }
        Ok(next)
    }
}
