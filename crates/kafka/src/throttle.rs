//! Slows a producer to its own and its tenant's publish rates, without letting its requests time out.
//!
//! A Produce request passes the rate as a whole, and its response says how long to pause. The next one waits unapplied
//! if it comes sooner. Clients resend a late request and so duplicate its records, which is why one that is about to
//! time out passes on credit. If no credit is left, the connection closes with the request unapplied.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use lockgate_catalog::ClusterView;
use lockgate_catalog::access::quota::Quota;
use lockgate_catalog::access::tenant::tenant_of;
use lockgate_wire::batch::BatchHeader;
use lockgate_wire::{MonoTime, TopicId, proto};

use crate::context::{Cx, TypedCall};
use crate::delivery_credit::{ALLOWANCE_MS, DeliveryCredit};
use crate::errors::{Fatal, Result};

/// The bounds for a request's own timeout, which most clients also use for their socket.
const TIMEOUT_MS_MIN: i32 = 5_000;
const TIMEOUT_MS_MAX: i32 = 30_000;
/// The most that a client is assumed to send ahead.
const PIPELINE_BYTES: u64 = 32 << 20;
/// librdkafka ignores throttle times. It has a longer timeout, and sends only what its socket and a proxy's take.
const LIBRDKAFKA_TIMEOUT_MS: u64 = 60_000;
const LIBRDKAFKA_PIPELINE_BYTES: u64 = 16 << 20;
/// Kafka's default `socket.receive.buffer.bytes`. Requests would age in an autotuned buffer.
const RECEIVE_BUFFER_BYTES: usize = 100 << 10;
/// The buffer is limited after a hold of this length, which fills it and closes the TCP window. With an open window, the
/// kernel would drop what exceeds the new limit, and the sender's retransmissions would back off for many seconds.
const FILL_MS: u64 = 500;
/// The resolution of a backlog's history.
const STEP_MS: u64 = 1_000;
/// A backlog ends when nothing has been throttled for this long.
const CAUGHT_UP_MS: u64 = 5_000;
/// The longest pause for other connections' debt, which a Java producer's credit can raise to minutes.
const SHARED_PAUSE_MS_MAX: u64 = 25_000;
/// A connection pauses for its own bytes as if it had this part of the rate, so that this many cannot outrun the rate.
const OWN_RATE_PART: u64 = 16;

/// Estimates how long a connection's requests have waited in its socket.
#[derive(Default)]
pub(crate) struct Backlog {
    pub(crate) is_librdkafka: bool,
    /// Set for the Java client.
    delivery: Option<DeliveryCredit>,
    throttled_at: MonoTime,
    passed_bytes: u64,
    /// When the connection's part of the rate will have paid for its own bytes.
    own_paid_at: MonoTime,
    /// Earlier values of `passed_bytes`. The next request was not sent before the first of these times.
    history: VecDeque<(MonoTime, u64)>,
    /// Set by the first long hold, to whether the buffer has yet to be limited.
    limits_buffer: Option<bool>,
}

impl Backlog {
    /// Recognizes the software name in an ApiVersions request.
    pub(crate) fn identify(&mut self, request: &[u8]) {
        let names = |name: &[u8]| request.windows(name.len()).take(1_024).any(|part| part == name);
        self.is_librdkafka |= names(b"rdkafka") || names(b"confluent-kafka");
        if names(b"apache-kafka-java") {
            self.delivery.get_or_insert_default();
        }
    }

    /// The throttle time for a debt.
    pub(crate) fn pause_ms(&self, now: MonoTime, debt_ms: u64) -> u64 {
        if let Some(credit) = &self.delivery {
            return credit.pause_ms(now, debt_ms);
        }
        // Every connection pauses for the debt that exceeds a Java producer's allowance.
        let max_ms = self.own_paid_at.ms_since(now).max(SHARED_PAUSE_MS_MAX) + debt_ms.saturating_sub(ALLOWANCE_MS);
        debt_ms.min(max_ms)
    }

