//! What the engine asks of an object store. The server encrypts every object, and ends each request within
//! [`Operation::timeout_ms`]. Requests run concurrently, and callers bound their number.

mod memory;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use lockgate_wire::{Error, ErrorKind, WallMs};

pub use self::memory::MemoryStore;
use crate::format::Location;
pub use crate::format::{Member, SEAL_BYTES, required_marker};

const REQUEST_TIMEOUT_MS: u64 = 100_000;
/// A repeated download starts from the beginning, so a slow one gets time to finish.
const DOWNLOAD_TIMEOUT_MS: u64 = 900_000;
/// The most entries in one page of a listing.
pub const LISTED_MAX: usize = 1_000;
/// No object is larger.
pub const OBJECT_BYTES_MAX: usize = 256 << 20;

/// A request to a store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// The URL of another store than `object_store.url`. That one is only read.
    pub source: Option<Arc<str>>,
    /// What to do.
    pub operation: Operation,
}

/// Keys are relative to the store's URL, and consist of `0-9`, `a-z`, `-` and `/`.
#[derive(Clone, PartialEq, Eq)]
pub enum Operation {
    /// Stores the concatenated pieces, atomically and durably.
    Put {
        /// The object.
        key: String,
        /// Its content.
        pieces: Vec<Bytes>,
    },
    /// Stores a pack likewise. Each member takes [`SEAL_BYTES`] more than its pieces.
    PutPack {
        /// The pack.
        key: String,
        /// Each one's name and content, in order.
        members: Vec<(String, Vec<Bytes>)>,
    },
    /// Returns a whole object or [`Member`], once it is authenticated.
    Get {
        /// The object.
        key: String,
    },
    /// Returns a page of the objects below a directory, at any depth and in any order.
    List {
        /// Without a final `/`. A directory that does not exist is empty.
        directory: String,
        /// From the previous page; `None` for the first.
        cursor: Option<u64>,
    },
    /// Deletes objects. A missing one is no failure.
    Delete {
        /// At most [`LISTED_MAX`].
        keys: Vec<String>,
    },
}

/// The result of an [`Operation`].
#[derive(Clone, PartialEq, Eq)]
pub enum Response {
    /// Of a put or a deletion.
    Done,
    /// From the node's packer, and not from a store. `None`: the object has to be stored by itself.
    Packed(Option<Location>),
    /// The plaintext.
    Object(Bytes),
    /// A page.
    Listing {
        /// Its objects.
        entries: Vec<Entry>,
        /// `None` after the last page.
        cursor: Option<u64>,
    },
}

/// A listed object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// Its key.
    pub key: String,
    /// When it was stored, by the store's clock.
    pub modified: WallMs,
}

/// A request has failed. A put or a deletion may have taken effect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The cause.
    pub kind: FailureKind,
    /// Names the object and the remedy, and holds no credential.
    pub message: String,
}

/// Why a request has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureKind {
    /// The object does not exist.
    Missing,
    /// The object is not what was stored.
    Damaged,
    /// The URL, the credentials or the key are wrong or absent.
    Misconfigured,
    /// The store is down, slow or full.
    Unavailable,
}

/// How a request ends.
pub type Outcome = Result<Response, Failure>;

impl Operation {
    /// The longest time until it has its result, retries included.
    pub fn timeout_ms(&self) -> u64 {
        if matches!(self, Self::Get { .. }) { DOWNLOAD_TIMEOUT_MS } else { REQUEST_TIMEOUT_MS }
    }
}

impl Failure {
    /// For an object that is authentic, but does not hold what its key says.
    pub fn malformed(key: &str) -> Self {
        let message = format!("object {key} cannot be decoded; if a later release wrote it, upgrade this node");
        Self { kind: FailureKind::Damaged, message }
    }

    /// Whether a retry may succeed without an operator.
    pub fn is_transient(&self) -> bool {
        self.kind == FailureKind::Unavailable
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self::new(ErrorKind::StorageFailed, failure.message)
    }
}

impl Response {
    /// The content that a get has returned.
    pub fn into_object(self) -> Bytes {
        let Self::Object(bytes) = self else { unreachable!("a get returns an object") };
        bytes
    }
}

// Objects hold users' data and signing keys.
impl fmt::Debug for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put { key, pieces } => write!(f, "put {key}, {} bytes", pieces.iter().map(Bytes::len).sum::<usize>()),
            Self::PutPack { key, members } => write!(f, "put {key}, {} members", members.len()),
            Self::Get { key } => write!(f, "get {key}"),
            Self::List { directory, .. } => write!(f, "list {directory}"),
            Self::Delete { keys } => write!(f, "delete {keys:?}"),
        }
    }
}

impl fmt::Debug for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Packed(location) => write!(f, "packed at {location:?}"),
            Self::Object(bytes) => write!(f, "{} bytes", bytes.len()),
            Self::Listing { entries, .. } => write!(f, "{} entries", entries.len()),
        }
    }
}
