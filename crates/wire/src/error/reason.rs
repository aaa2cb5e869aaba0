//! Causes that are finer than an error's kind or a health problem's severity.

macro_rules! reasons {
    ($($(#[$doc:meta])* $variant:ident = $name:literal),+ $(,)?) => {
        /// The specific cause of an error or of a health problem. Branch on this, never on a message.
        ///
        /// The set is open: a release may add reasons, and an unknown one reads as none.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        #[non_exhaustive]
        pub enum Reason { $($(#[$doc])* $variant),+ }

        impl Reason {
            /// The stable name on the wire.
            pub fn name(self) -> &'static str { match self { $(Self::$variant => $name),+ } }
            /// The reason with this name, if this build knows it.
            pub fn from_name(name: &str) -> Option<Self> {
                match name { $($name => Some(Self::$variant),)+ _ => None }
            }
        }
    };
}

reasons! {
    /// The queue is at `max_ready_messages` or `max_ready_bytes`.
    QueueOverflow = "queue_overflow",
    /// The tenant is at its quota of connections, and the broker closes this one.
    ConnectionQuota = "connection_quota",
    /// Some topics have too few replicas to survive the loss of a node.
    TooFewReplicas = "too_few_replicas",
    /// A client keeps requesting a topic that does not exist.
    AwaitedTopic = "awaited_topic",
    /// Free disk space is below a watermark.
    DiskWatermark = "disk_watermark",
    /// The topic is a mirror, which only its copier writes to.
    Mirror = "mirror",
    /// A request about a consumer group names a Kafka share group.
    ShareGroup = "share_group",
    /// A cache's leader needs the source of a script.
    UnknownScript = "unknown_script",
}

/// Brokers before 0.5.0 send no reasons, and recognize these phrases instead. Messages keep them for as long as such a
/// broker can be a peer.
const LEGACY_PHRASES: [(Reason, &str); 3] = [
    (Reason::QueueOverflow, " is full, max_ready_"),
    (Reason::ConnectionQuota, "connections quota"),
    (Reason::AwaitedTopic, "is waiting for topic"),
];

/// The reason that a peer has sent. Its message is read only if it has sent no name, not even an empty one.
pub fn received_reason(name: Option<&str>, message: &str) -> Option<Reason> {
    match name {
        Some(name) => Reason::from_name(name),
        None => LEGACY_PHRASES.into_iter().find(|(_, phrase)| message.contains(phrase)).map(|(reason, _)| reason),
    }
}
