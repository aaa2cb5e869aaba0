//! Every response and push is valid in its context: a valid batch is not rejected as malformed, a delivered batch has
//! exactly the bytes that its producer sent, and granted credit is not exceeded. The oracles check this on receipt.

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, Observation};

#[derive(Default)]
pub(super) struct ResponsesFollowTheProtocol;

impl Invariant for ResponsesFollowTheProtocol {
    fn name(&self) -> &'static str {
        "responses_follow_the_protocol"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        match &event.observation {
            Observation::Unexpected(text) => Err(format!("client {}: {text}", event.client)),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::ResponsesFollowTheProtocol as This;
    use crate::history::Observation;

    #[test]
    fn a_protocol_violation_is_found_anywhere() {
        let unexpected = || plain(Observation::Unexpected("a response without a request".into()));
        bad::<This>([unexpected()]);
        bad::<This>([sent(7, 0), acked(0, 0, 1, 7), unexpected(), read(0, &[(0, 1, 7)])]);
    }

    #[test]
    fn rejections_and_crashes_are_allowed() {
        good::<This>([sent(7, 0), refused(7), crashed(), sent(7, 0), acked(0, 0, 1, 7), read(0, &[(0, 1, 7)])]);
    }
}
