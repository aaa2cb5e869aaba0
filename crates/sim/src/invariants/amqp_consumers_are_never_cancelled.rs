//! No fault cancels an AMQP consumer of a durable queue, or closes its channel. Only its whole connection may end.

use super::{Invariant, Verdict};
use crate::history::{AmqpEvent, Event, Facts, Observation};

#[derive(Default)]
pub(super) struct AmqpConsumersAreNeverCancelled;

impl Invariant for AmqpConsumersAreNeverCancelled {
    fn name(&self) -> &'static str {
        "amqp_consumers_are_never_cancelled"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        if matches!(event.observation, Observation::Amqp(AmqpEvent::Cancelled)) {
            return Err(format!("the broker cancelled a consumer of client {}, or closed its channel", event.client));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::AmqpConsumersAreNeverCancelled as This;
    use crate::history::AmqpEvent::{Cancelled, Drained};
    use crate::history::AmqpQueue::Plain;
    use crate::invariants::testing::{bad, good};
    use crate::invariants::testing_amqp::{delivered, history};

    #[test]
    fn finds_a_cancellation() {
        good::<This>(history([delivered(Plain, false), Drained]));
        bad::<This>(history([delivered(Plain, false), Cancelled]));
    }
}
