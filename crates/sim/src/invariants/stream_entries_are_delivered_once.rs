//! An element of a Redis stream has one id. Its group delivers it as new at most once, and never after its
//! acknowledgement. In the end every confirmed one has reached a consumer, even if the reply to a read was lost.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::proto::StreamId;

use super::{Invariant, Verdict};
use crate::history::{ClientNo, Event, Facts, Observation, RedisEvent, StreamEvent};

#[derive(Default)]
pub(super) struct StreamEntriesAreDeliveredOnce {
    ids: BTreeMap<u64, StreamId>,
    elements: BTreeMap<StreamId, u64>,
    read: BTreeSet<u64>,
    claimed: BTreeSet<u64>,
    acknowledged: Vec<u64>,
    /// How many acknowledgements preceded each client's last claim.
    claims: BTreeMap<ClientNo, usize>,
}

impl StreamEntriesAreDeliveredOnce {
    fn identify(&mut self, element: u64, id: StreamId) -> Verdict {
        let known = (*self.elements.entry(id).or_insert(element), *self.ids.entry(element).or_insert(id));
        if known == (element, id) {
            Ok(())
        } else {
            Err(format!("element {element} with id {id} contradicts {known:?}"))
        }
    }
}

impl Invariant for StreamEntriesAreDeliveredOnce {
    fn name(&self) -> &'static str {
        "stream_entries_are_delivered_once"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Redis(RedisEvent::Stream(observation)) = event.observation else { return Ok(()) };
        match observation {
            StreamEvent::Added(element, id) => self.identify(element, id)?,
            StreamEvent::Read(element, id) if self.read.insert(element) => self.identify(element, id)?,
            StreamEvent::Read(element, _) => return Err(format!("element {element} was delivered as new twice")),
            StreamEvent::Claiming(client) => _ = self.claims.insert(client, self.acknowledged.len()),
            StreamEvent::Claimed(client, element, _)
                if self.acknowledged[..self.claims[&client]].contains(&element) =>
            {
                return Err(format!("element {element} was claimed after its acknowledgement"));
            }
            StreamEvent::Claimed(_, element, id) => {
                self.claimed.insert(element);
                self.identify(element, id)?;
            }
            StreamEvent::Acknowledged(element) => self.acknowledged.push(element),
            StreamEvent::Drained => {
                let lost = self.ids.keys().find(|one| !self.read.contains(one) && !self.claimed.contains(one));
                return lost.map_or(Ok(()), |element| Err(format!("element {element} has reached no consumer")));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{StreamEntriesAreDeliveredOnce as This, *};
    use crate::history::StreamEvent::{Acknowledged, Added, Claimed, Claiming, Drained, Read};
    use crate::invariants::testing::{bad, good, plain};

    fn history<const N: usize>(events: [StreamEvent; N]) -> [Event; N] {
        events.map(|event| plain(Observation::Redis(RedisEvent::Stream(event))))
    }

    #[test]
    fn finds_repeated_revived_and_lost_entries() {
        let [id, other] = [1, 2].map(|ms| StreamId { ms, sequence: 0 });
        good::<This>(history([Added(1, id), Read(1, id), Claiming(0), Acknowledged(1), Claimed(0, 1, id), Drained]));
        bad::<This>(history([Added(1, id), Read(1, other)]));
        bad::<This>(history([Read(1, id), Read(1, id)]));
        bad::<This>(history([Read(1, id), Acknowledged(1), Claiming(0), Claimed(0, 1, id)]));
        bad::<This>(history([Added(1, id), Drained]));
    }
}
