//! A member's background task. It sends heartbeats and commits however long the application takes over a record.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lockgate_wire::{ErrorKind, MonoTime, proto};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::core::group::{Heartbeat, Membership};
use crate::core::{Resend, Topic};
use crate::error::ClientError;
use crate::shell::Client;

/// The pause before a request is repeated because it failed or had no new result.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The state that a reader shares with its background task.
pub(super) struct Session {
    pub(super) client: Client,
    /// Locked before the client's state, never after it.
    member: Mutex<Membership>,
    /// Wakes the callers of [`Session::until`].
    changed: Notify,
    /// Wakes the application: the membership has changed, or a partition has an item.
    pub(super) ready: Arc<Notify>,
}

enum Lookup {
    Topic(Topic),
    Group(proto::DescribeGroup),
}

impl Session {
    pub(super) fn new(client: Client, member: Membership) -> Self {
        Self { client, member: Mutex::new(member), changed: Notify::new(), ready: Arc::default() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Membership> {
        self.member.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn call_timeout(&self) -> Duration {
        self.client.inner.config.call_timeout.max(Duration::from_millis(crate::core::ATTEMPT_MIN_MS))
    }

    /// Changes the membership for the application, and wakes the background task if that gives it work.
    pub(super) fn with<R>(&self, change: impl FnOnce(&mut Membership, MonoTime) -> R) -> R {
        let mut member = self.lock();
        let result = change(&mut member, self.client.inner.shared.now().mono);
        if member.take_work() {
            self.changed.notify_waiters();
        }
        result
    }

    /// Changes the membership and wakes every waiter.
    fn update<R>(&self, change: impl FnOnce(&mut Membership, MonoTime) -> R) -> R {
        let result = self.with(change);
        self.changed.notify_waiters();
        self.ready.notify_one();
        result
    }

    /// Waits until `check` returns a value.
    pub(super) async fn until<R>(&self, check: impl Fn(&Membership) -> Option<R>) -> R {
        loop {
            let changed = self.changed.notified();
            if let Some(result) = check(&self.lock()) {
                return result;
            }
            changed.await;
        }
    }

    /// Waits for the requested commits, up to the call timeout.
    pub(super) async fn committed(&self) -> Result<(), ClientError> {
        let limit = self.call_timeout();
        timeout(limit, self.until(Membership::commit_outcome)).await.unwrap_or_else(|_| {
            let last = format!("the group's coordinator did not confirm the commit within {limit:?}");
            Err(ClientError::OutcomeUnknown { last })
        })
    }

    /// Keeps the member in its group until it closes or fails, then commits and leaves. Returns the commit's result.
    pub(super) async fn run(self: Arc<Self>, commit_interval: Option<Duration>) -> Result<(), ClientError> {
        let _closed = CloseOnDrop(&self);
        let last_commit = async {
            self.until(|member| member.is_closing().then_some(())).await;
            self.committed().await
        };
        let result = tokio::select! {
            biased;
            result = last_commit => result,
            never = self.send_heartbeats() => match never {},
            never = self.send_commits(commit_interval) => match never {},
            never = self.look_up() => match never {},
        };
        let leave = self.lock().leave();
        // Without a coordinator the session timeout has the same effect.
        if let Some(leave) = leave.filter(|_| !result.as_ref().is_err_and(ClientError::outcome_unknown)) {
            self.leave(&leave).await;
        }
        result
    }

    async fn leave(&self, request: &proto::LeaveGroup) {
        if let Err(error) = self.client.call::<_, proto::LeaveGroupOk>(request, Resend::Safe).await {
            tracing::debug!(%error, group = request.group, "could not leave the group");
        }
    }

    async fn send_heartbeats(&self) -> Infallible {
        loop {
            let leave = self.lock().leave_after_loss();
            if let Some(leave) = leave {
                self.leave(&leave).await;
                self.until(|member| member.leave_after_loss().is_none().then_some(())).await;
            }
            let heartbeat = self.update(Membership::heartbeat);
            let Heartbeat { request, timeout, .. } = &heartbeat;
            let result = tokio::select! {
                biased;
                () = self.until(|member| member.supersedes(&heartbeat).then_some(())) => continue,
                result = self.client.exchange(request, None, *timeout, Resend::Safe) => result.map(|(ok, _)| ok),
            };
            let failed = result.as_ref().inspect_err(|error| trace_failure(request, error)).is_err();
            self.update(|member, _| member.heartbeat_done(&heartbeat, result));
            if failed {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn send_commits(&self, interval: Option<Duration>) -> Infallible {
        loop {
            let urgent = self.until(|member| member.must_commit().then_some(()));
            let _ = timeout(interval.unwrap_or(Duration::MAX), urgent).await;
            let Some(commit) = self.with(|member, _| member.commit()) else { continue };
            // The coordinator checks the ownership again, so a repeated commit is harmless.
            let result = self.client.call(&commit, Resend::Safe).await.map(|proto::CommitOffsetsOk {}| ());
            let failed = result.is_err();
            self.update(|member, _| member.commit_done(&commit, result));
            if failed {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Fetches topics that have new partitions, and the group's state for a reader that stops at the end.
    async fn look_up(&self) -> Infallible {
        let next = |member: &Membership| match member.assignment().outdated_topic() {
            Some(topic) => Some(Lookup::Topic(topic.clone())),
            None => member.describe().map(Lookup::Group),
        };
        loop {
            match self.until(next).await {
                Lookup::Topic(known) => match self.client.topology(&known.name).await {
                    Ok(topic) => self.update(|member, _| member.learn(&topic)),
                    Err(ClientError::Unavailable { .. }) => {}
                    Err(error) => self.update(|member, _| member.fail(error)),
                },
                Lookup::Group(request) => {
                    let result = self.client.call(&request, Resend::Safe).await;
                    self.update(|member, _| member.described(result));
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

fn trace_failure(request: &proto::GroupHeartbeat, error: &ClientError) {
    let proto::GroupHeartbeat { group, member, .. } = request;
    if error.kind() == ErrorKind::MemberUnknown.name() {
        tracing::warn!(group, member, "removed from the group after a timeout");
    } else {
        tracing::info!(group, member, %error, "heartbeat failed");
    }
}

/// Ends a reader on another runtime when the task's own runtime shuts down.
struct CloseOnDrop<'a>(&'a Session);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.update(|member, _| member.fail(ClientError::Closed));
    }
}
