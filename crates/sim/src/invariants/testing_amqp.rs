//! Hand-written histories of the AMQP workload.

use super::testing::plain;
use crate::history::{AmqpEvent, AmqpQueue, Event, Observation};

pub(super) fn history<const N: usize>(events: [AmqpEvent; N]) -> [Event; N] {
    events.map(|event| plain(Observation::Amqp(event)))
}

/// A delivery of message 1.
pub(super) fn delivered(queue: AmqpQueue, is_redelivered: bool) -> AmqpEvent {
    AmqpEvent::Delivered { message: 1, queue, is_redelivered, may_repeat: false }
}
