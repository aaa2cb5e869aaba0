//! The worker's handle.

use std::sync::Arc;
use std::time::Duration;

use lockgate_wire::ErrorKind;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};

use super::client::{Client, seed};
use super::message::{Message, Settlement};
use super::work_groups::WorkGroups;
use crate::core::{Next, Progress, ReaderKey, Topic, WorkerAccess};
use crate::error::ClientError;
use crate::work::{SettleError, WorkerConfig, WorkerReport};

/// Leases messages from a work group, over all partitions of a queue or stream, including those added later. Created by
/// [`Client::worker`].
///
/// The workers of a group share its messages, and each message is delivered at least once. Leases survive leader changes,
/// and reconnects within the broker's reconnect grace.
///
/// Prefetched messages are requeued before their lease expires, so waiting in the buffer never counts as a failure.
///
/// Dropping a worker [stops](Self::stop) it without waiting for anything; prefer [`close`](Self::close).
pub struct Worker {
    member: Arc<Member>,
    topic: Topic,
    ready: Arc<Notify>,
    /// A message that may crash workers, while its start is announced by extending its lease. The broker then knows
    /// which message to blame if the application crashes.
    starting: Option<(Message, Settlement, Instant)>,
}

/// How long a message waits for the announcement of its start. An unreachable partition must not hold up the others.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);

/// Keeps a worker's state alive for as long as the worker, one of its messages or one of their futures exists.
pub(super) struct Member {
    pub(super) client: Client,
    pub(super) key: ReaderKey,
}

impl Member {
    pub(super) fn with<R>(&self, work: impl FnOnce(&mut WorkerAccess<'_>) -> R) -> Option<R> {
        self.client.inner.shared.with(|state, now| state.core.worker(now, self.key).as_mut().map(work))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.client.inner.shared.with(|state, now| {
            state.opened.remove(&self.key);
            state.ready.remove(&self.key);
            state.core.remove_reader(now, self.key);
            state.settles.retain(|id, _| id.worker != self.key);
        });
    }
}

impl Worker {
    pub(super) async fn open(client: &Client, topic: Topic, config: WorkerConfig) -> Result<Self, ClientError> {
        match Self::subscribe(client, &topic, &config).await {
            Err(ClientError::Refused(error)) if error.kind == ErrorKind::GroupNotFound => {
                WorkGroups::new(client.clone(), topic.clone()).create(&config.group, [].into()).await?;
                Self::subscribe(client, &topic, &config).await
            }
            result => result,
        }
    }

    async fn subscribe(client: &Client, topic: &Topic, config: &WorkerConfig) -> Result<Self, ClientError> {
        let (sender, opened) = oneshot::channel();
        let ready = Arc::new(Notify::new());
        let key = client.inner.shared.with(|state, now| {
            let key = state.core.open_worker(now, topic.clone(), config.clone(), seed().max(1), client.timeout())?;
            state.opened.insert(key, sender);
            state.ready.insert(key, Arc::clone(&ready));
            Ok::<_, ClientError>(key)
        })?;
        // From here on, dropping the future unsubscribes.
        let member = Arc::new(Member { client: client.clone(), key });
        opened.await.map_err(|_| ClientError::Closed)??;
        Ok(Self { member, topic: topic.clone(), ready, starting: None })
    }

    /// Returns the worker's topic as it was when the worker opened.
    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    /// Waits for the next message. Returns `None` after [`stop`](Self::stop) or an error. Cancel-safe.
    ///
    /// # Errors
    /// An error ends the worker: [`ClientError::NotFound`] if the topic was deleted, [`ClientError::Refused`] if the
    /// group was deleted, a permission was revoked or a broker's subscription limit has held for `call_timeout`,
    /// [`ClientError::Closed`]. An unavailable partition is not an error; the worker resubscribes automatically.
    pub async fn next(&mut self) -> Option<Result<Message, ClientError>> {
        // A caller that always finds a message must let the connection's tasks run.
        tokio::task::consume_budget().await;
        loop {
            if let Some((_, announced, deadline)) = &mut self.starting {
                let is_lost = matches!(timeout_at(*deadline, announced).await, Ok(Err(SettleError::LeaseLost)));
                if let Some((message, ..)) = self.starting.take().filter(|_| !is_lost) {
                    return Some(Ok(message));
                }
            }
            match self.member.with(|worker| worker.take())? {
                Next::Message(leased) => {
                    let (is_suspect, message) = (leased.is_suspect, Message::new(Arc::clone(&self.member), leased));
                    if !is_suspect {
                        return Some(Ok(message));
                    }
                    let announced = message.extend(message.lease());
                    self.starting = Some((message, announced, Instant::now() + ANNOUNCE_TIMEOUT));
                }
                Next::Empty => self.ready.notified().await,
                Next::Failed(error) => return Some(Err(error)),
                Next::Finished => return None,
            }
        }
    }

    /// If a partition is currently unavailable, returns its number and the reason as text.
    pub fn unavailable(&self) -> Option<String> {
        self.member.with(|worker| worker.unavailable())?
    }

    /// Returns the outcomes of the settles that have completed so far.
    pub fn report(&self) -> WorkerReport {
        self.member.with(|worker| worker.report()).unwrap_or_default()
    }

    /// Stops deliveries and requeues the prefetched messages. Messages that the application holds stay leased.
    pub fn stop(&mut self) {
        self.member.with(|worker| worker.stop());
        self.starting = None;
    }

    /// Shuts down gracefully: [stops](Self::stop), waits up to `grace` for the application to settle or drop its
    /// messages, waits up to `call_timeout` for the responses, and unsubscribes. Messages that are still unsettled then
    /// are requeued without counting as a failure.
    pub async fn close(mut self, grace: Duration) -> WorkerReport {
        self.stop();
        self.wait_until(grace, |progress| progress.held == 0).await;
        let timeout = self.member.client.timeout().saturating_add(CALL_TIMEOUT_MARGIN);
        self.wait_until(timeout, |progress| progress.settling + progress.subscribing == 0).await;
        self.member.with(|worker| worker.close());
        self.report()
    }

    async fn wait_until(&self, limit: Duration, is_done: impl Fn(Progress) -> bool) {
        let done = async {
            while !self.member.with(|worker| worker.watch()).is_none_or(&is_done) {
                self.ready.notified().await;
            }
        };
        let _ = tokio::time::timeout(limit, done).await;
    }
}

/// Lets a settle that was issued just before a close time out first, so that the report includes it.
const CALL_TIMEOUT_MARGIN: Duration = Duration::from_secs(2);

impl Drop for Worker {
    fn drop(&mut self) {
        self.stop();
    }
}
