//! The client: connecting, and the calls that need no handle of their own.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use lockgate_wire::batch::BatchHeader;
use lockgate_wire::op::Body;
use lockgate_wire::{Frame, HostPort, Now, Offset, proto};
use tokio::sync::oneshot;

use super::access::Access;
use super::admin::Admin;
use super::connection::CLOSE_WITHIN;
use super::cursors::Cursors;
use super::producer::Producer;
use super::reader::Reader;
use super::shared::{Shared, State, read_clocks};
use super::tls::Tls;
use crate::config::{Ack, ClientConfig, ProducerConfig, ReaderConfig};
use crate::core::{CallId, Core, Input, MAX_BATCH_BYTES, Resend, Stats, Topic};
use crate::error::ClientError;
use crate::record::Receipt;

/// The way into a cluster, which heals by itself: a connection to each broker that leads something that is used here, begun when it
/// is needed. Cheap to clone; all clones and all handles made from it share these connections, which are closed when the last of them
/// is gone. Only a second [`Reader`] of a partition has connections of its own.
///
/// It works on the tokio runtime that it was connected on, and ends with it: everything says [`ClientError::Closed`] then, on other
/// runtimes too. On a current-thread runtime nothing is sent or received while nobody runs that.
///
/// Every call is retried for up to `call_timeout`, as far as that cannot apply anything twice. Cancel safety: when a call's future is
/// dropped, the call is not sent any more; if a broker has it by then, a change may still be applied.
#[derive(Clone)]
pub struct Client {
    pub(super) inner: Arc<Inner>,
}

/// Closes the client when the last handle goes.
pub(super) struct Inner {
    pub(super) shared: Arc<Shared>,
    config: ClientConfig,
    timer: tokio::task::AbortHandle,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.shared.with(|state, now| state.close(now));
        self.timer.abort();
    }
}

/// The result of a [`Client::fetch`].
#[derive(Clone, PartialEq, Debug)]
pub struct Fetched {
    /// Record batches one after the other, for [`lockgate_wire::batch::split`]. The first may begin below the asked offset.
    pub batches: Bytes,
    /// The offset after the last record of `batches`.
    pub next_offset: Offset,
    /// The first offset that is retained.
    pub earliest: Offset,
    /// The offset after the last that can be read.
    pub high_watermark: Offset,
    /// When the leader appended each batch, milliseconds since 1970.
    pub append_time_ms: Vec<i64>,
}

/// The result of a [`Client::list_offsets`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Offsets {
    /// The first offset that is retained.
    pub earliest: Offset,
    /// The offset after the last that can be read.
    pub high_watermark: Offset,
    /// With a time asked for: the offset and timestamp of the first record with it or a later one.
    pub at: Option<(Offset, i64)>,
}

impl Client {
    /// Connects to the first seed that answers. Needs a tokio runtime with I/O and time.
    ///
    /// # Errors
    /// [`ClientError::Connect`] within `connect_timeout`, naming every address and why it failed;
    /// [`ClientError::Refused`] when the credentials are wrong;
    /// [`ClientError::InvalidArgument`] for a configuration out of bounds, and for files of TLS that cannot be used.
    pub async fn connect(config: ClientConfig) -> Result<Self, ClientError> {
        Self::connect_to(&Bytes::new(), config).await
    }

    /// The same for brokers of this cluster alone, unless it is empty.
    async fn connect_to(cluster: &Bytes, config: ClientConfig) -> Result<Self, ClientError> {
        let started = Instant::now();
        let mut core = Core::new(&config, read_clocks(started), seed())?;
        core.look_for(cluster);
        let tls = config.tls.as_ref().map(Tls::new).transpose()?;
        let (told, connected) = oneshot::channel();
        let shared = Shared::new(core, started, config.max_frame_bytes, tls, told);
        let timer = tokio::spawn(keep_time(Timekeeper(Arc::clone(&shared)))).abort_handle();
        let inner = Inner { shared, config, timer };
        inner.shared.with(|state, now| state.input(now, Input::Tick));
        connected.await.map_err(|_| ClientError::Closed)??;
        Ok(Self { inner: Arc::new(inner) })
    }

