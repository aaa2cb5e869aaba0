//! Writes a stream, with its ids, groups, consumers and pending entries, to a temporary key in Redis.
//!
//! An entry can be pending although it was deleted, but `XCLAIM` ignores such an id. It therefore gets a placeholder
//! until it is claimed. Entries must be added in order, so they and all groups' pending entries are read side by side.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_client::ClientError;
use lockgate_wire::display;
use lockgate_wire::elements::Unpack;
use lockgate_wire::proto::{
    CacheKey, CacheStatus, ElementAction, ElementOp, PendingEntry, StreamGroup, StreamId, StreamOptions, StreamResult,
    StreamSummary, ValueType,
};

use super::outbox::Outbox;
use crate::fault::Fault;
use crate::redis::client::{command, word};
use crate::redis::import::target::Target;

const PAGE_ENTRIES: usize = 500;
/// The pending entries of all groups that are read together.
const PAGE_PENDING: usize = 5000;

pub(super) struct StreamWriter<'a, 'b> {
    pub(super) outbox: &'a mut Outbox<'b>,
    pub(super) cache: &'a Target,
    pub(super) key: &'a CacheKey,
    pub(super) staging: &'a Bytes,
}

/// Everything in a range of ids.
#[derive(Default)]
struct Page {
    /// Their packed fields. `None`: the entry is only pending.
    entries: BTreeMap<StreamId, Option<Bytes>>,
    /// With their groups.
    pending: Vec<(Bytes, PendingEntry)>,
}

fn of_group(group: &StreamGroup) -> StreamOptions {
    StreamOptions { group: group.name.clone(), ..StreamOptions::default() }
}

impl StreamWriter<'_, '_> {
    /// If the stream changes meanwhile, the temporary key is incomplete.
    pub(super) async fn run(mut self, has_counters: bool) -> Result<(), Fault> {
        let info = self.read(ElementAction::StreamInfo, StreamOptions::default(), 1).await?;
        let Some(head) = info.summary else { return Ok(()) };
        let groups = self.read(ElementAction::GroupList, StreamOptions::default(), 1).await?.groups;
        self.create(&groups).await?;
        let mut next = Some(StreamId::default());
        while let Some(first) = next {
            let page = self.read_page(first, &groups).await?;
            next = page.entries.last_key_value().and_then(|(last, _)| last.successor());
            self.write_page(page, &head).await?;
        }
        self.push("XTRIM", ["MAXLEN".into(), word(head.length)]).await?;
        let [last_id, max_deleted_id] = [head.last_id, head.max_deleted_id].map(|id| word(id.unwrap_or_default()));
        if !has_counters {
            return self.push("XSETID", [last_id]).await;
        }
        self.push("XSETID", [last_id, "ENTRIESADDED".into(), word(head.added), "MAXDELETEDID".into(), max_deleted_id])
            .await?;
        for StreamGroup { name, last_id, entries_read, .. } in groups {
            let entries_read = word(entries_read.unwrap_or(-1));
            self.push("XGROUP SETID", [name, word(last_id.unwrap_or_default()), "ENTRIESREAD".into(), entries_read])
                .await?;
        }
        Ok(())
    }

    /// The result is empty once the stream has changed.
    async fn read(&self, action: ElementAction, options: StreamOptions, limit: usize) -> Result<StreamResult, Fault> {
        let op = ElementOp { limit: Some(limit as u64), ..ElementOp::new(action, ValueType::Stream) };
        let result = self.cache.apply(vec![vec![op.on(self.key.key.clone(), options.pack())]]).await?.swap_remove(0);
        if result.version != self.key.version {
            return Ok(StreamResult::default());
        }
        if result.status() != CacheStatus::Ok {
            let problem = format!("stream {} has parts that are too large to read", display::quoted(&self.key.key));
            return Err(Fault::lasting(problem, "delete its largest entries, or leave it out with --match"));
        }
        StreamResult::of(&result).ok_or_else(|| ClientError::Protocol("a stream's result is malformed".into()).into())
    }

