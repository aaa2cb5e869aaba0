//! The replicated progress of a partition's work groups: which messages are settled, have failed or are leased.
//!
//! A backlog costs no memory: everything from `next` on is unsettled. Delays are not stored either, since they are in
//! the records. The leader makes every decision, so applying needs neither settings nor a clock.

mod delayed_runs;
mod invariants;

use std::collections::BTreeMap;
use std::iter::{from_fn, once};
use std::ops::Range;
use std::sync::{Arc, LazyLock};

use lockgate_catalog::view::TopicView;
use lockgate_engine_service::{Applying, Command, Items, Machine, PagedMap, encode_command, in_parts};
use prost::{Enumeration, Message};
use roaring::RoaringTreemap;

use self::delayed_runs::DelayedRuns;
use super::policy_ttls::PolicyTtls;

/// Why a message is dead.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Enumeration)]
#[repr(i32)]
pub(crate) enum Death {
    Rejected = 1,
    MaxAttempts = 2,
    Expired = 3,
    /// Its batch cannot be decoded.
    Malformed = 4,
    /// It exceeded a limit on ready messages.
    Overflow = 5,
}

/// The failures of one unsettled message.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Failure {
    #[prost(uint32, tag = "1")]
    pub count: u32,
    /// The partition time before which it is not retried.
    #[prost(int64, tag = "2")]
    pub retry_at: i64,
    /// A `Death`: it only waits to be published as a dead letter. As an enumeration, it would not default to 0.
    #[prost(int32, tag = "3")]
    pub death: i32,
    /// A worker was lost while it held the message, so the next one announces its start.
    #[prost(bool, tag = "4")]
    pub was_lost: bool,
    /// It was the last attempt by a stale view. The message dies unless the current view allows more.
    #[prost(bool, tag = "5")]
    pub may_be_last: bool,
}

/// The most error texts that wait for their dead letters. Further dead letters have none.
const MAX_ERRORS: usize = 20_000;

/// A restored group's fencing numbers have to exceed those that its source has used since the backup.
pub(super) const RESTORED_FENCING_STEP: u64 = 1 << 36;

/// A lease that the next leader honours.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct LoggedLease {
    /// In a log entry, 0 ends the message's lease.
    #[prost(fixed64, tag = "1")]
    pub(crate) member: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) tag: u64,
    /// On the ledger's lease clock.
    #[prost(uint64, tag = "3")]
    pub(crate) deadline_ms: u64,
    #[prost(uint32, tag = "4")]
    pub(crate) bytes: u32,
    /// It came from a Lease request, so its member need not subscribe again.
    #[prost(bool, tag = "5")]
    pub(crate) is_pulled: bool,
    /// Of its member's subscription, so that the next leader also rejects an earlier one.
    #[prost(uint64, tag = "6")]
    pub(crate) sequence: u64,
    /// The broker of an AMQP consumer's connection, or 0. Needs "level 1".
    #[prost(uint32, tag = "7")]
    pub(crate) host: u32,
}

/// What the next leader has to know about a group's consumers.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Presence {
    #[prost(bool, tag = "1")]
    pub(crate) has_consumers: bool,
    /// The member that has the group to itself, or 0.
    #[prost(fixed64, tag = "2")]
    pub(crate) sole: u64,
    /// The queue has had a consumer while `auto_delete` was set.
    #[prost(bool, tag = "3")]
    pub(crate) is_armed: bool,
}

impl Failure {
    pub(crate) fn is_dead(&self) -> bool {
        self.death != 0
    }

    pub(crate) fn death(&self) -> Death {
        Death::try_from(self.death).unwrap_or_default()
    }
}

