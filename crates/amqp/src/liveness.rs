//! Heartbeats, and the notifications about backpressure.

use lockgate_wire::MonoTime;

use crate::codec::{ConnectionBlocked, ConnectionUnblocked, put_heartbeat};
use crate::context::Context;

/// The intervals of silence after which a client is dead. RabbitMQ notices it after two to three.
const MISSED_HEARTBEATS: u64 = 3;
/// Backpressure is normal under load, so a client is told only once its input has stalled for this long.
const BLOCKED_AFTER_MS: u64 = 1_000;

pub(crate) struct Liveness {
    /// When bytes last arrived, or the broker last refused to read.
    pub(crate) heard_at: MonoTime,
    pub(crate) written_at: MonoTime,
    stalled_since: Option<MonoTime>,
    is_blocked: bool,
}

impl Liveness {
    pub(crate) fn new(now: MonoTime) -> Self {
        Self { heard_at: now, written_at: now, stalled_since: None, is_blocked: false }
    }

    /// Fails with the reason if the client is dead.
    pub(crate) fn check_heartbeats(&self, cx: &Context) -> Result<(), String> {
        let timeout_ms = MISSED_HEARTBEATS * cx.client.heartbeat_ms;
        if timeout_ms > 0 && cx.native.clock.has_reached(self.heard_at.plus_ms(timeout_ms)) {
            return Err(format!("missed heartbeats from the client for {timeout_ms} ms"));
        }
        Ok(())
    }

    pub(crate) fn send_heartbeat(&self, cx: &mut Context) {
        let interval_ms = cx.client.heartbeat_ms / 2;
        if interval_ms > 0
            && cx.output.backlog_bytes() == 0
            && cx.native.clock.has_reached(self.written_at.plus_ms(interval_ms))
        {
            put_heartbeat(&mut cx.output.buffer);
        }
    }

    /// `has_read`: a frame has been processed since the last call.
    pub(crate) fn report_backpressure(&mut self, is_stalled: bool, has_read: bool, cx: &mut Context) {
        if has_read || !is_stalled {
            self.stalled_since = None;
        }
        let since = is_stalled.then(|| *self.stalled_since.get_or_insert(cx.now.mono));
        let alarm = cx.publisher.disk_alarm();
        let is_blocked =
            alarm.is_some() || since.is_some_and(|since| cx.native.clock.has_reached(since.plus_ms(BLOCKED_AFTER_MS)));
        if std::mem::replace(&mut self.is_blocked, is_blocked) == is_blocked || !cx.client.accepts_blocked {
            return;
        }
        if is_blocked {
            let reason = alarm
                .or(cx.publisher.obstacle())
                .unwrap_or("earlier publishes are waiting for a queue or a quota")
                .into();
            cx.output.method(0, ConnectionBlocked { reason });
        } else {
            cx.output.method(0, ConnectionUnblocked {});
        }
    }
}
