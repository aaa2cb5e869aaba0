//! Lockgate itself, by its own generator, which starts a broker for each load.

use std::process::Command;

use serde_json::Value;

use crate::load::{Load, Measured};
use crate::{Result, Row};

/// Publishes with a sync before every answer and with one a second, and reads.
pub fn measure(program: &str, load: Load) -> Result<Vec<Row>> {
    let read = run(program, "consume", load, "always")?["records_per_second"].as_f64();
    let levels = [("always", "on the device"), ("interval:1000", "in memory, on the device within a second")];
    levels
        .into_iter()
        .map(|(fsync, durability)| {
            let report = run(program, "produce", load, fsync)?;
            let number = |value: &Value| value.as_f64().ok_or_else(|| format!("unexpected report: {report}"));
            let published = Measured {
                per_second: number(&report["records_per_second"])?,
                p50_us: number(&report["latency_us"]["p50"])? as u64,
                p99_us: number(&report["latency_us"]["p99"])? as u64,
            };
            Ok(Row { broker: "Lockgate", durability, published, read_per_second: read })
        })
        .collect()
}

/// Returns the messages per second that one worker leases and durably acknowledges from a filled queue.
pub fn lease_and_ack(program: &str, load: Load) -> Result<f64> {
    let records = load.records.to_string();
    let mut command = Command::new(program);
    command.args(["--json", "bench", "queue", "--no-memory", "--records", &records, "--backlog", &records]);
    command.args(["--size", &load.size.to_string(), "--prefetch", &load.prefetch.to_string()]);
    let report = report(command, program, "queue")?;
    Ok(report["backlog_records_per_second"].as_f64().ok_or_else(|| format!("unexpected report: {report}"))?)
}

fn run(program: &str, what: &str, load: Load, fsync: &str) -> Result<Value> {
    let Load { records, size, in_flight, .. } = load;
    let mut command = Command::new(program);
    command.args(["--json", "bench", what, "--own", "--idempotent", "off", "--fsync", fsync]);
    command.args(["--records", &records.to_string(), "--size", &size.to_string()]);
    command.args(["--in-flight", &in_flight.to_string()]);
    report(command, program, what)
}

fn report(mut command: Command, program: &str, what: &str) -> Result<Value> {
    let output =
        command.output().map_err(|error| format!("{program}: {error}; build it, or name it with --lockgate"))?;
    if !output.status.success() {
        return Err(format!("{program} bench {what}: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}