/// A log entry that changes one work group.
#[derive(Clone, PartialEq, Message)]
pub struct WorkChange {
    /// The group's id in the catalog.
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(int64, tag = "2")]
    pub time_ms: i64,
    #[prost(btree_map = "uint64, message", tag = "3")]
    pub failed: BTreeMap<u64, Failure>,
    #[prost(uint64, repeated, tag = "4")]
    pub acked: Vec<u64>,
    #[prost(uint64, repeated, tag = "5")]
    pub dead_lettered: Vec<u64>,
    #[prost(uint64, repeated, tag = "6")]
    pub dropped: Vec<u64>,
    /// Messages that are addressed to another group.
    #[prost(uint64, repeated, tag = "7")]
    pub skipped: Vec<u64>,
    /// The group starts here: earlier messages were never its own.
    #[prost(uint64, tag = "8")]
    pub start_at: u64,
    #[prost(uint64, tag = "9")]
    pub drop_below: u64,
    #[prost(uint64, optional, tag = "10")]
    pub horizon: Option<u64>,
    #[prost(bool, tag = "11")]
    pub delete: bool,
    /// From here on, the fields need the feature [`DURABLE_LEASES`](lockgate_catalog::features::DURABLE_LEASES).
    #[prost(btree_map = "uint64, message", tag = "12")]
    pub leases: BTreeMap<u64, LoggedLease>,
    #[prost(uint64, tag = "13")]
    pub lease_clock_ms: u64,
    #[prost(uint64, tag = "14")]
    pub fencing: u64,
    /// The error texts of messages that die.
    #[prost(btree_map = "uint64, string", tag = "15")]
    pub errors: BTreeMap<u64, String>,
    /// The ends of offset ranges without a message, by their starts.
    #[prost(btree_map = "uint64, uint64", tag = "16")]
    pub removed: BTreeMap<u64, u64>,
    /// The new ends of members' reservations; 0 removes one. Needs the feature "lease reservations".
    #[prost(btree_map = "fixed64, uint64", tag = "17")]
    pub reservations: BTreeMap<u64, u64>,
    /// The horizons of priorities above 0. From here on, the fields need the feature "queue policies".
    #[prost(btree_map = "uint32, uint64", tag = "18")]
    pub priority_horizons: BTreeMap<u32, u64>,
    /// The ends of purged offset ranges, by their starts.
    #[prost(btree_map = "uint64, uint64", tag = "19")]
    pub dropped_ranges: BTreeMap<u64, u64>,
    #[prost(message, optional, tag = "20")]
    pub presence: Option<Presence>,
    /// The new `Progress::sealed_version`. Needs the feature "staged restores".
    #[prost(uint64, tag = "21")]
    pub sealed_version: u64,
    /// Every message from `start_at` on is unsettled again, without failures. Needs the feature "share groups".
    #[prost(bool, tag = "22")]
    pub restarts: bool,
    /// Whether these members are consumers. Needs the feature "consumer rosters".
    #[prost(btree_map = "fixed64, bool", tag = "23")]
    pub consumers: BTreeMap<u64, bool>,
    /// The ends of new `DelayedRuns`, by their starts. Needs "level 1".
    #[prost(btree_map = "uint64, uint64", tag = "24")]
    pub delayed_runs: BTreeMap<u64, u64>,
    /// It concerns all groups, and is the entry's only content. Needs the feature "policy changes".
    #[prost(message, optional, tag = "30")]
    pub policy_ttls: Option<PolicyTtls>,
}

impl WorkChange {
    /// The single offsets that it settles.
    pub(crate) fn settled(&self) -> impl Iterator<Item = u64> {
        [&self.acked, &self.dead_lettered, &self.dropped, &self.skipped].into_iter().flatten().copied()
    }
}

