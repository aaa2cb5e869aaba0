//! The library's errors: one variant per cause, with the relevant values.

use std::fmt;
use std::time::Duration;

use lockgate_wire::batch::BatchError;
use lockgate_wire::{Error, ErrorKind, HostPort, Offset};

/// The error type of this library.
///
/// [`kind`](Self::kind) returns a stable name for programs. [`outcome_unknown`](Self::outcome_unknown) reports whether
/// the request may have been applied despite the error; in every other case it was **not** applied.
#[derive(Clone, PartialEq, Debug)]
pub enum ClientError {
    /// The topic or partition does not exist. Not retried; create it first.
    NotFound(Error),
    /// The request timed out and was not applied. Retry later, or raise the timeout.
    Unavailable {
        /// How long the library tried.
        after: Duration,
        /// The failure of the last attempt.
        last: String,
    },
    /// The request may or may not have been applied; resend it only if applying it twice is harmless.
    OutcomeUnknown {
        /// Why no response was received.
        last: String,
    },
    /// The offset is outside the retained, committed range. Choose another start position.
    OffsetOutOfRange {
        /// The partition.
        partition: u32,
        /// The first offset that can be read.
        earliest: Offset,
        /// The offset after the last readable record.
        high_watermark: Offset,
    },
    /// The broker rejected the request and would reject it again.
    Refused(Error),
    /// No broker could be reached.
    Connect {
        /// Every address that was tried, and why it failed.
        attempts: Vec<ConnectAttempt>,
    },
    /// An argument is invalid; nothing was sent.
    InvalidArgument(String),
    /// The record exceeds the topic's maximum batch size; nothing was sent.
    RecordTooLarge {
        /// The size of a batch that contains only this record.
        bytes: usize,
        /// The topic's `max_batch_bytes`.
        limit: usize,
    },
    /// `try_send` found the producer's buffer full, or the connection's write queue is full.
    BufferFull {
        /// The buffer's capacity.
        buffer_bytes: usize,
    },
    /// Too many calls are in flight.
    TooManyCalls {
        /// The maximum number of in-flight calls.
        limit: usize,
    },
    /// A delivered batch is corrupt. This reader stops reading the partition.
    Corrupt {
        /// The partition.
        partition: u32,
        /// The first offset that was not returned.
        offset: Offset,
        /// What is wrong with the batch.
        error: BatchError,
    },
    /// The broker's response violates the protocol.
    Protocol(String),
    /// The client, producer or reader was closed.
    Closed,
}

/// One failed attempt to reach a broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConnectAttempt {
    /// The address that was tried.
    pub address: HostPort,
    /// Why it failed.
    pub reason: String,
}

impl ClientError {
    /// Returns a stable name for the cause: the broker's error kind if the broker returned the error, otherwise one
    /// defined by this library.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::NotFound(error) | Self::Refused(error) => error.kind.name(),
            Self::Unavailable { .. } => "unavailable",
            Self::OutcomeUnknown { .. } => ErrorKind::OutcomeUnknown.name(),
            Self::OffsetOutOfRange { .. } => ErrorKind::OffsetOutOfRange.name(),
            Self::Connect { .. } => "connect",
            Self::InvalidArgument(_) => "invalid_argument",
            Self::RecordTooLarge { .. } => "record_too_large",
            Self::BufferFull { .. } => "buffer_full",
            Self::TooManyCalls { .. } => "too_many_calls",
            Self::Corrupt { .. } => ErrorKind::BadBatch.name(),
            Self::Protocol(_) => "protocol",
            Self::Closed => "closed",
        }
    }

    /// Returns whether the request may have been applied despite this error.
    pub fn outcome_unknown(&self) -> bool {
        matches!(self, Self::OutcomeUnknown { .. })
    }

    /// A topic's cluster is gone. The next one counts its topics from the beginning too: what has the topic's id there is another one.
    pub(crate) fn of_another_cluster() -> Self {
        let message = "the client now reaches a different cluster, or a broker that restarted without its data, so \
             this is no longer the same topic; open it again";
        Self::NotFound(Error::new(ErrorKind::TopicNotFound, message))
    }

    /// The same with the place that it is about, which a log far from the `send` does not know.
    pub(crate) fn about(self, topic: &str, partition: u32) -> Self {
        let at = |last: String| format!("topic {topic}, partition {partition}: {last}");
        match self {
            Self::Unavailable { after, last } => Self::Unavailable { after, last: at(last) },
            Self::OutcomeUnknown { last } => Self::OutcomeUnknown { last: at(last) },
            error => error,
        }
    }

    /// A broker's terminal error as the caller sees it.
    pub(crate) fn from_terminal(error: Error) -> Self {
        match error.kind {
            ErrorKind::TopicNotFound | ErrorKind::PartitionNotFound => Self::NotFound(error),
            _ => Self::Refused(error),
        }
    }
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFound(error) | Self::Refused(error) => error.fmt(f),
            Self::Unavailable { after, last } => {
                write!(f, "timed out after {} ms and was not applied: {last}", after.as_millis())
            }
            Self::OutcomeUnknown { last } => write!(f, "it may or may not have been applied: {last}"),
            Self::OffsetOutOfRange { partition, earliest, high_watermark } => write!(
                f,
                "the offset is out of range: partition {partition} can be read from {earliest} up to {high_watermark}"
            ),
            Self::Connect { attempts } => {
                f.write_str("no broker could be reached")?;
                let mut separator = ": ";
                for attempt in attempts {
                    write!(f, "{separator}{}: {}", attempt.address, attempt.reason)?;
                    separator = "; ";
                }
                Ok(())
            }
            Self::InvalidArgument(what) => f.write_str(what),
            Self::RecordTooLarge { bytes, limit } => write!(
                f,
                "the record takes {bytes} bytes as a batch, the topic's max_batch_bytes is {limit}; send a smaller \
                 record or raise the setting"
            ),
            Self::BufferFull { buffer_bytes } => {
                write!(
                    f,
                    "the buffer of {buffer_bytes} bytes is full; wait for responses or, in a producer, raise \
                     buffer_bytes"
                )
            }
            Self::TooManyCalls { limit } => {
                write!(f, "{limit} calls are already in flight; wait for some to complete")
            }
            Self::Corrupt { partition, offset, error } => {
                write!(f, "partition {partition} delivered a damaged batch at offset {offset}: {error}")
            }
            Self::Protocol(what) => write!(f, "protocol violation by the broker: {what}"),
            Self::Closed => f.write_str(
                "the client, producer or reader was closed, or its client's tokio runtime has shut down; connect again",
            ),
        }
    }
}

impl std::error::Error for ClientError {}
