//! The benchmarks run and print what programs expect of them. What they measure is nobody's test.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::support::{Running, Scratch, shown, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

fn bench(scratch: &Scratch, broker: &crate::support::Broker, arguments: &[&str]) -> Value {
    let mut all = vec!["bench"];
    all.extend(arguments);
    all.push("--json");
    serde_json::from_str(&scratch.run(broker, &all)).unwrap()
}

#[test]
fn every_benchmark_prints_what_it_was_asked_and_what_it_found() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    let common = ["--seconds", "1", "--warmup", "0", "--size", "100", "--producers", "2", "--partitions", "3"];
    let loads: [(&str, &[&str]); 6] = [
        ("produce", &[]),
        ("produce", &["--idempotent", "off", "--in-flight", "64", "--fsync", "interval:50"]),
        ("produce", &["--ack", "leader", "--batch-records", "10", "--rate", "2000"]),
        ("produce", &["--ack", "none"]),
        ("consume", &["--records", "5000"]),
        ("e2e", &["--batch-records", "10"]),
    ];
    for (name, options) in loads {
        let found = bench(&scratch, &broker, &[&[name], &common[..], options].concat());
        assert!(found["records"].as_u64().unwrap() > 0, "{found}");
        for rate in ["records_per_second", "bytes_per_second"] {
            assert!(found[rate].as_f64().unwrap() > 0.0, "{found}");
        }
        let latency = |name: &str| found["latency_us"][name].as_u64().unwrap();
        assert!(latency("p50") <= latency("p99") && latency("p99") <= latency("p999"), "{found}");
        assert!(latency("p999") <= latency("max"), "{found}");
        assert_eq!((&found["errors"], &found["asked"]["size"]), (&Value::from(0), &Value::from(100)), "{found}");
    }
    assert_eq!(scratch.run(&broker, &["topic", "list", "--json"]), "[]\n", "what they made they removed");
}

#[test]
fn the_queue_benchmark_reports_both_rates_and_the_memory_per_message() {
    let arguments = ["bench", "queue", "--records", "3000", "--backlog", "20000", "--prefetch", "100", "--json"];
    let scratch = Scratch::new();
    let output = scratch.command(&arguments).output().unwrap();
    assert!(output.status.success(), "{}", shown(&output));
    let found: Value = serde_json::from_slice(&output.stdout).unwrap();
    for rate in ["records_per_second", "backlog_records_per_second", "backlog_ratio"] {
        assert!(found[rate].as_f64().unwrap() > 0.0, "{found}");
    }
    assert!(found["bytes_per_ready_message"].is_f64() && found["bytes_per_delayed_message"].is_f64(), "{found}");
}

#[test]
fn the_queue_benchmark_measures_key_ordered_and_retried_messages() {
    for (option, figure) in [("--keys 50", "backlog_records_per_second"), ("--retried", "retried_ratio")] {
        let found = standalone(&format!("queue --records 500 --backlog 500 --no-memory {option}"));
        assert!(found[figure].as_f64().unwrap() > 0.0, "{found}");
    }
}

/// Runs a benchmark that needs no broker, or starts its own.
fn standalone(arguments: &str) -> Value {
    let scratch = Scratch::new();
    let output = scratch.command(&format!("bench {arguments} --json").split(' ').collect::<Vec<_>>()).output().unwrap();
    assert!(output.status.success(), "{}", shown(&output));
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn the_placement_benchmark_reports_costs_and_the_balance_after_a_join() {
    let found = standalone("placement --nodes 11 --partitions 60 --shards 2");
    for figure in [&found["plan_ms"]["after_join"], &found["snapshot_bytes"], &found["update_us"]] {
        assert!(figure.as_f64().unwrap() > 0.0, "{found}");
    }
    assert_eq!((&found["peer_links"], &found["after_join"]["moved"]), (&220.into(), &15.into()), "{found}");
    let found = standalone("placement --nodes 20 --partitions 300 --uneven");
    assert!(found["after_join"]["moved"].as_u64().unwrap() > 0, "{found}");
}

#[test]
fn the_rebalance_benchmark_moves_replicas_without_a_failed_publish() {
    let found = standalone("rebalance --partitions 8 --preload 1MiB --rate 100 --seconds 1");
    let spread = &found["after_join"];
    assert!(found["p99_ratio"].as_f64().unwrap() > 0.0 && spread["moved"].as_u64().unwrap() >= 6, "{found}");
    assert_eq!((&found["errors"], &spread["replicas"]["min"]), (&0.into(), &6.into()), "{found}");
}

#[test]
fn a_number_of_records_is_published_exactly_and_a_topic_that_was_there_stays() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    scratch.run(&broker, &["topic", "create", "mine"]);
    let load = ["produce", "--topic", "mine", "--records", "1000", "--warmup", "0", "--size", "10", "--in-flight", "7"];
    let found = bench(&scratch, &broker, &load);
    assert_eq!(found["records"], 1000);
    let described: Value =
        serde_json::from_str(&scratch.run(&broker, &["topic", "describe", "mine", "--json"])).unwrap();
    assert_eq!(described["partitions"][0]["high_watermark"], 1000);
}

