//! A subscription to notifications or invalidations is incomplete if the cluster lacked the feature "redis streams".
//! Its connection probes for the feature, and then closes so that the client subscribes again.

use lockgate_wire::proto::{Listen, Tracking};

use super::subscriber::Poll;
use crate::io::Io;

const PROBE_EVERY_MS: u64 = 1_000;

pub(super) fn start_probing(io: &mut Io) {
    if let Some(subscriber) = io.subscriber.as_mut().filter(|one| matches!(one.probe, Poll::Paused)) {
        subscriber.probe = Poll::Due(io.now.mono);
    }
}

/// Fails once the cluster has the feature.
pub(super) fn advance(probe: &mut Poll, io: &mut Io, topic_id: u64) -> Result<(), String> {
    if let Poll::Responded(outcome) = probe {
        if outcome.is_ok() {
            return Err("they were made before the upgrade was finalized".into());
        }
        *probe = Poll::Due(io.now.mono.plus_ms(PROBE_EVERY_MS));
    }
    if matches!(probe, Poll::Due(at) if io.clock.has_reached(*at)) {
        let tracking = Some(Box::new(Tracking { ends: true, ..Tracking::default() }));
        let id = io.send(Listen { topic_id, subscriber_id: io.subscriber_id, tracking, ..Listen::default() });
        *probe = Poll::Sent { id, at: io.now.mono };
    }
    Ok(())
}