/// The numbers of a [`Ledger`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Progress {
    /// No message from here on is settled.
    #[prost(uint64, tag = "1")]
    pub(crate) next: u64,
    /// No message from here on has been delivered, which lets a new leader set `redelivered`.
    #[prost(uint64, tag = "2")]
    pub(crate) horizon: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) acked: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) dead_lettered: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) dropped: u64,
    /// The lease clock. It stops while the group has no leader, and is independent of wall clocks.
    #[prost(uint64, tag = "6")]
    pub(crate) lease_clock_ms: u64,
    /// No fencing number from here on has been used.
    #[prost(uint64, tag = "7")]
    pub(crate) fencing: u64,
    /// The partition takes no messages until its topic has a higher version.
    #[prost(uint64, tag = "8")]
    pub(crate) sealed_version: u64,
}

/// One work group in one partition.
#[derive(Clone, Default)]
pub struct Ledger {
    pub progress: Progress,
    /// The unsettled offsets below `progress.next`.
    pub open: RoaringTreemap,
    /// Its length. Counting would visit every run, and a backlog has one per transaction.
    open_len: u64,
    pub failures: PagedMap<u64, Failure>,
    pub(crate) leases: PagedMap<u64, LoggedLease>,
    pub(crate) errors: PagedMap<u64, Arc<str>>,
    /// By member, the offset below which it may hold leases that are not in `leases`.
    pub(crate) reservations: PagedMap<u64, u64>,
    /// Like `progress.horizon`, for the priorities above 0.
    priority_horizons: BTreeMap<u32, u64>,
    pub(crate) presence: Presence,
    /// The member ids of all consumers, or of none.
    pub(crate) consumers: PagedMap<u64, ()>,
    pub(crate) delayed_runs: DelayedRuns,
}

impl Ledger {
    pub(crate) fn horizon(&self, priority: u32) -> u64 {
        if priority == 0 { self.progress.horizon } else { self.priority_horizons.get(&priority).copied().unwrap_or(0) }
    }

    pub(crate) fn is_unsettled(&self, offset: u64) -> bool {
        offset >= self.progress.next || self.open.contains(offset)
    }

    /// The lowest unsettled offset at or above `from`.
    pub fn next_unsettled(&self, from: u64) -> u64 {
        if self.is_unsettled(from) {
            return from;
        }
        let mut open = self.open.iter();
        open.advance_to(from);
        open.next().unwrap_or(self.progress.next)
    }

    /// The number of unsettled messages from `from` to the log's end.
    pub fn unsettled(&self, from: u64, end: u64) -> u64 {
        self.open_len - self.open.range_cardinality(..from) + end.saturating_sub(self.progress.next.max(from))
    }

    /// The number of unsettled offsets in a range.
    pub(crate) fn unsettled_in(&self, offsets: &Range<u64>) -> u64 {
        self.open.range_cardinality(offsets.clone()) + offsets.end.saturating_sub(self.progress.next.max(offsets.start))
    }

    /// Runs that are settled stay until the next one is added.
    fn add_delayed_runs(&mut self, added: &BTreeMap<u64, u64>) {
        let mut runs = std::mem::take(&mut self.delayed_runs);
        added.iter().for_each(|(start, end)| runs.insert(*start..*end));
        runs.ends.retain(|start, end| self.next_unsettled(*start) < *end);
        self.delayed_runs = runs;
    }

    /// The offset below which messages have to go so that `keep` unsettled ones remain.
    pub(crate) fn start_of_last(&self, keep: u64, end: u64) -> u64 {
        match keep.checked_sub(end.saturating_sub(self.progress.next)) {
            None | Some(0) => end - keep,
            Some(of_open) => self.open_len.checked_sub(of_open).and_then(|at| self.open.select(at)).unwrap_or(0),
        }
    }

    pub(crate) fn failure(&self, offset: u64) -> Failure {
        self.failures.get(&offset).copied().unwrap_or_default()
    }

