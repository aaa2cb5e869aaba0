//! Topics that are being given partitions: the old ones tell of their fences, and once all have, the new ones are opened.
//!
//! Nothing of it is kept but what the catalog says. The partitions see there that a growth is not over, and tell of their
//! fences until it is: so it ends whatever message is lost, and whoever leads the catalog by then.

use std::collections::BTreeMap;

use lockgate_catalog::{ClusterView, Command, TopicView};
use lockgate_wire::{Error, ErrorKind, MonoTime, Offset, PartitionId, TopicId, proto};

use super::{Controller, Wanted};
use crate::api::Fence;
use crate::api::Origin;
use crate::core::Core;
use crate::limits::{GROWTH_WAIT_MS, RETRY_FILE_MS};
use crate::output::{About, EventKind, Level};

/// Old partitions that are named one by one.
const NAMED_MAX: usize = 8;

/// See the module.
#[derive(Default)]
pub(super) struct Growths {
    under_way: BTreeMap<TopicId, Growing>,
    /// Who waits for the end of a growth, and how long.
    waiting: Vec<(TopicId, Origin, MonoTime)>,
    /// When the opening that was refused is tried again.
    next_try: Option<MonoTime>,
}

/// A growth that is not over.
struct Growing {
    since: MonoTime,
    /// Those that are up.
    fences: BTreeMap<u32, Offset>,
    /// It takes so long that an old partition seems not to serve, and that was told.
    is_held_up: bool,
}

impl Growing {
    fn is_late_at(&self) -> MonoTime {
        self.since.plus_ms(GROWTH_WAIT_MS)
    }

    /// What holds it up, in words for people.
    fn in_words(&self, view: &ClusterView, id: TopicId) -> Option<String> {
        let topic = view.topic(id)?;
        let missing = (0..topic.growing()?.before).filter(|number| !self.fences.contains_key(number));
        let missing: Vec<String> = missing.map(|number| number.to_string()).collect();
        let named = missing.get(..NAMED_MAX).unwrap_or(&missing).join(", ");
        (!missing.is_empty()).then(|| {
            let name = &topic.name;
            format!(
                "topic {name} is not accepting publishes: its partition expansion is waiting for unavailable \
                 partitions ({}, partition {named}); see `lockgate topic describe {name}`",
                missing.len()
            )
        })
    }
}

impl Growths {
    /// A topic is being given partitions.
    pub(super) fn begin(&mut self, topic: TopicId, now: MonoTime) {
        self.under_way.entry(topic).or_insert(Growing { since: now, fences: BTreeMap::new(), is_held_up: false });
    }

    pub(super) fn wait_for(&mut self, topic: TopicId, origin: Origin, now: MonoTime) {
        self.waiting.push((topic, origin, now.plus_ms(GROWTH_WAIT_MS)));
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        let late = self.under_way.values().filter(|growing| !growing.is_held_up).map(Growing::is_late_at);
        self.waiting.iter().map(|(.., deadline)| *deadline).chain(self.next_try).chain(late).min()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn stepped_down(&mut self, core: &mut Core) {
        let growths = std::mem::take(self);
        growths.waiting.into_iter().for_each(|(_, origin, _)| core.refuse(origin, &not_over()));
    }
}

impl Controller {
    /// An old partition takes nothing behind this fence that was partitioned under an older version.
    pub(crate) fn fenced(&mut self, partition: PartitionId, fence: Fence) {
        let view = self.catalog.view();
        let growth = view.topic(partition.topic).and_then(|topic| topic.growing());
        if growth.is_some_and(|growth| growth.version == fence.version && partition.partition < growth.before)
            && let Some(growing) = self.growths.under_way.get_mut(&partition.topic)
        {
            growing.fences.insert(partition.partition, fence.offset);
        }
    }

    /// Opens what has all its fences. Says whether anything was proposed.
    pub(crate) fn open_partitions(&mut self, core: &mut Core) -> bool {
        if self.growths.under_way.is_empty() || self.growths.next_try.is_some_and(|at| at > core.now.mono) {
            return false;
        }
        self.growths.next_try = None;
        let view = self.catalog.view();
        let mut growths = std::mem::take(&mut self.growths.under_way);
        let mut has_proposed = false;
        growths.retain(|id, Growing { fences, .. }| {
            let Some(growth) = view.topic(*id).and_then(|topic| topic.growing()) else { return false };
            if fences.len() < growth.before as usize {
                return true;
            }
            let (version, time) = (growth.version, core.now.wall);
            let command =
                Command::OpenPartitions { topic: *id, version, fences: fences.values().copied().collect(), time };
            let is_proposed = self.propose(core, &command, Wanted::Opening).is_ok();
            if !is_proposed {
                self.growths.next_try = Some(core.now.mono.plus_ms(RETRY_FILE_MS));
            }
            has_proposed |= is_proposed;
            !is_proposed
        });
        self.growths.under_way = growths;
        has_proposed
    }

    /// Says once of each growth that an old partition holds it up.
    pub(super) fn tell_of_growths(&mut self, core: &mut Core) {
        let now = core.now.mono;
        for (id, growing) in &mut self.growths.under_way {
            if growing.is_held_up || growing.is_late_at() > now {
                continue;
            }
            growing.is_held_up = true;
            if let Some(words) = growing.in_words(&self.catalog.view(), *id) {
                core.tell(Level::Warn, About::event(EventKind::GrowthHeldUp), words);
            }
        }
    }

    /// The growths that an old partition holds up, in words for people.
    pub(crate) fn growths_held_up(&self) -> Vec<String> {
        let held_up = self.growths.under_way.iter().filter(|(_, growing)| growing.is_held_up);
        let view = self.catalog.view();
        held_up.filter_map(|(id, growing)| growing.in_words(&view, *id)).collect()
    }

    /// Answers who waits for growths that are over, or that take too long.
    pub(super) fn answer_growths(&mut self, core: &mut Core, stopping: bool) {
        if self.growths.waiting.is_empty() {
            return;
        }
        let (view, now) = (self.catalog.view(), core.now.mono);
        for (id, origin, deadline) in std::mem::take(&mut self.growths.waiting) {
            match view.topic(id).map(|topic| &**topic) {
                None => {
                    let message = format!("topic {id} was deleted before its partition expansion completed");
                    core.refuse(origin, &Error::new(ErrorKind::TopicNotFound, message));
                }
                Some(topic @ TopicView { partitioning_version, .. }) if topic.growing().is_none() => {
                    let body = proto::AddPartitionsOk { partitioning_version: *partitioning_version };
                    self.wait(core, origin, Ok(body.into()), false);
                }
                Some(_) if stopping || deadline <= now => core.refuse(origin, &not_over()),
                Some(_) => self.growths.waiting.push((id, origin, deadline)),
            }
        }
    }
}

fn not_over() -> Error {
    let message = "the new partitions were created and will accept publishes once every existing partition has \
         written its fence; `topic describe` shows which one is unavailable";
    Error::new(ErrorKind::OutcomeUnknown, message)
}
