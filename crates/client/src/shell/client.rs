//! The client: connecting, and the calls that need no handle of their own.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use lockgate_wire::batch::BatchHeader;
use lockgate_wire::dedup::Repeats;
use lockgate_wire::op::Body;
use lockgate_wire::{HostPort, Offset, proto};
use tokio::sync::oneshot;

use super::access::Access;
use super::admin::Admin;
use super::connection::CLOSE_WITHIN;
use super::connector::Connector;
use super::cursors::Cursors;
use super::dispatch::{Call, await_response, dispatch};
use super::local::{Local, LocalConnection};
use super::outages::{ConnectionEvents, REAUTHENTICATING};
use super::producer::Producer;
use super::reader::Reader;
use super::shared::{Shared, read_clocks};
use super::tls::Tls;
use super::work_groups::WorkGroups;
use super::worker::Worker;
use crate::config::{Ack, ClientConfig, Credentials, ProducerConfig, ReaderConfig};
use crate::core::{Core, Input, MAX_BATCH_BYTES, Resend, Stats, Topic};
use crate::error::ClientError;
use crate::record::Receipt;
use crate::work::WorkerConfig;

/// A handle to a cluster. It connects on demand to each broker that leads a partition in use, and reconnects
/// automatically. Cloning is cheap: all clones and the handles created from them share the connections, which close
/// when the last one is dropped. Only a second [`Reader`] of the same partition opens its own connections.
///
/// The client runs on the tokio runtime on which it was connected. Once that runtime shuts down, every operation
/// returns [`ClientError::Closed`], on other runtimes too. On a current-thread runtime, I/O progresses only while the
/// runtime is being driven.
///
/// Every call is retried for up to `call_timeout`, unless a retry could apply it twice. Cancel safety: dropping a
/// call's future stops further attempts, but a change that a broker has already received may still be applied.
#[derive(Clone)]
pub struct Client {
    pub(super) inner: Arc<Inner>,
}

/// Closes the client when the last handle goes.
pub(super) struct Inner {
    pub(super) shared: Arc<Shared>,
    pub(super) config: ClientConfig,
    timer: Option<tokio::task::AbortHandle>,
    /// Takes all calls in place of the core.
    local: Option<Local>,
    /// See [`Admin::stale_reads`].
    pub(super) stale_reads: AtomicU64,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.shared.with(|state, now| state.close(now));
        self.timer.iter().for_each(|timer| timer.abort());
    }
}

/// The result of a [`Client::fetch`].
#[derive(Clone, PartialEq, Debug)]
pub struct Fetched {
    /// Concatenated record batches, for [`lockgate_wire::batch::split`]. The first may start below the requested
    /// offset.
    pub batches: Bytes,
    /// Where to continue. It also passes offsets without a record, so it can advance although `batches` is empty.
    pub next_offset: Offset,
    /// The earliest retained offset.
    pub earliest: Offset,
    /// The end of the log. Readers may have to wait before it; see [`Client::bounds`].
    pub high_watermark: Offset,
    /// When the leader appended each batch, as Unix time in milliseconds.
    pub append_time_ms: Vec<i64>,
}

/// The result of a [`Client::list_offsets`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Offsets {
    /// The earliest retained offset.
    pub earliest: Offset,
    /// The end of the log. Readers may have to wait before it; see [`Client::bounds`].
    pub high_watermark: Offset,
    /// If a time was requested: the offset and timestamp of the first record at or after it.
    pub at: Option<(Offset, i64)>,
}

impl Client {
    /// Connects to the first seed that responds. Requires a tokio runtime with I/O and time enabled.
    ///
    /// # Errors
    /// [`ClientError::Connect`] after [`ClientConfig::connect_timeout`], listing every address and why it failed;
    /// [`ClientError::Refused`] if the credentials are invalid; [`ClientError::InvalidArgument`] for an invalid
    /// configuration or unusable TLS files.
    pub async fn connect(config: ClientConfig) -> Result<Self, ClientError> {
        Self::connect_in_zone(config, "").await
    }