    /// Returns how many of these were unsettled.
    fn settle(&mut self, offsets: &[u64]) -> u64 {
        let mut settled = 0;
        for &offset in offsets {
            if offset < self.progress.next {
                let removed = u64::from(self.open.remove(offset));
                (self.open_len, settled) = (self.open_len - removed, settled + removed);
            } else {
                if offset > self.progress.next {
                    self.open_len += self.open.insert_range(self.progress.next..offset);
                }
                (self.progress.next, settled) = (offset.saturating_add(1), settled + 1);
            }
            self.failures.remove(&offset);
            self.leases.remove(&offset);
            self.errors.remove(&offset);
        }
        settled
    }

    fn settle_range(&mut self, range: Range<u64>) -> u64 {
        if range.is_empty() {
            return 0;
        }
        if range.start > self.progress.next {
            self.open_len +=
                self.open.insert_range(std::mem::replace(&mut self.progress.next, range.start)..range.start);
        }
        let removed = self.open.remove_range(range.clone());
        self.open_len -= removed;
        let settled = removed + range.end.saturating_sub(self.progress.next);
        self.progress.next = self.progress.next.max(range.end);
        self.failures.remove_range(&range);
        self.leases.remove_range(&range);
        self.errors.remove_range(&range);
        settled
    }
}

/// The ledgers of a partition, by group id.
#[derive(Default)]
pub struct Ledgers {
    pub(super) by_id: BTreeMap<u64, Ledger>,
    pub policy_ttls: Option<PolicyTtls>,
}

impl Ledgers {
    pub fn of(&self, group: u64) -> &Ledger {
        /// Stands for a group that has no entry in the log yet.
        static UNUSED: LazyLock<Ledger> = LazyLock::new(Ledger::default);
        self.by_id.get(&group).unwrap_or_else(|| &UNUSED)
    }

    pub(crate) fn contains(&self, group: u64) -> bool {
        self.by_id.contains_key(&group)
    }

    pub fn is_sealed(&self, topic_version: u64) -> bool {
        self.by_id.values().any(|ledger| ledger.progress.sealed_version >= topic_version.max(1))
    }

    /// Whether any message was dead-lettered or dropped.
    pub fn has_lost_messages(&self) -> bool {
        self.by_id.values().any(|ledger| ledger.progress.dead_lettered + ledger.progress.dropped > 0)
    }

    pub fn ids(&self) -> impl Iterator<Item = u64> {
        self.by_id.keys().copied()
    }

    /// The groups' items in a backup, which has no leases, consumers or delayed runs.
    pub fn export(&self) -> impl Iterator<Item = LedgerItem> + use<> {
        self.by_id.clone().into_iter().flat_map(|(group, ledger)| {
            let progress = Progress {
                fencing: ledger.progress.fencing + RESTORED_FENCING_STEP,
                sealed_version: 0,
                ..ledger.progress
            };
            let (leases, reservations, presence, consumers, delayed_runs) = Default::default();
            ledger_items(group, Ledger { progress, leases, reservations, presence, consumers, delayed_runs, ..ledger })
        })
    }

    /// What belongs to the records, and to no group.
    pub fn shared_item(&self) -> Option<LedgerItem> {
        self.policy_ttls.clone().map(|ttls| LedgerItem { policy_ttls: Some(ttls), ..LedgerItem::default() })
    }
}

impl Command for WorkChange {
    fn entry_data(&self) -> Vec<u8> {
        encode_command(8, self)
    }

    fn frees_space(&self, _: &TopicView) -> bool {
        self.drop_below > 0 || !self.dropped_ranges.is_empty()
    }
}

impl Machine for Ledgers {
    type Change = WorkChange;
    type Effects = ();
    type Item = LedgerItem;

