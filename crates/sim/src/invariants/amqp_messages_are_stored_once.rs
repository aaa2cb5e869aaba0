//! A queue delivers an AMQP message at most once without the `redelivered` flag. That delivery need not be the first to
//! arrive, because another consumer's connection may be faster.

use std::collections::BTreeSet;

use super::{Invariant, Verdict};
use crate::history::{AmqpEvent, AmqpQueue, Event, Facts, Observation};

#[derive(Default)]
pub(super) struct AmqpMessagesAreStoredOnce(BTreeSet<(u64, AmqpQueue)>);

impl Invariant for AmqpMessagesAreStoredOnce {
    fn name(&self) -> &'static str {
        "amqp_messages_are_stored_once"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Amqp(observation) = event.observation else { return Ok(()) };
        if let AmqpEvent::Delivered { message, queue, is_redelivered: false, may_repeat: false } = observation
            && !self.0.insert((message, queue))
        {
            return Err(format!("the {queue:?} queue delivered message {message} twice without the redelivered flag"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::AmqpMessagesAreStoredOnce as This;
    use crate::history::AmqpEvent;
    use crate::history::AmqpQueue::{Plain, Priority};
    use crate::invariants::testing::{bad, good};
    use crate::invariants::testing_amqp::{delivered, history};

    #[test]
    fn finds_a_second_first_delivery() {
        let repeat = AmqpEvent::Delivered { message: 1, queue: Plain, is_redelivered: false, may_repeat: true };
        good::<This>(history([delivered(Plain, true), delivered(Plain, false), delivered(Priority, false)]));
        good::<This>(history([repeat, repeat]));
        bad::<This>(history([delivered(Plain, false), delivered(Plain, true), delivered(Plain, false)]));
    }
}