    async fn push(&mut self, verb: &'static str, arguments: impl IntoIterator<Item = Bytes>) -> Result<(), Fault> {
        self.outbox.push(verb, self.staging, arguments).await
    }

    async fn create(&mut self, groups: &[StreamGroup]) -> Result<(), Fault> {
        // A stream may be empty, so a group creates it.
        self.push("XGROUP CREATE", command("export 0 MKSTREAM")).await?;
        self.outbox.renew(self.staging);
        self.push("XGROUP DESTROY", command("export")).await?;
        for group in groups {
            self.push("XGROUP CREATE", [group.name.clone(), word(group.last_id.unwrap_or_default())]).await?;
            let info = self.read(ElementAction::GroupInfo, of_group(group), 1).await?;
            for consumer in info.groups.into_iter().flat_map(|group| group.consumers) {
                self.push("XGROUP CREATECONSUMER", [group.name.clone(), consumer.name]).await?;
            }
        }
        Ok(())
    }

    /// The page ends where the first of its listings may be incomplete.
    async fn read_page(&self, first: StreamId, groups: &[StreamGroup]) -> Result<Page, Fault> {
        let range = StreamOptions { id: Some(first), may_truncate: true, ..StreamOptions::default() };
        let entries = self.read(ElementAction::StreamRange, range, PAGE_ENTRIES).await?.entries;
        let mut end = entries.last().and_then(|entry| entry.id);
        let mut page = Page::default();
        for group in groups.iter().filter(|group| group.pending_count > 0) {
            let limit = PAGE_PENDING.div_ceil(groups.len()).min(PAGE_ENTRIES);
            let range = StreamOptions { id: Some(first), end, ..of_group(group) };
            let pending = self.read(ElementAction::GroupPending, range, limit).await?.pending;
            end = pending.get(limit - 1).map_or(end, |last| last.id);
            page.pending.extend(pending.into_iter().map(|one| (group.name.clone(), one)));
        }
        let is_inside = |id: Option<StreamId>| end.is_none() || id <= end;
        page.pending.retain(|(_, one)| is_inside(one.id));
        page.entries.extend(page.pending.iter().map(|(_, one)| (one.id.unwrap_or_default(), None)));
        let entries = entries.into_iter().filter(|entry| is_inside(entry.id));
        page.entries.extend(entries.map(|entry| (entry.id.unwrap_or_default(), Some(entry.fields))));
        Ok(page)
    }

    async fn write_page(&mut self, page: Page, head: &StreamSummary) -> Result<(), Fault> {
        for (id, packed) in &page.entries {
            let fields = match packed {
                Some(packed) => Unpack(packed).map(|part| packed.slice_ref(part)).collect(),
                None => command("deleted 1"),
            };
            self.push("XADD", ["NOMKSTREAM".into(), word(id)].into_iter().chain(fields)).await?;
        }
        for (group, PendingEntry { id, consumer, delivered, deliveries }) in page.pending {
            let idle_ms = delivered.map_or(0, |time| time.age_ms);
            let claim = [group, consumer, word(0), word(id.unwrap_or_default())];
            let state = ["IDLE".into(), word(idle_ms), "RETRYCOUNT".into(), word(deliveries)];
            self.push("XCLAIM", claim.into_iter().chain(state).chain(command("FORCE JUSTID"))).await?;
        }
        // Placeholders before the first entry are trimmed at the end, since XSETID cannot reset a deleted id to none.
        for (id, packed) in page.entries {
            if packed.is_none() && head.first_id.is_some_and(|first| first < id) {
                self.push("XDEL", [word(id)]).await?;
            }
        }
        self.outbox.renew(self.staging);
        // Idle times must not wait in the outbox.
        self.outbox.flush().await
    }
}
