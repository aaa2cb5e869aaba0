//! A consumer's subscription to one partition. It is replaced whenever its terms or the partition's leader change.

use lockgate_wire::proto::start_position::At;
use lockgate_wire::queue::MAX_LEASE_MS;
use lockgate_wire::{PartitionId, proto};

/// The bytes that may be leased beyond those that the client has been sent. It bounds what waits for a slow socket, but
/// not what a client may leave unacknowledged.
const WINDOW_BYTES: u64 = 8 << 20;
const MIN_WINDOW_BYTES: u64 = 256 << 10;

/// The window for each of a connection's subscriptions, within what is left of its share of the broker's memory.
pub(super) fn window_bytes(free_bytes: usize) -> u64 {
    (free_bytes as u64 / 4).clamp(MIN_WINDOW_BYTES, WINDOW_BYTES)
}

/// What a consumer asks of a partition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Terms {
    pub(crate) prefetch: u32,
    pub(crate) is_sole: bool,
    pub(crate) is_cancelled: bool,
    pub(crate) priority: i32,
}

/// The latest request.
#[derive(Clone, Copy)]
struct Attachment {
    id: u64,
    terms: Terms,
    prefetch_bytes: u64,
}

pub(crate) struct Subscription {
    details: Box<proto::ConsumerDetails>,
    pub(super) terms: Terms,
    /// `None`: it has failed or ended.
    current: Option<Attachment>,
    /// The ids that the engine may still know. A replacement that fails leaves its predecessor in place.
    pub(super) live: Vec<u64>,
    pub(super) is_requesting: bool,
    pub(super) has_started: bool,
    sequence: u64,
    /// The leader takes back the leases from this tag on, which were lost or ignored.
    pub(super) next_tag: u64,
}

impl Subscription {
    pub(crate) fn new(terms: Terms, details: proto::ConsumerDetails) -> Self {
        let (live, details) = (Vec::new(), details.into());
        Self { details, terms, current: None, live, is_requesting: false, has_started: false, sequence: 0, next_tag: 0 }
    }

    pub(super) fn is_current(&self, id: u64) -> bool {
        self.current.is_some_and(|current| current.id == id)
    }

    /// Whether the leader has accepted the present terms.
    pub(super) fn is_synced(&self) -> bool {
        !self.is_requesting && self.current.is_some_and(|current| current.terms == self.terms)
    }

    /// Whether a cancellation has nothing left to tell the leader.
    pub(super) fn has_stopped(&self) -> bool {
        self.terms.is_cancelled && (self.is_synced() || self.live.is_empty())
    }

    /// `shown_bytes`: the size of the unsettled messages that the client has been sent.
    pub(super) fn needs_request(&self, shown_bytes: u64, window_bytes: u64) -> bool {
        let window = shown_bytes + window_bytes / 2..=shown_bytes + 4 * window_bytes;
        let is_adequate = |current: Attachment| current.terms == self.terms && window.contains(&current.prefetch_bytes);
        !self.is_requesting && !self.current.is_some_and(is_adequate)
    }

    /// Starts a replacement. From now on, the deliveries of earlier ids must be ignored.
    pub(super) fn request(
        &mut self,
        id: u64,
        member: u64,
        partition: PartitionId,
        prefetch_bytes: u64,
    ) -> proto::Subscribe {
        let terms = self.terms;
        self.current = Some(Attachment { id, terms, prefetch_bytes });
        self.live.push(id);
        self.is_requesting = true;
        self.sequence += 1;
        let work = proto::WorkSubscription {
            member,
            prefetch: terms.prefetch,
            prefetch_bytes,
            is_throttled: true,
            sequence: self.sequence,
            lease_ms: MAX_LEASE_MS,
            is_sole: terms.is_sole,
            is_cancelled: terms.is_cancelled,
            priority: terms.priority,
            details: Some(self.details.clone()),
            ..Default::default()
        };
        proto::Subscribe {
            subscription_id: id,
            topic_id: partition.topic.0,
            partition: partition.partition,
            start: Some(proto::StartPosition { at: Some(At::Offset(self.next_tag)) }),
            work: Some(work),
            ..Default::default()
        }
    }

    /// Returns whether it was the current one.
    pub(super) fn ended(&mut self, id: u64) -> bool {
        self.live.retain(|live| *live != id);
        self.current.take_if(|current| current.id == id).is_some()
    }
}
