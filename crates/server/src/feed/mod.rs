//! A benchmark harness that feeds one shard without sockets. It measures the production loop, engine, journal thread
//! and files, with one client on the shard's own thread.

mod driver;

use std::fmt;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use crossbeam_channel::bounded;
use lockgate_wire::{ConnectionId, NodeId, ShardId};

pub(crate) use self::driver::FeedDriver;
use crate::clock::Clock;
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::driver::Driver;
use crate::error::ServerError;
use crate::inbox::{InboxSender, Message, inbox};
use crate::random::random;
use crate::shard_loop::journal_thread::probe;
use crate::shard_loop::{self, ShardSetup};
use crate::status::NodeStatus;

/// The client's workload.
#[derive(Clone, Debug)]
pub struct Feed {
    /// A whole record batch.
    pub batch: Bytes,
    /// The number of publishes in flight.
    pub in_flight: u32,
    /// The duration of the run.
    pub duration: Duration,
    /// The settings of the topic, which has one partition.
    pub settings: Vec<(String, String)>,
}

/// The result of a run.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct FeedResult {
    /// Batches acknowledged.
    pub batches: u64,
    /// Publishes that were rejected with a retriable error, and sent again.
    pub refused: u64,
    /// The time from the first publish to the last response.
    pub took: Duration,
}

/// Why a run failed.
#[derive(Debug)]
pub enum FeedError {
    /// The node failed to start, or exited.
    Server(ServerError),
    /// A request was refused.
    Refused(lockgate_wire::Error),
    /// The shard exited unexpectedly.
    Shard(String),
}

impl fmt::Display for FeedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(error) => error.fmt(f),
            Self::Refused(error) => write!(f, "a request was rejected: {error}"),
            Self::Shard(what) => write!(f, "the shard exited: {what}"),
        }
    }
}
impl std::error::Error for FeedError {}

/// Runs one shard over a new data directory with this configuration, and feeds it.
pub fn run(config: &Config, directory: &Path, feed: Feed) -> Result<FeedResult, FeedError> {
    let server = FeedError::Server;
    let thread = |error| FeedError::Server(ServerError::Thread(error));
    let data = DataDir::open(directory, NodeId(1), 1, None).map_err(|error| server(ServerError::DataDir(error)))?;
    let synced_mode = probe(&data.disk).map_err(|error| server(ServerError::Disk(error)))?;
    let (ended, result) = bounded(1);
    let driver = FeedDriver::new(feed, ended).map_err(thread)?;
    let (sender, receiver) = inbox(driver.wake_handle(), config.inbox_capacity);
    let inboxes: Arc<[InboxSender]> = Arc::new([sender]);
    let stream = placeholder_stream().map_err(thread)?;
    let (ready_sender, ready) = bounded(1);
    let setup = ShardSetup {
        moves_connections: false,
        id: ShardId(0),
        placement: config.placement.clone(),
        node: Arc::new(config.for_node(&data.identity, data.resume_key.clone())),
        disk: data.disk.clone(),
        synced_mode,
        clock: Clock::start(),
        seed: u64::from_le_bytes(random().map_err(|errno| server(ServerError::Entropy { errno }))?),
        driver,
        inbox: receiver,
        inboxes: inboxes.clone(),
        status: Arc::new(NodeStatus::new(1, data.identity.incarnation)),
        dialler: None,
        database: None,
        objects: None,
        on_removed: Box::new(drop),
        on_ready: Box::new(move || {
            ready_sender.send(()).ok();
        }),
    };
    let shard = std::thread::Builder::new().name("shard-0".into()).spawn(move || shard_loop::run(setup));
    let shard = shard.map_err(thread)?;
    // Both receives fail only if the shard has exited, which its own result reports.
    let mut fed = None;
    if ready.recv().is_ok() {
        inboxes[0].send(Message::Accepted {
            connection: ConnectionId(1),
            stream,
            peer: "fed".into(),
            listener: Arc::default(),
        });
        fed = result.recv().ok();
        inboxes[0].send(Message::Stop);
    }
    let end = shard.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    end.map_err(|error| FeedError::Shard(error.to_string()))?;
    fed.unwrap_or_else(|| Err(FeedError::Shard("before it started serving".into())))
}

/// A placeholder connection that is never used.
fn placeholder_stream() -> std::io::Result<TcpStream> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    TcpStream::connect(listener.local_addr()?)
}
