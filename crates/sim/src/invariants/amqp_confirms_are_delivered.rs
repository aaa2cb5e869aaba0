//! Every confirmed AMQP message is delivered from each queue that it was routed to. One that the consumers reject is
//! also delivered from the dead-letter queue.

use std::collections::BTreeSet;

use super::{Invariant, Verdict};
use crate::history::{AmqpEvent, AmqpQueue, Event, Facts, Observation};

#[derive(Default)]
pub(super) struct AmqpConfirmsAreDelivered {
    confirmed: BTreeSet<(u64, AmqpQueue)>,
    delivered: BTreeSet<(u64, AmqpQueue)>,
}

impl Invariant for AmqpConfirmsAreDelivered {
    fn name(&self) -> &'static str {
        "amqp_confirms_are_delivered"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Amqp(observation) = event.observation else { return Ok(()) };
        match observation {
            AmqpEvent::Confirmed(message, queue) => _ = self.confirmed.insert((message, queue)),
            AmqpEvent::Delivered { message, queue, .. } => _ = self.delivered.insert((message, queue)),
            AmqpEvent::Drained => {
                if let Some((message, queue)) = self.confirmed.difference(&self.delivered).next() {
                    return Err(format!("message {message} was confirmed, but the {queue:?} queue never delivered it"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::AmqpConfirmsAreDelivered as This;
    use crate::history::AmqpEvent::{Confirmed, Drained};
    use crate::history::AmqpQueue::{Dead, Plain};
    use crate::invariants::testing::{bad, good};
    use crate::invariants::testing_amqp::{delivered, history};

    #[test]
    fn finds_a_message_that_one_queue_lacks() {
        let (first, second) = (delivered(Plain, false), delivered(Dead, true));
        good::<This>(history([first, Confirmed(1, Plain), Confirmed(1, Dead), second, Drained]));
        bad::<This>(history([first, Confirmed(1, Plain), Confirmed(1, Dead), Drained]));
    }
}