    fn apply(&mut self, change: &WorkChange, _: Applying) {
        if change.policy_ttls.is_some() {
            return self.policy_ttls.clone_from(&change.policy_ttls);
        }
        if change.delete {
            self.by_id.remove(&change.group);
            return;
        }
        let ledger = self.by_id.entry(change.group).or_default();
        if change.restarts {
            *ledger = Ledger {
                progress: Progress { next: 0, ..ledger.progress },
                presence: ledger.presence,
                consumers: std::mem::take(&mut ledger.consumers),
                ..Ledger::default()
            };
        }
        ledger.settle_range(0..change.start_at);
        for (offset, failure) in &change.failed {
            if ledger.is_unsettled(*offset) {
                ledger.leases.remove(offset);
                ledger.failures.insert(*offset, *failure);
            }
        }
        for (offset, lease) in &change.leases {
            if lease.member != 0 && ledger.is_unsettled(*offset) {
                ledger.leases.insert(*offset, *lease);
            } else {
                ledger.leases.remove(offset);
            }
        }
        for (offset, text) in &change.errors {
            if ledger.is_unsettled(*offset) && ledger.errors.len() < MAX_ERRORS {
                ledger.errors.insert(*offset, text.as_str().into());
            }
        }
        for (member, end) in &change.reservations {
            if *end == 0 {
                ledger.reservations.remove(member);
            } else {
                ledger.reservations.insert(*member, *end);
            }
        }
        for (member, is_present) in &change.consumers {
            if *is_present {
                ledger.consumers.insert(*member, ());
            } else {
                ledger.consumers.remove(member);
            }
        }
        change.removed.iter().for_each(|(start, end)| _ = ledger.settle_range(*start..*end));
        ledger.progress.lease_clock_ms = ledger.progress.lease_clock_ms.max(change.lease_clock_ms);
        ledger.progress.fencing = ledger.progress.fencing.max(change.fencing);
        ledger.progress.sealed_version = ledger.progress.sealed_version.max(change.sealed_version);
        ledger.progress.acked += ledger.settle(&change.acked);
        ledger.progress.dead_lettered += ledger.settle(&change.dead_lettered);
        ledger.settle(&change.skipped);
        ledger.progress.dropped += ledger.settle(&change.dropped) + ledger.settle_range(0..change.drop_below);
        for (start, end) in &change.dropped_ranges {
            ledger.progress.dropped += ledger.settle_range(*start..*end);
        }
        if !change.delayed_runs.is_empty() {
            ledger.add_delayed_runs(&change.delayed_runs);
        }
        ledger.progress.horizon = change.horizon.unwrap_or(ledger.progress.horizon);
        ledger.priority_horizons.extend(&change.priority_horizons);
        ledger.presence = change.presence.unwrap_or(ledger.presence);
    }

    fn snapshot(&self) -> Items<LedgerItem> {
        let groups = self.by_id.clone().into_iter().flat_map(|(group, ledger)| ledger_items(group, ledger));
        Box::new(groups.chain(self.shared_item()))
    }

    fn restore(&mut self, item: LedgerItem) -> Option<()> {
        if item.policy_ttls.is_some() {
            self.policy_ttls = item.policy_ttls;
            return Some(());
        }
        restore_ledger(self.by_id.entry(item.group).or_default(), item)
    }
}

/// A part of a ledger.
#[derive(Clone, PartialEq, Message)]
pub struct LedgerItem {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(message, optional, tag = "2")]
    progress: Option<Progress>,
    /// Ranges of unsettled offsets, each as its distance from the end of the previous one, then its length.
    #[prost(uint64, repeated, tag = "3")]
    open: Vec<u64>,
    #[prost(btree_map = "uint64, message", tag = "4")]
    failures: BTreeMap<u64, Failure>,
    #[prost(btree_map = "uint64, message", tag = "5")]
    leases: BTreeMap<u64, LoggedLease>,
    #[prost(btree_map = "uint64, string", tag = "6")]
    errors: BTreeMap<u64, String>,
    #[prost(btree_map = "fixed64, uint64", tag = "7")]
    reservations: BTreeMap<u64, u64>,
    #[prost(btree_map = "uint32, uint64", tag = "8")]
    priority_horizons: BTreeMap<u32, u64>,
    #[prost(message, optional, tag = "9")]
    presence: Option<Presence>,
    #[prost(fixed64, repeated, tag = "10")]
    consumers: Vec<u64>,
    #[prost(btree_map = "uint64, uint64", tag = "11")]
    delayed_runs: BTreeMap<u64, u64>,
    /// An item with it belongs to no group.
    #[prost(message, optional, tag = "15")]
    policy_ttls: Option<PolicyTtls>,
}

