//! The events of the Redis clients that use collections and Pub/Sub. Elements and messages are unique in the run.

use lockgate_wire::proto::StreamId;

use super::{ClientNo, CounterEvent};

/// The type of a collection that serves as a counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Collection {
    /// A field's value counts.
    Hash,
    /// Its size counts.
    Set,
    /// A member's score counts.
    SortedSet,
    /// Its length counts.
    List,
}

/// What a client has done with the two lists of jobs. Elements enter the first, and may move to the second.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListEvent {
    /// A push of this element was sent.
    Pushing(u64),
    /// It was confirmed.
    Pushed(u64),
    /// This element was moved.
    Moved(u64),
    /// A pop was sent. Without a second event, its outcome is unknown.
    Popping,
    /// The pop took this element, or none.
    Popped(Option<u64>),
    /// The other clients have finished, and both lists were found empty.
    Drained,
}

/// An event of the channel. A publisher numbers its messages, and has one in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChannelEvent {
    /// The client has sent its message with this number.
    Publishing(u64),
    /// It was confirmed.
    Published(u64),
    /// The client's subscription on a new connection was confirmed.
    Subscribed,
    /// The client got this publisher's message.
    Received(ClientNo, u64),
}

/// What a client has done with the stream of jobs and its one group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StreamEvent {
    /// The addition of this element was confirmed.
    Added(u64, StreamId),
    /// The group has delivered it as new.
    Read(u64, StreamId),
    /// This client has sent a claim.
    Claiming(ClientNo),
    /// The claim has returned this element.
    Claimed(ClientNo, u64, StreamId),
    /// Its acknowledgement was confirmed.
    Acknowledged(u64),
    /// The other clients have finished, and the group has neither new nor pending entries.
    Drained,
}

/// What such a client has done or seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RedisEvent {
    /// An event of the counter with this type and number.
    Counter(Collection, u64, CounterEvent),
    /// An event of the lists of jobs.
    List(ListEvent),
    /// An event of the stream of jobs.
    Stream(StreamEvent),
    /// An event of the channel.
    Channel(ChannelEvent),
}