    /// Adds bytes to the connection's own part of the debt. `rate` is in bytes per second.
    fn owe(&mut self, now: MonoTime, bytes: u64, rate: u64) {
        let own_ms = self.own_paid_at.ms_since(now) + bytes * OWN_RATE_PART * 1_000 / rate.max(1);
        self.own_paid_at = now.plus_ms(own_ms.min(ALLOWANCE_MS));
    }

    /// Returns the limit once.
    pub(crate) fn take_buffer_limit(&mut self) -> Option<usize> {
        std::mem::take(self.limits_buffer.as_mut()?).then_some(RECEIVE_BUFFER_BYTES)
    }

    /// An upper bound for the age of the next request.
    fn age_ms(&mut self, now: MonoTime) -> u64 {
        // librdkafka does not pause, so its silence may be a stalled connection in which requests keep aging.
        let caught_up_ms = if self.is_librdkafka { LIBRDKAFKA_TIMEOUT_MS } else { CAUGHT_UP_MS };
        if now.ms_since(self.throttled_at) >= caught_up_ms {
            self.history.clear();
        }
        if self.history.back().is_none_or(|(at, _)| now.ms_since(*at) >= STEP_MS) {
            self.history.push_back((now, self.passed_bytes));
        }
        let ahead = if self.is_librdkafka { LIBRDKAFKA_PIPELINE_BYTES } else { PIPELINE_BYTES };
        while let Some(&(at, bytes)) = self.history.get(1)
            && (bytes + ahead <= self.passed_bytes || now.ms_since(at) >= LIBRDKAFKA_TIMEOUT_MS)
        {
            self.history.pop_front();
        }
        now.ms_since(self.history[0].0)
    }

    fn passed(&mut self, now: MonoTime, bytes: u64, held_ms: u64, debt_ms: u64) {
        if let Some(credit) = &mut self.delivery {
            credit.passed(now, bytes, debt_ms);
        }
        self.passed_bytes += bytes;
        if held_ms + debt_ms > 0 {
            self.throttled_at = now;
        }
        if held_ms >= FILL_MS && self.is_librdkafka {
            self.limits_buffer.get_or_insert(true);
        }
    }
}

/// The lower of the login's rate and this tenant's.
fn publish_rate(cx: &Cx, view: &ClusterView, tenant: &str) -> Option<u64> {
    let of_login = cx.with(|state| {
        let own = state.login.principal.as_ref()?;
        view.access.quotas.limit(own.kind(), &own.name, Quota::PublishRate)
    });
    let of_tenant = view.access.tenants.get(tenant).and_then(|one| one.quotas.get(Quota::PublishRate.name()));
    of_login.into_iter().chain(of_tenant.copied()).min()
}

/// One Produce request's passage through the rates of its login and of its topics' tenants.
pub(crate) struct Clearance {
    /// `None`: the client expects no response.
    timeout_ms: Option<u64>,
    /// The request's bytes by tenant. Short names, which are in the login's tenant, count under `None`.
    unpaid_bytes: BTreeMap<Option<String>, u64>,
    /// The tenant that was paid last.
    tenant: String,
    has_submitted: bool,
}

impl Clearance {
    pub(crate) fn new(cx: &Cx, topics: impl Iterator<Item = (Option<String>, usize)>, timeout_ms: Option<i32>) -> Self {
        let mut unpaid_bytes = BTreeMap::new();
        topics.for_each(|(tenant, bytes)| *unpaid_bytes.entry(tenant).or_default() += bytes as u64);
        let timeout_ms = timeout_ms.map(|ms| match cx.with(|state| state.backlog.is_librdkafka) {
            true => LIBRDKAFKA_TIMEOUT_MS,
            false => ms.clamp(TIMEOUT_MS_MIN, TIMEOUT_MS_MAX) as u64,
        });
        Self { timeout_ms, unpaid_bytes, tenant: String::new(), has_submitted: false }
    }

