//! Changes that take effect, and are told, once they are on the device.
//!
//! With `fsync = interval` what was applied may still be lost with the machine's power. Where the log begins, and where a
//! partitioning version does, is not taken back: whoever was told of it keeps to it.

use std::collections::VecDeque;

use lockgate_storage::journal::Sequence;
use lockgate_wire::proto::PurgeOk;
use lockgate_wire::{Error, ErrorKind, Offset};

use super::{Partition, Phase};
use crate::api::Fence;
use crate::api::Origin;
use crate::core::Core;

/// Applied changes, in order, with what of the buffered journal has to be on the device before.
#[derive(Default)]
pub(super) struct Late(VecDeque<(Sequence, Effect)>);

enum Effect {
    Purge { before: Offset, origin: Option<Origin> },
    Fence(Fence),
}

impl Late {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Who waits for it is told that this replica does not lead any more. The effects stay, unless the journal failed: then only
    /// the next start knows what of them lasts.
    pub(super) fn lose(&mut self, core: &mut Core, unknown: &Error) {
        for (_, effect) in &mut self.0 {
            if let Effect::Purge { origin, .. } = effect
                && let Some(origin) = origin.take()
            {
                core.refuse(origin, unknown);
            }
        }
        if core.host.is_poisoned() {
            self.0.clear();
        }
    }
}

impl Partition {
    /// A purge was applied.
    pub(super) fn purged(&mut self, core: &mut Core, before: Offset, origin: Option<Origin>) {
        self.once_durable(core, Effect::Purge { before, origin });
    }

    /// A fence was applied.
    pub(super) fn fenced(&mut self, core: &mut Core) {
        self.once_durable(core, Effect::Fence(self.state.stream.fence));
    }

    fn once_durable(&mut self, core: &mut Core, effect: Effect) {
        let after = match self.replica.phase {
            // A start has read it from the device, and earlier processes may have told of it.
            Phase::Opening => Sequence(0),
            _ => self.durable_after(core),
        };
        self.late.0.push_back((after, effect));
        self.take_effect(core);
    }

    /// Whether something waits for a sync of the buffered journal, which need not wait out its interval.
    pub(crate) fn waits_for_sync(&self) -> bool {
        !self.late.is_empty()
    }

    /// Lets what has become durable take effect.
    pub(super) fn take_effect(&mut self, core: &mut Core) {
        let synced = core.journals.buffered.synced_sequence();
        while let Some((_, effect)) = self.late.0.pop_front_if(|(after, _)| *after <= synced) {
            match effect {
                Effect::Fence(fence) => self.fencing.put_up(fence),
                Effect::Purge { before, origin } => {
                    let purged = self.log.purge(before);
                    if let Some(origin) = origin {
                        core.metrics.purged_records += purged;
                        core.answer(origin, PurgeOk { earliest_offset: self.log.start().0 });
                    }
                }
            }
        }
    }

    /// Why no purge can go up to there, if so.
    pub(super) fn purge_refusal(&self, before: Offset) -> Option<Error> {
        let end = self.log.end();
        (before > end).then(|| {
            let message = format!(
                "partition {} ends at {end}: cannot purge before offset {before}, which is beyond the end",
                self.id
            );
            let mut error = Error::new(ErrorKind::OffsetOutOfRange, message);
            error.details.earliest_offset = Some(self.log.start().0);
            error.details.high_watermark = Some(end.0);
            error
        })
    }
}
