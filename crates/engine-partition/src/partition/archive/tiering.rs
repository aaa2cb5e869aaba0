//! The leader's part in tiering: it logs that replicas may evict, and purges what exceeds the topic's retention.
//!
//! Replicas have different segments, so none can apply the retention of the whole log by itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_backup::format::{Extent, Lookup, Page, Query};
use lockgate_backup::store::Failure;
use lockgate_engine_base::config::limits::RETENTION_EVERY_MS;
use lockgate_engine_log::log::Remote;
use lockgate_engine_stream::archive::{Action, Trim};
use lockgate_engine_stream::{Change, Leader};
use lockgate_storage::segment::Retention;
use lockgate_wire::{MonoTime, Offset, WallMs};

use super::transfer::{Io, Transfer};
use super::uploader::own_manifest;

/// The timer of a tiered log's retention, and the manifest pages that it needs to find the oldest object.
#[derive(Default)]
pub(super) struct Tiering {
    next: MonoTime,
    /// The pages on the way to the log's first object, by suffix.
    pages: BTreeMap<u64, Arc<[Extent]>>,
    download: Option<(Extent, String, Transfer)>,
}

impl Tiering {
    /// `retention` is that of the whole log.
    pub(super) fn run(&mut self, cx: &mut Leader<'_>, io: &mut Io, retention: &Retention) {
        self.poll_download(cx, io);
        if self.next > cx.now() || !io.is_applied(cx) {
            return;
        }
        self.next = cx.now().plus_ms(RETENTION_EVERY_MS / 2);
        match cx.state.archive.remote() {
            Some(remote) => self.retain(cx, io, &remote, retention),
            None if cx.topic.config.is_tiered() && own_manifest(cx).is_some() && cx.env.may_delete() => {
                io.propose(cx, Action::Tier(cx.log.start().0));
            }
            None => {}
        }
    }

    fn poll_download(&mut self, cx: &mut Leader<'_>, io: &mut Io) {
        let Some((page, key, transfer)) = &mut self.download else { return };
        // Retention may have passed a page that cannot be read.
        let is_obsolete = page.end <= cx.log.start().0;
        if transfer.poll(cx, io) {
            let Some(children) = transfer.object().and_then(|object| Page::children(page, &object)) else {
                io.error = Some(Failure::malformed(key).message);
                return drop(self.download.take_if(|_| is_obsolete));
            };
            self.pages.insert(page.suffix, children.into());
            (self.download, self.next) = (None, cx.now());
        } else if is_obsolete {
            self.download = None;
        }
    }

    fn retain(&mut self, cx: &mut Leader<'_>, io: &mut Io, Remote { manifest, .. }: &Remote, retention: &Retention) {
        let start = cx.log.start();
        let time = WallMs(cx.time).min(cx.env.agreed_wall());
        let end_position = manifest.end_position + cx.log.bytes_from(Offset(manifest.end));
        let query = Query {
            appended_after_ms: retention.max_age_ms.map_or(i64::MIN, |ms| time.0.saturating_sub_unsigned(ms)),
            position: retention.max_bytes.map_or(0, |bytes| end_position.saturating_sub(bytes)),
            ..Query::at(start.0)
        };
        let known = std::mem::take(&mut self.pages);
        let mut page = |extent: &Extent| {
            known
                .get(&extent.suffix)
                .cloned()
                .inspect(|children| drop(self.pages.insert(extent.suffix, children.clone())))
        };
        let first = match query.find(&manifest.extents, &mut page) {
            Lookup::Found(extent) => extent,
            Lookup::Absent => Extent { base: manifest.end, ..Extent::default() },
            Lookup::Needs(page) => {
                if self.download.is_none() {
                    self.download = Some((page, manifest.key(&page), Transfer::get("", manifest.key(&page))));
                    io.wake_at(cx.now());
                }
                page
            }
        };
        // Segments expire by themselves while the store is down.
        let local = cx.log.segments.expired_until(time, retention, None).map_or(start, |point| point.offset);
        let before = local.max(Offset(first.base));
        if before > start {
            io.propose_change(cx, Change::Purge(before.0));
        } else if first.level == 0
            && (first.position > manifest.start_position || first.max_append_time > manifest.start_time)
        {
            let Extent { position, max_append_time: time, .. } = first;
            io.propose(cx, Action::Trim(Trim { start: start.0, position, time, generation: manifest.generation }));
        }
    }
}
