//! The `telemetry.*` settings.

use std::time::Duration;

use lockgate_wire::NodeId;

/// The destination and interval of metric exports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Telemetry {
    /// Host and port of the collector.
    pub collector: String,
    /// The export interval.
    pub every: Duration,
    /// The exporting node.
    pub node: NodeId,
}