    /// A client like this one, which ends with it at the latest. It has a session of its own, and so may read what this one
    /// reads.
    pub(super) async fn beside(&self) -> Result<Self, ClientError> {
        // Those that are configured may be away for long, and this one be connected to others. Each gets as long to answer as here, and
        // all of them together as long as a call.
        let (seeds, own) = (self.endpoints(), &self.inner.config);
        let share = own.connect_timeout / own.seeds.len().max(1) as u32;
        let in_all = own.call_timeout.max(own.connect_timeout);
        let connect_timeout = share.saturating_mul(seeds.len() as u32).min(in_all);
        let config = ClientConfig { seeds, connect_timeout, ..own.clone() };
        let cluster = self.cluster();
        let client = Self::connect_to(&cluster, config).await?;
        self.inner.shared.with(|state, _| {
            let beside = state.beside.as_mut().ok_or(ClientError::Closed)?;
            beside.retain(|other| other.strong_count() > 0);
            beside.push(Arc::downgrade(&client.inner));
            Ok(())
        })?;
        Ok(client)
    }

    /// Every address that is a candidate for the next connection: the configured seeds, then those that brokers told.
    pub fn endpoints(&self) -> Vec<HostPort> {
        self.inner.shared.look(|state| state.core.endpoints().to_vec())
    }

    /// Whether there is a connection to any broker now.
    pub fn is_connected(&self) -> bool {
        self.inner.shared.look(|state| state.core.is_connected())
    }

    /// The counters so far. A reader that has a connection of its own does not count here.
    pub fn stats(&self) -> Stats {
        self.inner.shared.look(|state| state.core.stats())
    }

    /// Creating, changing, describing and deleting topics.
    pub fn admin(&self) -> Admin {
        Admin::new(self.clone())
    }

    /// Users, API keys and what they may do.
    pub fn access(&self) -> Access {
        Access::new(self.clone())
    }

    /// The named positions of a topic's readers. Asks for the topic.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`].
    pub async fn cursors(&self, topic: &str) -> Result<Cursors, ClientError> {
        Ok(Cursors::new(self.clone(), self.topology(topic).await?))
    }

    /// The topic's id, partitions and bounds, as the cluster knows them now.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`].
    pub async fn topology(&self, topic: &str) -> Result<Topic, ClientError> {
        // Should another cluster answer in the end, this topic is refused, and asked for again.
        let cluster = self.cluster();
        let asked = proto::Topology { topics: vec![topic.to_owned()] };
        let answer: proto::TopologyOk = self.call(&asked, Resend::Safe).await?;
        let topic = answer.topics.into_iter().next();
        let topic =
            topic.ok_or_else(|| ClientError::Protocol("the Topology response does not contain the topic".into()))?;
        if let Some(error) = topic.error {
            return Err(ClientError::from_terminal(lockgate_wire::Error::from_proto(error)));
        }
        Ok(Topic { cluster, ..Topic::from_proto(topic) })
    }

    fn cluster(&self) -> Bytes {
        self.inner.shared.look(|state| state.core.cluster().clone())
    }

    /// What brokers call this topic, unless its cluster is gone.
    pub(super) fn id_of(&self, topic: &Topic) -> Result<u64, ClientError> {
        self.inner.shared.look(|state| state.core.check_topic(topic)).map(|()| topic.id.0)
    }

    /// Asks the cluster where its brokers are, and who leads the topics that are used here. That is known without it, too: from every
    /// new connection, from what brokers tell when it changes, and from brokers that send a request on.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`].
    pub async fn refresh_topology(&self) -> Result<(), ClientError> {
        let timeout = self.inner.config.call_timeout;
        self.answer(|state, now| state.core.refresh_topology(now, timeout)).await.map(drop)
    }

    /// The first and last offsets of a partition, and the offset of a time (milliseconds since 1970) if one is given.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`].
    pub async fn list_offsets(
        &self,
        topic: &Topic,
        partition: u32,
        timestamp_ms: Option<i64>,
    ) -> Result<Offsets, ClientError> {
        let asked = proto::ListOffsets { topic_id: self.id_of(topic)?, partition, timestamp_ms };
        let ok: proto::ListOffsetsOk = self.call(&asked, Resend::Safe).await?;
        let at = ok.offset.zip(ok.timestamp_ms).map(|(offset, timestamp)| (Offset(offset), timestamp));
        Ok(Offsets { earliest: Offset(ok.earliest_offset), high_watermark: Offset(ok.high_watermark), at })
    }