#[test]
fn errors_are_counted_and_end_a_benchmark() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    scratch.run(&broker, &["topic", "create", "small", "--set", "max_batch_bytes=1KiB"]);
    let load = ["bench", "produce", "--topic", "small", "--size", "2000", "--idempotent", "off", "--json"];
    let output = scratch.lockgate(&broker, &load).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", shown(&output));
    let found: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(found["records"], 0);
    assert!(found["errors"].as_u64().unwrap() >= 100, "{found}");
}

#[test]
fn the_machines_limits_are_measured_without_a_broker() {
    let scratch = Scratch::new();
    let limits = ["bench", "limits", "--seconds", "1", "--size", "5000", "--directory", ".", "--json"];
    let output = scratch.command(&limits).output().unwrap();
    assert!(output.status.success(), "{}", shown(&output));
    let found: Value = serde_json::from_slice(&output.stdout).unwrap();
    for name in ["append_and_sync", "tcp_sink"] {
        assert!(found["loops"][name]["bytes_per_second"].as_f64().unwrap() > 0.0, "{found}");
    }
    assert_eq!(std::fs::read_dir(scratch.path()).unwrap().count(), 0, "nothing is left behind");
}

#[test]
fn without_perf_it_is_said_what_is_missing_and_nothing_is_counted() {
    let scratch = Scratch::new();
    let output = scratch.command(&["bench", "counts"]).env("PATH", "").output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", shown(&output));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.stdout.is_empty() && said.starts_with("error: cannot start perf"), "{said}");
}

#[test]
fn an_interrupted_benchmark_tells_what_it_has_and_leaves_nothing_behind() {
    let scratch = Scratch::new();
    std::fs::create_dir(scratch.file("tmp")).unwrap();
    let load = ["bench", "produce", "--own", "--seconds", "3600", "--warmup", "0", "--json"];
    let mut command = scratch.command(&load);
    command.env("TMPDIR", "tmp").env("LOCKGATE_JOURNAL_FILE_BYTES", "8MiB");
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let journals = || walk(&scratch.file("tmp")).iter().any(|path| path.to_string_lossy().contains("partitions/"));
    wait_until("records are written", journals);
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", shown(&output));
    let found: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(found["errors"], 0, "{found}");
    assert_eq!(walk(&scratch.file("tmp")), Vec::<PathBuf>::new());
}

/// The broker of a benchmark. A test that fails may have left it.
struct Own(Pid);

impl Own {
    /// Also if nobody asks how it has ended.
    fn has_ended(&self) -> bool {
        std::fs::read_link(format!("/proc/{}/cwd", self.0.as_raw_nonzero())).is_err()
    }
}

impl Drop for Own {
    fn drop(&mut self) {
        if !self.has_ended() {
            kill_process(self.0, Signal::KILL).unwrap_or_default();
        }
    }
}

/// A benchmark in the middle of its work, its broker, and where that has everything.
fn with_own_broker(scratch: &Scratch) -> (Running, Own, PathBuf) {
    std::fs::create_dir(scratch.file("tmp")).unwrap();
    let mut command = scratch.command(&["bench", "produce", "--own", "--seconds", "3600", "--warmup", "0"]);
    command.env("TMPDIR", "tmp").env("LOCKGATE_JOURNAL_FILE_BYTES", "8MiB");
    let bench = Running(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    let place = scratch.file(&format!("tmp/lockgate-bench-{}", bench.0.id()));
    let is_at_work = || walk(&place).iter().any(|path| path.to_string_lossy().contains("partitions/"));
    wait_until("records are written", is_at_work);
    let pid = std::fs::read_to_string(place.join("data/LOCK")).unwrap();
    let broker = Own(Pid::from_raw(pid.trim().parse().unwrap()).unwrap());
    (bench, broker, place)
}

#[test]
fn the_broker_of_a_benchmark_ends_with_it_however_it_ends() {
    let scratch = Scratch::new();
    let (mut bench, broker, _place) = with_own_broker(&scratch);
    assert!(!broker.has_ended());
    bench.0.kill().unwrap();
    wait_until("the broker has ended too", || broker.has_ended());
}

#[test]
fn a_benchmark_that_is_interrupted_twice_leaves_neither_its_broker_nor_its_data() {
    let scratch = Scratch::new();
    let (mut bench, broker, place) = with_own_broker(&scratch);
    // The load waits for answers, so that one signal is not enough.
    crate::support::signals::send(broker.0, Signal::STOP);
    wait_until("the benchmark ends", || {
        kill_process(Pid::from_child(&bench.0), Signal::INT).unwrap();
        bench.0.try_wait().unwrap().is_some()
    });
    assert!(!place.exists());
    // The kernel may have ended it already, as it was left alone and stopped.
    kill_process(broker.0, Signal::CONT).unwrap_or_default();
    wait_until("the broker has ended too", || broker.has_ended());
}

/// All files below a directory; what vanishes meanwhile is not there.
fn walk(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() { found.extend(walk(&path)) } else { found.push(path) }
    }
    found
}

#[test]
fn the_compaction_benchmark_compares_two_sizes_and_the_publish_latency() {
    let found = standalone("compaction --keys 5000 --seconds 1");
    for figure in [&found["time_ratio"], &found["p99_ratio"], &found["large"]["freed_bytes"]] {
        assert!(figure.as_f64().unwrap() > 0.0, "{found}");
    }
    assert!(found["memory_bytes"].is_u64() && found["small"]["keys"] == 500, "{found}");
}
