//! No broker returns a mandatory AMQP message that was published after the `bind-ok` for its routing key. That it also
//! reaches the queue is part of `amqp_confirms_are_delivered`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::history::{AmqpEvent, Event, Facts, Observation};

#[derive(Default)]
pub(super) struct AmqpBindingsTakeEffect {
    bound: BTreeSet<u64>,
    /// The messages that must be routed, with their keys.
    routable: BTreeMap<u64, u64>,
}

impl Invariant for AmqpBindingsTakeEffect {
    fn name(&self) -> &'static str {
        "amqp_bindings_take_effect"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Amqp(observation) = event.observation else { return Ok(()) };
        match observation {
            AmqpEvent::Bound(key) => _ = self.bound.insert(key),
            AmqpEvent::Published { message, key } if self.bound.contains(&key) => {
                _ = self.routable.insert(message, key)
            }
            AmqpEvent::Returned(message) => {
                if let Some(key) = self.routable.get(&message) {
                    return Err(format!("message {message} was returned, although its key {key} was bound before"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::AmqpBindingsTakeEffect as This;
    use crate::history::AmqpEvent::{Bound, Published, Returned};
    use crate::invariants::testing::{bad, good};
    use crate::invariants::testing_amqp::history;

    #[test]
    fn finds_a_return_after_the_binding() {
        good::<This>(history([Published { message: 1, key: 7 }, Bound(7), Returned(1)]));
        bad::<This>(history([Bound(7), Published { message: 1, key: 7 }, Returned(1)]));
    }
}