    /// One read of a partition from `offset` on: batches of up to `max_bytes` together (0: 1 MiB; one batch is always
    /// given), after waiting up to `max_wait` (at most 30 s) for the first. For following a partition use a [`Reader`].
    ///
    /// # Errors
    /// [`ClientError::OffsetOutOfRange`], [`ClientError::NotFound`], [`ClientError::Unavailable`].
    pub async fn fetch(
        &self,
        topic: &Topic,
        partition: u32,
        offset: Offset,
        max_bytes: u32,
        max_wait: Duration,
    ) -> Result<Fetched, ClientError> {
        let max_wait_ms = u32::try_from(max_wait.as_millis()).unwrap_or(u32::MAX);
        let asked = proto::Fetch { topic_id: self.id_of(topic)?, partition, offset: offset.0, max_bytes, max_wait_ms };
        let timeout = self.inner.config.call_timeout.saturating_add(max_wait);
        let answer = self.exchange::<proto::Fetch, proto::FetchOk>(&asked, None, timeout, Resend::Safe).await;
        let (ok, batches) = answer.map_err(|error| out_of_range(error, partition))?;
        Ok(Fetched {
            batches,
            next_offset: Offset(ok.next_offset),
            earliest: Offset(ok.earliest_offset),
            high_watermark: Offset(ok.high_watermark),
            append_time_ms: ok.append_time_ms,
        })
    }

    /// Opens a producer for a topic.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`], [`ClientError::InvalidArgument`].
    pub async fn producer(&self, topic: &str, config: ProducerConfig) -> Result<Producer, ClientError> {
        config.check()?;
        let topic = self.topology(topic).await?;
        Producer::open(self.clone(), topic, config)
    }

    /// Opens a reader of a topic. It covers every partition asked for, or this fails naming those that could not be
    /// reached within `call_timeout`.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::OffsetOutOfRange`], [`ClientError::Unavailable`],
    /// [`ClientError::InvalidArgument`].
    pub async fn reader(&self, topic: &str, config: ReaderConfig) -> Result<Reader, ClientError> {
        let topic = self.topology(topic).await?;
        Reader::open(self, topic, &config, self.inner.config.call_timeout).await
    }

    /// Publishes one encoded batch as it is, without copying it. Sent again only while the broker says that nothing was
    /// applied; numbering is the caller's affair. The receipt is the first record's.
    ///
    /// # Errors
    /// [`ClientError::OutcomeUnknown`] when an attempt was not answered; [`ClientError::RecordTooLarge`] above what a frame
    /// takes; else as [`Producer::send`].
    pub async fn publish_batch(
        &self,
        topic: &Topic,
        partition: u32,
        batch: Bytes,
        ack: Ack,
    ) -> Result<Receipt, ClientError> {
        BatchHeader::parse(&batch).map_err(|error| ClientError::InvalidArgument(error.to_string()))?;
        let limit = MAX_BATCH_BYTES.min(topic.max_batch_bytes as usize);
        if batch.len() > limit {
            return Err(ClientError::RecordTooLarge { bytes: batch.len(), limit });
        }
        let publish = proto::Publish {
            topic_id: self.id_of(topic)?,
            partition,
            ack: ack.to_proto() as i32,
            partitioning_version: topic.partitioning_version,
        };
        if ack == Ack::None {
            self.tell(&publish, batch).await?;
            return Ok(Receipt { partition, offset: None, append_time_ms: None, duplicate: false });
        }
        let timeout = self.inner.config.call_timeout;
        let (ok, _) =
            self.exchange::<proto::Publish, proto::PublishOk>(&publish, Some(batch), timeout, Resend::Never).await?;
        Ok(Receipt {
            partition,
            offset: Some(Offset(ok.base_offset)),
            append_time_ms: Some(ok.append_time_ms),
            duplicate: ok.duplicate,
        })
    }

    /// Ends the client for all its clones and handles: what is not answered fails, the connections are closed in order.
    pub fn close(&self) {
        let beside = self.inner.shared.with(|state, now| {
            state.close(now);
            state.beside.take()
        });
        beside.iter().flatten().filter_map(Weak::upgrade).for_each(|inner| Self { inner }.close());
    }