fn ledger_items(group: u64, ledger: Ledger) -> impl Iterator<Item = LedgerItem> {
    let item = move || LedgerItem { group, ..LedgerItem::default() };
    let bitmaps: Vec<_> = ledger.open.bitmaps().map(|(high, low)| (u64::from(high) << 32, low.clone())).collect();
    let ranges = bitmaps.into_iter().flat_map(|(high, low)| {
        let mut low = low.into_iter();
        from_fn(move || {
            low.next_range().map(|range| (high + u64::from(*range.start()), high + u64::from(*range.end()) + 1))
        })
    });
    let open = in_parts(ranges).map(move |ranges| {
        let mut previous = 0;
        let open =
            ranges.into_iter().flat_map(|(start, end)| [start - std::mem::replace(&mut previous, end), end - start]);
        LedgerItem { open: open.collect(), ..item() }
    });
    let failures = in_parts(ledger.failures.frozen());
    let failures = failures.map(move |failures| LedgerItem { failures: failures.into_iter().collect(), ..item() });
    let leases = in_parts(ledger.leases.frozen())
        .map(move |leases| LedgerItem { leases: leases.into_iter().collect(), ..item() });
    let errors = ledger
        .errors
        .frozen()
        .map(move |(offset, text)| LedgerItem { errors: [(offset, text.to_string())].into(), ..item() });
    let reservations = in_parts(ledger.reservations.frozen())
        .map(move |part| LedgerItem { reservations: part.into_iter().collect(), ..item() });
    let consumers = in_parts(ledger.consumers.frozen().map(|(member, ())| member))
        .map(move |consumers| LedgerItem { consumers, ..item() });
    let delayed_runs = in_parts(ledger.delayed_runs.ends.into_iter())
        .map(move |part| LedgerItem { delayed_runs: part.into_iter().collect(), ..item() });
    let presence = Some(ledger.presence).filter(|presence| *presence != Presence::default());
    once(LedgerItem {
        progress: Some(ledger.progress),
        priority_horizons: ledger.priority_horizons,
        presence,
        ..item()
    })
    .chain(open)
    .chain(failures)
    .chain(leases)
    .chain(errors)
    .chain(reservations)
    .chain(consumers)
    .chain(delayed_runs)
}

fn restore_ledger(ledger: &mut Ledger, item: LedgerItem) -> Option<()> {
    ledger.progress = item.progress.unwrap_or(ledger.progress);
    ledger.presence = item.presence.unwrap_or(ledger.presence);
    ledger.priority_horizons.extend(item.priority_horizons);
    let mut end = 0_u64;
    for [distance, length] in item.open.as_chunks().0 {
        let start = end.checked_add(*distance)?;
        end = start.checked_add(*length).filter(|end| *end <= ledger.progress.next)?;
        ledger.open_len += ledger.open.insert_range(start..end);
    }
    item.failures.into_iter().for_each(|(offset, failure)| ledger.failures.insert(offset, failure));
    item.leases.into_iter().for_each(|(offset, lease)| ledger.leases.insert(offset, lease));
    item.reservations.into_iter().for_each(|(member, end)| ledger.reservations.insert(member, end));
    item.consumers.into_iter().for_each(|member| ledger.consumers.insert(member, ()));
    item.delayed_runs.into_iter().for_each(|(start, end)| ledger.delayed_runs.insert(start..end.max(start)));
    item.errors.into_iter().for_each(|(offset, text)| ledger.errors.insert(offset, text.into()));
    Some(())
}

#[cfg(test)]
mod tests;
