//! OTLP export to a mock collector.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;

use serde_json::Value;

use crate::support::{Scratch, bound};

/// Accepts one report, responds 200 and closes the connection. Returns the report's metrics.
fn collect(collector: &TcpListener) -> Vec<Value> {
    let (stream, _) = collector.accept().unwrap();
    stream.set_read_timeout(Some(bound(30))).unwrap();
    let mut reader = BufReader::new(stream);
    let head: Vec<String> = (&mut reader).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    let mut body = vec![0; length.parse().unwrap()];
    reader.read_exact(&mut body).unwrap();
    reader.get_mut().write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n").unwrap();
    let report: Value = serde_json::from_slice(&body).unwrap();
    report["resourceMetrics"][0]["scopeMetrics"][0]["metrics"].as_array().unwrap().clone()
}

#[test]
fn otlp_units_keep_metric_names_and_a_closing_collector_is_no_failure() {
    let scratch = Scratch::new();
    let collector = TcpListener::bind(format!("{}:0", scratch.host)).unwrap();
    let address = collector.local_addr().unwrap().to_string();
    let broker = scratch.broker_with(&[("LOCKGATE_TELEMETRY_COLLECTOR", &address), ("LOCKGATE_TELEMETRY_EVERY", "1s")]);
    for metric in collect(&collector) {
        // Prometheus appends a unit's suffix unless the name already has it.
        let name = metric["name"].as_str().unwrap();
        let keeps_name = match metric["unit"].as_str().unwrap() {
            "s" => name.contains("_seconds"),
            "By" => name.contains("_bytes"),
            unit => unit.is_empty(),
        };
        assert!(keeps_name, "{name} has the unit {}", metric["unit"]);
    }
    for _ in 0..3 {
        collect(&collector);
    }
    assert_eq!(broker.metric("lockgate_telemetry_failures_total"), 0.0, "{}", broker.log());
}
