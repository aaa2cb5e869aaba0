//! The times by which a channel's deliveries have to be acknowledged.

use std::collections::BTreeSet;

use lockgate_wire::MonoTime;

use crate::failure::{Code, Failure};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AckDeadline {
    at: MonoTime,
    delivery_tag: u64,
    timeout_ms: u64,
}

/// It has only the deliveries with a timeout.
#[derive(Default)]
pub(super) struct AckDeadlines(BTreeSet<AckDeadline>);

impl AckDeadlines {
    pub(super) fn start(&mut self, delivery_tag: u64, now: MonoTime, timeout_ms: u64) -> AckDeadline {
        const TEN_YEARS_MS: u64 = 3_650 * 86_400_000;
        let deadline = AckDeadline { at: now.plus_ms(timeout_ms.min(TEN_YEARS_MS)), delivery_tag, timeout_ms };
        self.0.insert(deadline);
        deadline
    }

    pub(super) fn end(&mut self, deadline: &AckDeadline) {
        self.0.remove(deadline);
    }

    pub(super) fn check(&self, channel: u16, now: MonoTime) -> Result<(), Failure> {
        let Some(AckDeadline { delivery_tag, timeout_ms, .. }) = self.0.first().filter(|first| first.at <= now) else {
            return Ok(());
        };
        Err(Code::PreconditionFailed.because(format!(
            "delivery acknowledgement on channel {channel} timed out: tag {delivery_tag} took more than {timeout_ms} ms; \
             raise the consumer timeout, or lower the prefetch"
        )))
    }
}