    /// Waits until a topic's batches may be submitted.
    pub(crate) async fn topic(
        &mut self,
        cx: &Cx,
        view: &ClusterView,
        id: u64,
        named_tenant: Option<String>,
        batches: &[(i32, Bytes)],
    ) -> Result<()> {
        let own_bytes: u64 = batches.iter().map(|(_, batch)| batch.len() as u64).sum();
        let unpaid = self.unpaid_bytes.entry(named_tenant).or_default();
        let bytes = std::mem::replace(unpaid, unpaid.saturating_sub(own_bytes)).max(own_bytes);
        if let Some(name) = view.topic(TopicId(id)).and_then(|topic| tenant_of(&topic.name))
            && let Some(rate) = publish_rate(cx, view, name)
            && name != self.tenant
        {
            self.wait(cx, name, id, bytes, batches).await?;
            cx.with(|state| state.backlog.owe(cx.clock.now(), bytes, rate));
        }
        self.has_submitted = true;
        Ok(())
    }

    async fn wait(&mut self, cx: &Cx, tenant: &str, topic_id: u64, bytes: u64, batches: &[(i32, Bytes)]) -> Result<()> {
        let start = cx.clock.now();
        let headers = || batches.iter().filter_map(|(_, batch)| BatchHeader::parse(batch).ok());
        let wall_ms = cx.with(|state| state.wall.0);
        let age_of = |time: Option<i64>| wall_ms.saturating_sub(time.unwrap_or(0)).try_into().unwrap_or(0);
        let newest_ms = age_of(headers().map(|header| header.max_timestamp).max());
        let oldest_ms = age_of(headers().map(|header| header.base_timestamp).min());
        // No request is older than its newest record.
        let age_ms = cx.with(|state| state.backlog.age_ms(start).min(newest_ms));
        let due_ms =
            cx.with(|state| state.backlog.delivery.as_mut().map_or(u64::MAX, |one| one.arrived(start, oldest_ms)));
        // The rest of the timeout is for replication.
        let hold_ms = self.timeout_ms.map_or(u32::MAX, |ms| (ms - ms / 6).saturating_sub(age_ms).min(due_ms) as u32);
        let check = proto::CheckQuota { topic_id, is_read: false, bytes: Some(bytes), hold_ms: Some(hold_ms) };
        let call: TypedCall<proto::CheckQuotaOk> = cx.call(check);
        if let Some(ms) = self.timeout_ms.filter(|_| !self.has_submitted) {
            cx.clock.until(start.plus_ms((ms - ms / 15).saturating_sub(age_ms).max(STEP_MS)), || call.is_done()).await;
            if !call.is_done() {
                return Err(Fatal(format!(
                    "the login or tenant {tenant} is too far above its publish_rate quota to serve it within {ms} ms; \
                     slow its producers down, or raise the quota"
                )));
            }
        }
        // The batches report an error themselves. A forbidden topic must not clear the following ones.
        if call.await.is_ok() {
            tenant.clone_into(&mut self.tenant);
        }
        let now = cx.clock.now();
        cx.with(|state| state.backlog.passed(now, bytes, now.ms_since(start), state.throttle_ms as u64));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn librdkafka() -> Backlog {
        let mut backlog = Backlog::default();
        backlog.identify(b"librdkafka");
        backlog
    }

    #[test]
    fn requests_keep_aging_while_a_throttled_connection_is_stalled() {
        let (mut backlog, start) = (librdkafka(), MonoTime(100_000));
        assert_eq!(backlog.age_ms(start), 0);
        backlog.passed(start.plus_ms(8_000), 100_000, 8_000, 1_000);
        assert_eq!(backlog.age_ms(start.plus_ms(21_000)), 21_000);
        assert_eq!(backlog.age_ms(start.plus_ms(8_000 + LIBRDKAFKA_TIMEOUT_MS)), 0);
    }

    #[test]
    fn the_buffer_is_limited_only_after_a_hold_has_filled_it() {
        let mut backlog = librdkafka();
        backlog.passed(MonoTime(0), 1_000_000, 0, 9_000);
        assert_eq!(backlog.take_buffer_limit(), None);
        backlog.passed(MonoTime(9_000), 1_000_000, 9_000, 10_000);
        assert_eq!([(); 2].map(|()| backlog.take_buffer_limit()), [Some(RECEIVE_BUFFER_BYTES), None]);
    }
}
