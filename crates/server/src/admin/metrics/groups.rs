//! The metrics of work groups and consumer groups.

use lockgate_engine::DropReason;
use lockgate_wire::proto::SettleAction;

use super::table::{counter, gauge, topic};
use super::{Metric, MetricKind, Source};

/// A series for each of these indexes of [`DropReason::ALL`].
macro_rules! drops {
    ($($index:literal),+) => { [$((DropReason::ALL[$index].name(), |p| p.engine.work.drops[$index])),+] };
}
const _: () = assert!(DropReason::ALL.len() == 10, "each reason needs its series below");

pub(super) const GROUP_METRICS: &[Metric] = &[
    Metric {
        name: "lockgate_work_messages",
        kind: MetricKind::Gauge,
        label: Some("state"),
        help: "Unsettled messages in the partitions led here, once per work group; `dead` is the dead-letter backlog.",
        source: Source::Labelled(&[
            ("ready", |p| p.engine.work.gauges.ready),
            ("delayed", |p| p.engine.work.gauges.delayed),
            ("leased", |p| p.engine.work.gauges.leased),
            ("blocked", |p| p.engine.work.gauges.blocked),
            ("dead", |p| p.engine.work.gauges.dead),
        ]),
    },
    gauge("lockgate_work_members", "Workers, once per partition.", |p| p.engine.work.gauges.members),
    counter("lockgate_work_deliveries_total", "Messages leased.", |p| p.engine.work.deliveries),
    counter("lockgate_work_redeliveries_total", "Messages leased that may have been delivered before.", |p| {
        p.engine.work.redeliveries
    }),
    Metric {
        name: "lockgate_work_settles_total",
        kind: MetricKind::Counter,
        label: Some("action"),
        help: "Leases settled.",
        source: Source::Labelled(&[
            ("ack", |p| p.engine.work.settles[SettleAction::Ack as usize]),
            ("requeue", |p| p.engine.work.settles[SettleAction::Requeue as usize]),
            ("retry", |p| p.engine.work.settles[SettleAction::Retry as usize]),
            ("fail", |p| p.engine.work.settles[SettleAction::Fail as usize]),
        ]),
    },
    counter("lockgate_work_stale_settles_total", "Settles of a tag that was no live lease of the worker.", |p| {
        p.engine.work.stale_settles
    }),
    counter("lockgate_work_expired_leases_total", "Leases that reached their deadline.", |p| {
        p.engine.work.expired_leases
    }),
    Metric {
        name: "lockgate_work_dead_total",
        kind: MetricKind::Counter,
        label: Some("reason"),
        help: "Messages that died. Without a dead-letter topic they are dropped.",
        source: Source::Labelled(&[
            ("rejected", |p| p.engine.work.deaths[0]),
            ("max_attempts", |p| p.engine.work.deaths[1]),
            ("expired", |p| p.engine.work.deaths[2]),
            ("malformed", |p| p.engine.work.deaths[3]),
            ("overflow", |p| p.engine.work.deaths[4]),
        ]),
    },
    Metric {
        name: "lockgate_dropped_messages_total",
        kind: MetricKind::Counter,
        label: Some("reason"),
        help: "Accepted messages that a work group or an exchange gave up without an acknowledgement or a dead letter.",
        source: Source::Labelled(&drops![0, 1, 2, 3, 4, 5, 6, 7, 8, 9]),
    },
    counter("lockgate_work_dead_lettered_total", "Dead messages committed to a dead-letter topic.", |p| {
        p.engine.work.dead_lettered
    }),
    topic("lockgate_topic_work_ready", "Ready messages in the partitions led here. Needs metrics.per_topic.", |t| {
        t.work.ready
    }),
    topic("lockgate_topic_work_leased", "Leased messages in those partitions.", |t| t.work.leased),
    topic("lockgate_topic_work_dead", "Dead messages there that wait for their dead-letter topic.", |t| t.work.dead),
    gauge("lockgate_groups", "Consumer groups with members that this broker coordinates.", |p| p.engine.groups.active),
    gauge("lockgate_group_members", "Their members.", |p| p.engine.groups.members),
    gauge(
        "lockgate_group_unowned_partitions",
        "Partitions that wait for a member to release them. Alert if this lasts.",
        |p| p.engine.groups.unowned_partitions,
    ),
    counter("lockgate_group_rebalances_total", "Changes of a consumer group's assignment.", |p| {
        p.engine.groups.rebalances
    }),
    counter("lockgate_group_timeouts_total", "Members removed at their session timeout.", |p| p.engine.groups.timeouts),
    counter("lockgate_group_commits_total", "Offset commits of consumer groups.", |p| p.engine.groups.commits),
];
