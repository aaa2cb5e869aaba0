//! Events of a replicated group that wait for its next round.

use lockgate_wire::Term;

use super::RaftNode;
use super::snapshot::Restored;
use crate::{Damage, Event};

/// At most one event of each kind is pending.
#[derive(Default)]
pub(super) struct PendingEvents {
    /// A leadership transfer waits for the engine.
    pub(super) transfer_deferred: bool,
    /// A leadership transfer was aborted.
    pub(super) transfer_aborted: bool,
    /// This replica stepped down from this term.
    pub(super) led: Option<Term>,
    /// This replica lost data.
    pub(super) damage: Option<Damage>,
    /// A snapshot is durable.
    pub(super) restored: Option<Box<Restored>>,
}

impl PendingEvents {
    /// Emits the pending events, and `persisted` after the end of an earlier leadership.
    pub(super) fn emit(&mut self, node: &RaftNode, persisted: Option<Event>, events: &mut Vec<Event>) {
        let group = node.group;
        events.extend(self.led.take().map(|term| Event::SteppedDown { group, term }));
        events.extend(persisted);
        let restored = self.restored.take_if(|restored| restored.base.index <= node.delivered);
        events.extend(restored.map(|restored| Event::Restored { group, base: restored.base, data: restored.data }));
        events.extend(std::mem::take(&mut self.transfer_deferred).then_some(Event::TransferDeferred { group }));
        events.extend(std::mem::take(&mut self.transfer_aborted).then_some(Event::TransferAborted { group }));
        events.extend(self.damage.take().map(|damage| Event::Damaged { group, damage }));
    }
}
