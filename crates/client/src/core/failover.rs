//! Replaces a silent connection before leases or a group membership run out.
//!
//! Three missed heartbeats take too long for that. So a connection that carries extensions or group heartbeats is
//! pinged when it is quiet, and replaced if there is no response. Behind a load balancer, the new one may reach another
//! gateway. The old one stays open for a while: if its broker was only slow, a close would start the reconnect grace.

use std::collections::BTreeMap;

use lockgate_wire::{MonoTime, OutFrame, proto};

use super::call::Calls;
use super::context::{Context, Owner};
use super::ids::{LinkId, Way};
use super::io::Output;
use super::link::MISSED_HEARTBEATS;
use super::timers::{Alarm, TimerKey};

const CHECK_MS: u64 = 500;
/// How long a connection is watched after such a request.
const WATCH_MS: u64 = 10_000;
const PING_AFTER_MS: u64 = 1_000;
const PING_TIMEOUT_MS: u64 = 3_000;

#[derive(Debug)]
struct Watch {
    until: MonoTime,
    pinged_at: Option<MonoTime>,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Failover {
    alarm: Alarm,
    checked_at: MonoTime,
    watched: BTreeMap<Way, Watch>,
    /// Replaced connections, and when to close each.
    abandoned: Vec<(LinkId, MonoTime)>,
}

impl Failover {
    pub(super) fn has_abandoned(&self, link: LinkId) -> bool {
        self.abandoned.iter().any(|(id, _)| *id == link)
    }
}

/// A request was sent whose response must not be late.
pub(super) fn watch(context: &mut Context, way: Way) {
    let until = context.now.mono.plus_ms(WATCH_MS);
    context.failover.watched.entry(way).or_insert(Watch { until, pinged_at: None }).until = until;
    schedule(context);
}

fn schedule(Context { failover, timers, now, .. }: &mut Context) {
    if !failover.watched.is_empty() || !failover.abandoned.is_empty() {
        failover.alarm.arm(timers, TimerKey::Failover, now.mono.plus_ms(CHECK_MS));
    }
}

/// Pings the quiet connections. Returns those to replace, with the reason.
pub(super) fn check(context: &mut Context, calls: &Calls) -> Vec<(Way, String)> {
    let (now, mut silent) = (context.now.mono, Vec::new());
    context.failover.alarm.fired();
    // After a pause of this process, the response may not have been read yet.
    let was_paused = now.ms_since(std::mem::replace(&mut context.failover.checked_at, now)) > 3 * CHECK_MS;
    let mut watched = std::mem::take(&mut context.failover.watched);
    watched.retain(|way, watch| now < watch.until && context.brokers.is_up(*way));
    for (&way, watch) in &mut watched {
        let link = context.brokers.link_or_home(Some(way));
        let (heard_at, heartbeat_ms) = (link.heard_at().unwrap_or(now), link.heartbeat_ms());
        let silent_ms = now.ms_since(heard_at);
        watch.pinged_at.take_if(|at| was_paused || *at <= heard_at);
        if watch.pinged_at.is_none() && silent_ms >= PING_AFTER_MS {
            watch.pinged_at = Some(now);
            let id = context.new_id();
            context.send(way, OutFrame::request(id, &proto::Ping {}));
        } else if watch.pinged_at.is_some_and(|at| now.ms_since(at) >= PING_TIMEOUT_MS)
            && (silent_ms >= heartbeat_ms * 3 / 2 || !has_writes(context, calls, way))
            && let Some(id) = context.brokers.link_mut(way).and_then(|link| link.abandon_session())
        {
            context.failover.abandoned.push((id, now.plus_ms(heartbeat_ms * MISSED_HEARTBEATS)));
            silent.push((way, format!("the broker was silent for {silent_ms} ms")));
        }
    }
    context.failover.watched = watched;
    close_abandoned(context, now);
    schedule(context);
    silent
}

/// A broker that applies backpressure to writes reads no pings, but still sends its own heartbeats.
fn has_writes(context: &Context, calls: &Calls, way: Way) -> bool {
    context.requests_on(way).any(|owner| match owner {
        Owner::Batch(..) => true,
        Owner::Call(id) => !calls.may_resend(*id),
        _ => false,
    })
}

/// Closes the replaced connections that are due by this time.
pub(super) fn close_abandoned(context: &mut Context, by: MonoTime) {
    let due = context.failover.abandoned.extract_if(.., |(_, at)| *at <= by);
    context.outputs.extend(due.map(|(link, _)| Output::Close { link }));
}