    /// Like [`connect`](Self::connect), for a client in the zone that brokers name in `node.zone`. Its readers get
    /// streams from a broker in that zone where one has a replica. An empty zone stands for none.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub async fn connect_in_zone(config: ClientConfig, zone: &str) -> Result<Self, ClientError> {
        Self::connect_to(&Bytes::new(), config, zone, None).await
    }

    /// Like [`connect`](Self::connect), but opens every connection through `connector`, without TLS of its own.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub async fn connect_with(config: ClientConfig, connector: Arc<dyn Connector>) -> Result<Self, ClientError> {
        Self::connect_to(&Bytes::new(), config, "", Some(connector)).await
    }

    /// A client inside a broker. It makes calls only, and opens no producers, readers or workers.
    #[doc(hidden)]
    pub async fn local(config: ClientConfig, connection: Box<dyn LocalConnection>) -> Result<Self, ClientError> {
        let (local, started) = (Local(connection), Instant::now());
        let mut core = Core::new(&config, read_clocks(started), seed())?;
        core.close(read_clocks(started));
        local.handshake(&config).await?;
        let shared = Shared::new(core, started, config.max_frame_bytes, (None, None), oneshot::channel().0);
        Ok(Self {
            inner: Arc::new(Inner { shared, config, timer: None, local: Some(local), stale_reads: AtomicU64::new(0) }),
        })
    }

    /// Replaces the credentials, such as a token that is about to expire, and reconnects with them. Readers, workers and
    /// idempotent producers continue, as after any lost connection; other changes in flight end with
    /// [`ClientError::OutcomeUnknown`].
    pub fn reauthenticate(&self, credentials: &Credentials) {
        let beside = self.inner.shared.with(|state, now| {
            state.core.set_credentials(credentials);
            for (link, open) in state.links.extract_if(|_, open| open.connected).collect::<Vec<_>>() {
                open.task.abort();
                state.input(now, Input::Disconnected { link, reason: REAUTHENTICATING.into() });
            }
            state.beside.clone()
        });
        beside.iter().flatten().filter_map(Weak::upgrade).for_each(|inner| Self { inner }.reauthenticate(credentials));
    }

    /// Sends any request of the [protocol](proto) that has no payload, and returns the response with its payload. The
    /// request is routed and retried like every call, for up to `timeout`.
    ///
    /// # Errors
    /// [`ClientError::Refused`] or [`ClientError::NotFound`] with the broker's error; [`ClientError::Unavailable`],
    /// [`ClientError::OutcomeUnknown`].
    pub async fn request<B: Body, A: Body>(
        &self,
        request: &B,
        timeout: Duration,
        resend: Resend,
    ) -> Result<(A, Bytes), ClientError> {
        self.exchange(request, None, timeout, resend).await
    }

    /// Like [`request`](Self::request), with a payload.
    ///
    /// # Errors
    /// As [`request`](Self::request).
    pub async fn request_with<B: Body, A: Body>(
        &self,
        request: &B,
        payload: Bytes,
        timeout: Duration,
        resend: Resend,
    ) -> Result<(A, Bytes), ClientError> {
        self.exchange(request, Some(payload), timeout, resend).await
    }

    /// The same for brokers of this cluster alone, unless it is empty.
    async fn connect_to(
        cluster: &Bytes,
        config: ClientConfig,
        zone: &str,
        connector: Option<Arc<dyn Connector>>,
    ) -> Result<Self, ClientError> {
        let started = Instant::now();
        let mut core = Core::new(&config, read_clocks(started), seed())?;
        core.look_for(cluster);
        core.set_zone(zone)?;
        let tls = config.tls.as_ref().map(Tls::new).transpose()?;
        let (told, connected) = oneshot::channel();
        let shared = Shared::new(core, started, config.max_frame_bytes, (tls, connector), told);
        let timer = tokio::spawn(keep_time(Timekeeper(Arc::clone(&shared)))).abort_handle();
        let inner = Inner { shared, config, timer: Some(timer), local: None, stale_reads: AtomicU64::new(0) };
        inner.shared.with(|state, now| state.input(now, Input::Tick));
        connected.await.map_err(|_| ClientError::Closed)??;
        Ok(Self { inner: Arc::new(inner) })
    }

    /// A client like this one, which ends with it at the latest. It has a session of its own, and so may read what this one
    /// reads.
    pub(super) async fn beside(&self) -> Result<Self, ClientError> {
        self.beside_as(self.inner.shared.look(|state| state.core.credentials().cloned())).await
    }

    /// Like [`Self::beside`], with other credentials.
    pub(super) async fn beside_as(&self, credentials: Option<Credentials>) -> Result<Self, ClientError> {
        // Those that are configured may be away for long, and this one be connected to others. Each gets as long to answer as here, and
        // all of them together as long as a call.
        let (seeds, own) = (self.endpoints(), &self.inner.config);
        let share = own.connect_timeout / own.seeds.len().max(1) as u32;
        let in_all = own.call_timeout.max(own.connect_timeout);
        let connect_timeout = share.saturating_mul(seeds.len() as u32).min(in_all);
        let config = ClientConfig { seeds, connect_timeout, credentials, ..own.clone() };
        let cluster = self.cluster();
        let zone = self.inner.shared.look(|state| state.core.zone().to_owned());
        let client = Self::connect_to(&cluster, config, &zone, self.inner.shared.connector.clone()).await?;
        self.inner.shared.with(|state, _| {
            let beside = state.beside.as_mut().ok_or(ClientError::Closed)?;
            beside.retain(|other| other.strong_count() > 0);
            beside.push(Arc::downgrade(&client.inner));
            Ok(())
        })?;
        Ok(client)
    }

    /// Returns the candidate addresses for the next connection: the configured seeds, then those advertised by brokers.
    pub fn endpoints(&self) -> Vec<HostPort> {
        self.inner.shared.look(|state| state.core.endpoints().to_vec())
    }

    /// Returns whether the client is currently connected to any broker.
    pub fn is_connected(&self) -> bool {
        match &self.inner.local {
            Some(local) => local.0.is_open(),
            None => self.inner.shared.look(|state| state.core.is_connected()),
        }
    }

    /// Returns the losses and recoveries of the connection from now on. They are also logged through `tracing`.
    pub fn connection_events(&self) -> ConnectionEvents {
        self.inner.shared.lock().outages.subscribe()
    }

    /// Returns the client's counters. Readers with their own connections are not included.
    pub fn stats(&self) -> Stats {
        self.inner.shared.look(|state| state.core.stats())
    }

    /// Returns a handle for managing topics, settings and nodes.
    pub fn admin(&self) -> Admin {
        Admin::new(self.clone())
    }

    /// Returns a handle for managing users, API keys and permissions.
    pub fn access(&self) -> Access {
        Access::new(self.clone())
    }

    /// Looks up a topic and returns a handle for its cursors.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`].
    pub async fn cursors(&self, topic: &str) -> Result<Cursors, ClientError> {
        Ok(Cursors::new(self.clone(), self.topology(topic).await?))
    }

    /// Returns the topic's current id, partition count and limits.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`].
    pub async fn topology(&self, topic: &str) -> Result<Topic, ClientError> {
        Ok(self.topology_and_hash_tags(topic).await?.0)
    }

    pub(super) async fn topology_and_hash_tags(&self, topic: &str) -> Result<(Topic, bool), ClientError> {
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
        let hash_tags = topic.hash_tags;
        Ok((Topic { cluster, ..Topic::from_proto(topic) }, hash_tags))
    }

    pub(super) fn cluster(&self) -> Bytes {
        self.inner.shared.look(|state| state.core.cluster().clone())
    }

    /// What brokers call this topic, unless its cluster is gone.
    pub(super) fn id_of(&self, topic: &Topic) -> Result<u64, ClientError> {
        self.inner.shared.look(|state| state.core.check_topic(topic)).map(|()| topic.id.0)
    }

    /// Refreshes the broker addresses and the leaders of the topics in use. The client also learns these automatically
    /// from new connections, topology pushes and redirects.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`].
    pub async fn refresh_topology(&self) -> Result<(), ClientError> {
        let timeout = self.inner.config.call_timeout;
        await_response(&self.inner.shared, |state, now| state.core.refresh_topology(now, timeout)).await.map(drop)
    }

    /// Returns a partition's first and last offsets and, if given a time (Unix time in milliseconds), the offset for
    /// it.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`].
    pub async fn list_offsets(
        &self,
        topic: &Topic,
        partition: u32,
        timestamp_ms: Option<i64>,
    ) -> Result<Offsets, ClientError> {
        let bounds = self.bounds(topic, partition, timestamp_ms).await?;
        Ok(Offsets { earliest: bounds.earliest, high_watermark: bounds.high_watermark, at: bounds.at })
    }

    /// Reads a partition once, starting at `offset`. Returns up to `max_bytes` of batches (0 means 1 MiB; at least one
    /// batch regardless of size), waiting up to `max_wait` (at most 30 s) for the first. Use a [`Reader`] to follow a
    /// partition.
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
        let asked = proto::Fetch {
            topic_id: self.id_of(topic)?,
            partition,
            offset: offset.0,
            max_bytes,
            max_wait_ms,
            ..Default::default()
        };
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

    /// Opens a reader for a topic. Fails, naming the partitions concerned, unless every requested partition is reached
    /// within `call_timeout`.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::OffsetOutOfRange`], [`ClientError::Unavailable`],
    /// [`ClientError::InvalidArgument`].
    pub async fn reader(&self, topic: &str, config: ReaderConfig) -> Result<Reader, ClientError> {
        let topic = self.topology(topic).await?;
        Reader::open(self, topic, &config, self.inner.config.call_timeout).await
    }

    /// Opens a worker for a queue or stream, creating its group if necessary. Fails unless every partition is reached
    /// within `call_timeout`.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Refused`], [`ClientError::Unavailable`],
    /// [`ClientError::InvalidArgument`].
    pub async fn worker(&self, topic: &str, config: WorkerConfig) -> Result<Worker, ClientError> {
        config.check()?;
        Worker::open(self, self.topology(topic).await?, config).await
    }

    /// Looks up a queue or stream and returns a handle for managing its work groups.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`].
    pub async fn work_groups(&self, topic: &str) -> Result<WorkGroups, ClientError> {
        self.admin().refresh_metadata().await?;
        Ok(WorkGroups::new(self.clone(), self.topology(topic).await?))
    }

    pub(super) fn timeout(&self) -> Duration {
        self.inner.config.call_timeout
    }

    /// Publishes one encoded batch as is, without copying it. The batch is retried only when the broker reports that it
    /// was not applied, and the caller is responsible for sequence numbers. Returns the first record's receipt.
    /// [`Ack::None`] waits for the response too if this client's topology shows that the topic has a `min_ack`.
    ///
    /// # Errors
    /// [`ClientError::OutcomeUnknown`] if an attempt got no response; [`ClientError::RecordTooLarge`] if the batch
    /// exceeds the frame limit; otherwise as [`Producer::send`].
    pub async fn publish_batch(
        &self,
        topic: &Topic,
        partition: u32,
        batch: Bytes,
        ack: Ack,
    ) -> Result<Receipt, ClientError> {
        self.publish_batch_within(topic, partition, batch, ack, self.timeout()).await.map(|(receipt, _)| receipt)
    }

    /// Like [`publish_batch`](Self::publish_batch), with this timeout instead of `call_timeout`.
    ///
    /// # Errors
    /// As [`publish_batch`](Self::publish_batch).
    pub async fn publish_batch_within(
        &self,
        topic: &Topic,
        partition: u32,
        batch: Bytes,
        ack: Ack,
        timeout: Duration,
    ) -> Result<(Receipt, Repeats), ClientError> {
        BatchHeader::parse(&batch).map_err(|error| ClientError::InvalidArgument(error.to_string()))?;
        let limit = MAX_BATCH_BYTES.min(topic.max_batch_bytes as usize);
        if batch.len() > limit {
            return Err(ClientError::RecordTooLarge { bytes: batch.len(), limit });
        }
        let ack = if ack == Ack::None { self.inner.shared.look(|state| state.core.ack_for(topic, ack)) } else { ack };
        let publish = proto::Publish {
            topic_id: self.id_of(topic)?,
            partition,
            ack: ack.to_proto() as i32,
            partitioning_version: topic.partitioning_version,
        };
        if ack == Ack::None {
            self.tell(&publish, batch).await?;
            return Ok((
                Receipt { partition, offset: None, append_time_ms: None, duplicate: false },
                Repeats::default(),
            ));
        }
        let (ok, repeats) =
            self.exchange::<proto::Publish, proto::PublishOk>(&publish, Some(batch), timeout, Resend::Never).await?;
        let (offset, append_time_ms) = (Some(Offset(ok.base_offset)), Some(ok.append_time_ms));
        Ok((Receipt { partition, offset, append_time_ms, duplicate: ok.duplicate }, Repeats::decode(&repeats)))
    }

    /// Closes the client for all clones and handles: in-flight operations fail, and the connections are closed
    /// gracefully.
    pub fn close(&self) {
        let beside = self.inner.shared.with(|state, now| {
            state.close(now);
            state.beside.take()
        });
        beside.iter().flatten().filter_map(Weak::upgrade).for_each(|inner| Self { inner }.close());
    }

    /// Closes the client like [`close`](Self::close) and waits up to a second for its connections to close. Call this
    /// before exiting: the kernel still sends written TCP data after the process exits, but unsent QUIC data is lost.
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

    /// Like [`Self::call`], with payloads.
    pub(super) async fn call_with<B: Body, A: Body>(
        &self,
        message: &B,
        payload: Option<Bytes>,
        resend: Resend,
    ) -> Result<(A, Bytes), ClientError> {
        self.exchange(message, payload, self.inner.config.call_timeout, resend).await
    }

    /// A call; gives the answer's body and payload.
    pub(super) async fn exchange<B: Body, A: Body>(
        &self,
        message: &B,
        payload: Option<Bytes>,
        timeout: Duration,
        resend: Resend,
    ) -> Result<(A, Bytes), ClientError> {
        let call = Call { message, payload, timeout, resend };
        let (body, payload) = dispatch(&self.inner.shared, self.inner.local.as_ref(), call).await?.into_body::<A>()?;
        if body.may_be_stale() {
            self.inner.stale_reads.fetch_add(1, Ordering::Relaxed);
        }
        Ok((body, payload))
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
pub(super) fn seed() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    // Forked processes inherit the same random state.
    RandomState::new().hash_one((std::process::id(), Instant::now()))
}