    /// Closes the client like [`close`](Self::close), and waits until its connections have ended: a second at most. For
    /// programs that end then. Over TCP the kernel still sends what was written, over QUIC nobody does.
    pub async fn end(&self) {
        self.close();
        let shared = &self.inner.shared;
        let ended = async {
            loop {
                let mut changed = std::pin::pin!(shared.written.notified());
                changed.as_mut().enable();
                if shared.look(|state| state.links.is_empty()) {
                    return;
                }
                changed.await;
            }
        };
        // Once to write what is left, once until it has arrived.
        let _ = tokio::time::timeout(2 * CLOSE_WITHIN, ended).await;
    }

    /// Sends what nobody answers; waits while too much waits to be written.
    async fn tell<B: Body>(&self, message: &B, payload: Bytes) -> Result<(), ClientError> {
        tokio::task::consume_budget().await;
        let shared = &self.inner.shared;
        loop {
            let mut written = std::pin::pin!(shared.written.notified());
            written.as_mut().enable();
            match shared.with(|state, now| state.core.tell(now, message, Some(payload.clone()))) {
                Err(ClientError::BufferFull { .. }) => written.await,
                told => return told,
            }
        }
    }

    /// A call without payloads.
    pub(super) async fn call<B: Body, A: Body>(&self, message: &B, resend: Resend) -> Result<A, ClientError> {
        Ok(self.exchange(message, None, self.inner.config.call_timeout, resend).await?.0)
    }

    /// A call; gives the answer's body and payload.
    async fn exchange<B: Body, A: Body>(
        &self,
        message: &B,
        payload: Option<Bytes>,
        timeout: Duration,
        resend: Resend,
    ) -> Result<(A, Bytes), ClientError> {
        let frame = self.answer(|state, now| state.core.call(now, message, payload, timeout, resend)).await?;
        let body = frame.message().map_err(|error| ClientError::Protocol(error.message))?;
        Ok((body, frame.payload))
    }

    /// The answer to a call.
    async fn answer(
        &self,
        start: impl FnOnce(&mut State, Now) -> Result<CallId, ClientError>,
    ) -> Result<Frame, ClientError> {
        let (told, answer) = oneshot::channel();
        let call = self.inner.shared.with(|state, now| {
            let call = start(state, now)?;
            state.calls.insert(call, told);
            Ok(call)
        })?;
        let waiting = Waiting { shared: &self.inner.shared, call };
        let answer = answer.await;
        std::mem::forget(waiting);
        answer.map_err(|_| ClientError::Closed)?
    }
}

/// A call whose answer is waited for. Dropped before that came, it gives the call up.
struct Waiting<'a> {
    shared: &'a Arc<Shared>,
    call: CallId,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.shared.with(|state, now| state.core.abandon_call(now, self.call));
    }
}

/// The offsets of a refused Fetch, in the caller's terms.
fn out_of_range(error: ClientError, partition: u32) -> ClientError {
    match error {
        ClientError::Refused(error) if error.kind == lockgate_wire::ErrorKind::OffsetOutOfRange => {
            ClientError::OffsetOutOfRange {
                partition,
                earliest: Offset(error.details.earliest_offset.unwrap_or(0)),
                high_watermark: Offset(error.details.high_watermark.unwrap_or(0)),
            }
        }
        error => error,
    }
}

/// Goes with the runtime at the latest. Without one nothing is sent, received or given up, and whoever waits on another runtime would
/// wait for ever.
struct Timekeeper(Arc<Shared>);

impl Drop for Timekeeper {
    fn drop(&mut self) {
        self.0.with(|state, now| state.close(now));
    }
}

/// Ticks the core when it is due.
async fn keep_time(timekeeper: Timekeeper) {
    let shared = &timekeeper.0;
    loop {
        let until = shared.look(|state| state.sleeps_until);
        match until {
            Some(until) => {
                let _ = tokio::time::timeout_at(shared.instant(until).into(), shared.deadline_moved.notified()).await;
            }
            None => shared.deadline_moved.notified().await,
        }
        shared.with(|state, now| {
            if state.core.next_deadline().is_some_and(|deadline| deadline <= now.mono) {
                state.input(now, Input::Tick);
            }
            state.sleeps_until = state.core.next_deadline();
        });
    }
}

/// A number that no other client has, from what the standard library seeds its maps with.
fn seed() -> u64 {
    use std::hash::{BuildHasher, Hasher};
    std::collections::hash_map::RandomState::new().build_hasher().finish()
}
