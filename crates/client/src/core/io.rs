//! What goes into the core and what comes out of it.

use bytes::Bytes;
use lockgate_wire::proto::HelloOutcome;
use lockgate_wire::{Frame, HostPort, Offset, OutFrame, TopicId, proto};

use super::ids::{BatchId, CallId, FlushId, LinkId, ProducerKey, ReaderKey};
use crate::error::ClientError;
use crate::record::Receipt;

/// An input event for the core.
#[derive(Debug)]
pub enum Input {
    /// The transport of a [`Output::Dial`] is open.
    Connected {
        /// The dial's link.
        link: LinkId,
    },
    /// A [`Output::Dial`] failed.
    DialFailed {
        /// The dial's link.
        link: LinkId,
        /// Why, for people.
        reason: String,
    },
    /// A complete frame was received.
    Received {
        /// On this link.
        link: LinkId,
        /// The frame.
        frame: Frame,
    },
    /// Part of a frame was received, which counts as liveness.
    BytesReceived {
        /// On this link.
        link: LinkId,
    },
    /// A link was closed by a network error, by the peer, or because of an invalid frame.
    Disconnected {
        /// The link.
        link: LinkId,
        /// Why, for people.
        reason: String,
    },
    /// Bytes of [`Output::Send`]s were handed to the kernel.
    Written {
        /// The link.
        link: LinkId,
        /// How many, since the last such input.
        bytes: usize,
    },
    /// Time passed.
    Tick,
}

/// An action for the driver, or an event for the application.
#[derive(Debug)]
pub enum Output {
    /// Resolve this address and open a transport to it.
    Dial {
        /// The new link.
        link: LinkId,
        /// Where to.
        address: HostPort,
    },
    /// Send a frame, after all frames previously sent on this link.
    Send {
        /// The link.
        link: LinkId,
        /// The frame.
        frame: OutFrame,
    },
    /// Close the link after its pending frames, if they can be written immediately. Further input from it is ignored.
    Close {
        /// The link.
        link: LinkId,
    },
    /// The first connection was established, or every seed failed once. Emitted once per core.
    Connected(Result<(), ClientError>),
    /// A connection was established. Readers and producers resume automatically, whatever the session outcome.
    SessionOpened(HelloOutcome),
    /// A call completed.
    CallDone {
        /// The call.
        call: CallId,
        /// The answer, of the call's operation; its body is not decoded yet.
        result: Result<Frame, ClientError>,
    },
    /// All records of a batch were acknowledged or failed.
    BatchDone {
        /// The batch, as in the records' tickets.
        batch: BatchId,
        /// Of the batch's first record.
        result: Result<Receipt, ClientError>,
    },
    /// A batch that expects an acknowledgement was sent or resent. For tracing only.
    BatchSent {
        /// Its producer.
        producer: ProducerKey,
        /// Its partition.
        partition: u32,
        /// The batch, as in the records' tickets.
        batch: BatchId,
        /// How many records it has.
        records: u32,
        /// On this link.
        link: LinkId,
    },
    /// A producer that rejected a record because its buffer was full has capacity again.
    BufferFreed {
        /// The producer.
        producer: ProducerKey,
    },
    /// After a partition expansion, the records of a batch that was not appended moved to other batches.
    BatchMoved {
        /// The batch. Nothing more is said of it.
        batch: BatchId,
        /// Where its records are answered, in their order.
        to: Vec<Ticket>,
    },
    /// All records sent before the flush were acknowledged or failed.
    Flushed {
        /// The flush.
        flush: FlushId,
    },
    /// A reader subscribed to all its partitions, or failed to open and was removed.
    ReaderOpened {
        /// The reader.
        reader: ReaderKey,
        /// Why it was not.
        result: Result<(), ClientError>,
    },
    /// A reader whose queue was empty has an item again.
    ReaderReady {
        /// The reader.
        reader: ReaderKey,
    },
    /// A reader's subscription to a partition changed state. For tracing only.
    Subscription {
        /// The reader.
        reader: ReaderKey,
        /// The partition.
        partition: u32,
        /// How it is now.
        state: SubscriptionState,
    },
}

/// The state of a reader's subscription to a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SubscriptionState {
    /// A broker is delivering the partition.
    Active {
        /// On this link.
        link: LinkId,
    },
    /// No broker is delivering the partition. The client resubscribes unless the subscription ends next.
    Lost {
        /// Why, for people.
        reason: String,
    },
    /// The subscription has ended.
    Ended,
}

/// Topic metadata for producers and readers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topic {
    /// Full name.
    pub name: String,
    /// Its id.
    pub id: TopicId,
    /// The id of the cluster within which the topic id is valid; empty if unknown.
    pub cluster: Bytes,
    /// The number of partitions, at least 1.
    pub partitions: u32,
    /// The partitioning version of this partition count.
    pub partitioning_version: u32,
    /// The maximum batch size.
    pub max_batch_bytes: u32,
    /// Per partition expansion, oldest first: the offset at which each existing partition switches to the new
    /// partitioning.
    pub fences: Vec<Vec<Offset>>,
}

/// Maximum partitions per topic.
pub const MAX_PARTITIONS: u32 = 1024;

impl Topic {
    /// A topic as a broker tells it.
    pub(crate) fn from_proto(topic: proto::TopicTopology) -> Self {
        let fences = |growth: proto::Growth| growth.fences.into_iter().map(Offset).collect();
        Self {
            name: topic.name,
            id: TopicId(topic.topic_id),
            cluster: Bytes::new(),
            partitions: topic.partitions.len() as u32,
            partitioning_version: topic.partitioning_version,
            max_batch_bytes: topic.max_batch_bytes,
            fences: topic.growths.into_iter().map(fences).collect(),
        }
    }

    pub(super) fn checked(self) -> Result<Self, ClientError> {
        if (1..=MAX_PARTITIONS).contains(&self.partitions) && self.max_batch_bytes > 0 {
            return Ok(self);
        }
        let (partitions, bytes) = (self.partitions, self.max_batch_bytes);
        Err(ClientError::Protocol(format!(
            "topic {} with {partitions} partitions, batches up to {bytes} bytes",
            self.name
        )))
    }
}

/// Identifies a buffered record's eventual result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ticket {
    /// Its partition.
    pub partition: u32,
    /// Its batch; [`Output::BatchDone`] completes all of the batch's records at once.
    pub batch: BatchId,
    /// Its index in the batch; its offset is the batch's base offset plus this.
    pub index: u32,
}
