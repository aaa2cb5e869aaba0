use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::OpenOptionsExt;
use std::time::{Duration, Instant};

use lockgate_engine::Standing;
use rcgen::{CertificateParams, KeyPair};
use rustix::fs::{CWD, Mode, OFlags, mkfifoat};

use super::metrics::{METRICS, MetricKind, documentation};
use super::*;
use crate::status::{LoopMetrics, Published};
use crate::timeouts::bound;
use crate::tls::{TlsFile, TlsFiles};

fn settings(telemetry: Option<Telemetry>) -> AdminSettings {
    AdminSettings {
        node: NodeId(1),
        telemetry,
        trusted_providers: Vec::new(),
        schema_registry: None,
        max_connections: MIN_CONNECTIONS,
        threads: 1,
    }
}

fn start(shards: u16) -> (Admin, Arc<NodeStatus>, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    let status = Arc::new(NodeStatus::new(shards, 3));
    let admin =
        Admin::start(listener, status.clone(), Access::Local, settings(None), None, |error| panic!("{error}")).unwrap();
    (admin, status, address)
}

fn get(address: SocketAddr, path: &str) -> (u16, String) {
    get_of("localhost", address, path)
}

fn get_of(host: &str, address: SocketAddr, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(bound(20))).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

#[test]
fn a_page_whose_name_leads_here_reads_nothing() {
    let (admin, _, address) = start(1);
    for host in ["localhost", "localhost:7480", "127.0.0.1", "127.0.0.1:7480", "[::1]", "[::1]:7480"] {
        assert_eq!(get_of(host, address, "/metrics").0, 200, "{host}");
    }
    for host in ["pages.example", "pages.example:7480", "localhost.pages.example", "p\u{e4}ges.example"] {
        let (code, body) = get_of(host, address, "/metrics");
        assert!(code == 421 && !body.contains("lockgate_"), "{host}: {code} {body}");
    }
    admin.stop();
}

#[test]
fn probes_are_served_while_the_api_is_busy() {
    let (admin, _, address) = start(1);
    let ((occupy, occupied), (release, released)) = (std::sync::mpsc::channel(), std::sync::mpsc::channel::<()>());
    let api = admin.api_thread.handle.clone();
    let busy = std::thread::spawn(move || {
        let work = api.run(async move { occupy.send(()).map(|()| released.recv()) });
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(work).is_some()
    });
    occupied.recv().unwrap();
    let request = std::thread::spawn(move || get(address, "/v1/openapi.json").0);
    for (path, code) in [(LIVE_PATH, 200), (READY_PATH, 503), (STARTING_PATH, 503), (METRICS_PATH, 200)] {
        assert_eq!(get(address, path).0, code, "{path}");
    }
    assert!(!request.is_finished(), "the API's handlers run on the thread that is busy");
    drop(release);
    assert_eq!((busy.join().unwrap(), request.join().unwrap()), (true, 200));
    admin.stop();
}

#[test]
fn probes_tell_a_nodes_life() {
    let (admin, status, address) = start(2);
    assert_eq!(get(address, "/v1/system/live"), (200, r#"{"live":true}"#.into()));
    assert_eq!(get(address, "/v1/system/starting"), (503, r#"{"starting":true,"shards":2,"recovered":0}"#.into()));
    status.shards[0].recovered.store(true, Ordering::Release);
    let ready = |code: u16, reasons: &[&str], impaired: &[&str]| {
        let (found, body) = get(address, "/v1/system/ready");
        assert_eq!(found, code);
        let expected = json!({ "ready": code == 200, "reasons": reasons, "impaired": impaired });
        assert_eq!(serde_json::from_str::<serde_json::Value>(&body).unwrap(), expected);
    };
    ready(503, &["shard 0 is opening its partitions", "shard 1 is recovering"], &[]);
    status.enter(Phase::Ready);
    ready(200, &[], &[]);
    // A path may contain any character.
    let impairments = vec![r#"sync of "a\b" failed"#.to_owned()];
    status.shards[1].published.store(Arc::new(Published { impairments: impairments.clone(), ..Published::default() }));
    ready(200, &[], &[&impairments[0]]);
    let catching_up = Some("shard 0 takes in what it missed".to_owned());
    status.shards[0].published.store(Arc::new(Published { catching_up, ..Published::default() }));
    ready(503, &["shard 0 takes in what it missed"], &[&impairments[0]]);
    assert_eq!(get(address, "/v1/system/starting").0, 200);
    status.enter(Phase::Draining);
    status.enter(Phase::Ready);
    ready(503, &["draining"], &[&impairments[0]]);
    assert_eq!(get(address, "/v1/system/live").0, 200);
    assert_eq!(get(address, "/nothing").0, 404);
    admin.stop();
    assert!(TcpStream::connect(address).is_err());
}

#[test]
fn a_start_that_waits_for_other_nodes_names_them_and_is_left_alone_by_probes() {
    let (admin, status, address) = start(1);
    let ready = || get(address, "/v1/system/ready").1;
    status.record_peer(NodeId(2), Standing::Away, "node 2 has not responded yet".into());
    assert!(get(address, "/v1/system/starting").0 == 503 && ready().contains("shard 0 is recovering"), "{}", ready());
    status.shards[0].recovered.store(true, Ordering::Release);
    assert_eq!(get(address, "/v1/system/starting").0, 200, "node 2 may be started once this one is left alone");
    let told = ready();
    assert!(
        told.contains("bootstrapping a cluster requires all") && told.contains("node 2 has not responded yet"),
        "{told}"
    );
    status.record_peer(NodeId(2), Standing::Connected, "connected to node 2".into());
    assert!(ready().contains("shard 0 is opening its partitions"), "{}", ready());
    admin.stop();
}

#[test]
fn every_metric_of_the_table_is_shown_with_its_help_and_shards_are_summed() {
    let (admin, status, address) = start(2);
    for (shard, requests) in status.shards.iter().zip([3, 4]) {
        let mut published =
            Published { io: LoopMetrics { rounds: 10, ..LoopMetrics::default() }, ..Published::default() };
        published.engine.publish.requests = [requests, 0, 1];
        published.engine.journals.synced.writes = 1;
        Arc::make_mut(&mut published.engine.sample).resources.volume_bytes = 1;
        let limit = lockgate_engine::Limit { name: "things", what: "things", remedy: "delete some" };
        Arc::make_mut(&mut published.engine.sample).limits.add(limit, requests as usize, 10);
        published.engine.view_version = requests;
        shard.published.store(Arc::new(published));
        shard.synced_writes.record(Duration::from_micros(90));
    }
    let (code, text) = get(address, "/metrics");
    assert_eq!(code, 200);
    for metric in METRICS {
        let family = metric.name.strip_suffix("_total").unwrap_or(metric.name);
        assert!(text.contains(&format!("# HELP {family} {}\n", metric.help)), "{} has no help\n{text}", metric.name);
        let shown = text.lines().filter(|line| !line.starts_with('#') && line.starts_with(metric.name)).count();
        let is_optional =
            metric.name.ends_with("certificate_expires_at_seconds") || metric.name == "lockgate_backup_age_seconds";
        assert_eq!(
            shown > 0,
            !is_optional && !matches!(metric.label, Some("topic" | "group,topic" | "owner" | "command,code" | "pool")),
            "{}",
            metric.name
        );
    }
    for line in [
        "lockgate_publish_requests_total{level=\"quorum\"} 7",
        "lockgate_publish_requests_total{level=\"none\"} 2",
        "lockgate_shard_rounds_total 20",
        "lockgate_view_version 3",
        "lockgate_limit_used_percent{limit=\"things\"} 40",
        "lockgate_journal_writes_total{journal=\"synced\"} 2",
        "lockgate_journal_writes_total{journal=\"buffered\"} 0",
        "lockgate_journal_write_seconds_count{journal=\"synced\"} 2",
        "lockgate_journal_write_seconds_bucket{le=\"0.00005\",journal=\"synced\"} 0",
        "lockgate_journal_write_seconds_bucket{le=\"0.0001\",journal=\"synced\"} 2",
        "lockgate_journal_write_seconds_bucket{le=\"+Inf\",journal=\"synced\"} 2",
        "lockgate_shards 2",
    ] {
        assert!(text.lines().any(|shown| shown == line), "{line} is missing in\n{text}");
    }
    assert!(text.ends_with("# EOF\n"));
    admin.stop();
}

#[test]
fn idle_connections_do_not_lock_out_probes() {
    // The second pass also sends the start of another request.
    for next in ["", "GET"] {
        let (admin, _, address) = start(1);
        let mut held: Vec<TcpStream> = (0..MIN_CONNECTIONS).map(|_| TcpStream::connect(address).unwrap()).collect();
        let follow = format!("GET /v1/events HTTP/1.1\r\nHost: localhost\r\n\r\n{next}");
        held[0].write_all(follow.as_bytes()).unwrap();
        held[0].read_exact(&mut [0; 12]).unwrap();
        assert_eq!(get(address, "/v1/system/live").0, 200);
        held[0].set_read_timeout(Some(bound(20))).unwrap();
        // Read the data already sent, and then the EOF.
        held[0].read_to_end(&mut Vec::new()).unwrap();
        held[1].set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        assert_eq!(held[1].read(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::WouldBlock, "the others are there");
        admin.stop();
    }
}

#[test]
fn names_follow_the_rules() {
    let mut seen = BTreeSet::new();
    for metric in METRICS {
        assert!(seen.insert(metric.name), "{} twice", metric.name);
        assert_eq!(metric.kind == MetricKind::Counter, metric.name.ends_with("_total"), "{}", metric.name);
        assert!(metric.help.ends_with('.'), "{}", metric.name);
    }
    assert_eq!(documentation().lines().count(), METRICS.len() + 2);
}

/// Accepts one request on a new connection and responds with `status`. Returns the request's head and body.
fn take_report(collector: &TcpListener, status: &str) -> (String, serde_json::Value) {
    let (mut stream, _) = collector.accept().unwrap();
    stream.set_read_timeout(Some(bound(20))).unwrap();
    let mut bytes = Vec::new();
    loop {
        let mut part = [0; 65536];
        let read = stream.read(&mut part).unwrap();
        bytes.extend_from_slice(&part[..read]);
        let text = String::from_utf8_lossy(&bytes);
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        if let Ok(report) = serde_json::from_str(body) {
            write!(stream, "HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").unwrap();
            return (head.to_owned(), report);
        }
        assert!(read > 0, "the report ends early: {text}");
    }
}

#[test]
fn a_collector_is_sent_every_metric_again_and_again_also_after_it_refused_one() {
    let collector = TcpListener::bind("127.0.0.1:0").unwrap();
    let telemetry = Telemetry {
        collector: collector.local_addr().unwrap().to_string(),
        every: Duration::from_millis(20),
        node: lockgate_wire::NodeId(7),
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let status = Arc::new(NodeStatus::new(1, 3));
    status.shards[0].synced_writes.record(Duration::from_micros(90));
    let admin = Admin::start(listener, status.clone(), Access::Local, settings(Some(telemetry)), None, |error| {
        panic!("{error}")
    })
    .unwrap();
    take_report(&collector, "503 Service Unavailable");
    let (head, report) = take_report(&collector, "200 OK");
    assert_eq!(status.exports_failed.load(Ordering::Relaxed), 1);
    assert!(head.starts_with("POST /v1/metrics HTTP/1.1\r\n"), "{head}");
    let told = &report["resourceMetrics"][0];
    assert_eq!(told["resource"]["attributes"][2]["value"]["stringValue"], "7");
    let metrics = told["scopeMetrics"][0]["metrics"].as_array().unwrap();
    assert!(metrics.iter().map(|metric| &metric["name"]).eq(METRICS.iter().map(|metric| metric.name)));
    let find = |name: &str| metrics.iter().find(|metric| metric["name"] == name).unwrap();
    assert_eq!(find("lockgate_telemetry_failures_total")["sum"]["dataPoints"][0]["asInt"], "1");
    assert_eq!(find("lockgate_shards")["gauge"]["dataPoints"][0]["asInt"], "1");
    let writes = find("lockgate_journal_write_seconds");
    let synced = &writes["histogram"]["dataPoints"][0];
    assert_eq!((&writes["unit"], &synced["count"]), (&json!("s"), &json!("1")));
    assert_eq!(synced["attributes"], json!([{ "key": "journal", "value": { "stringValue": "synced" } }]));
    let (counts, bounds) = (synced["bucketCounts"].as_array().unwrap(), synced["explicitBounds"].as_array().unwrap());
    assert_eq!(counts.len(), bounds.len() + 1);
    take_report(&collector, "200 OK");
    // The final export finds no collector.
    drop(collector);
    admin.stop();
}

#[test]
fn a_certificate_whose_file_is_read_without_an_end_holds_up_no_stop() {
    let directory = tempfile::tempdir().unwrap();
    let key = KeyPair::generate().unwrap();
    let signed = CertificateParams::new(vec!["localhost".to_owned()]).unwrap().self_signed(&key).unwrap();
    let file = |setting: &'static str, text: String| {
        let path = directory.path().join(setting);
        fs::write(&path, text).unwrap();
        TlsFile { setting, path }
    };
    let files = TlsFiles { cert: file("cert", signed.pem()), key: file("key", key.serialize_pem()), ca: None };
    let mut status = NodeStatus::new(1, 3);
    status.certificates.clients = Some(Arc::new(Certificate::load(&files).unwrap()));
    let place = files.cert.path.as_path();
    fs::remove_file(place).unwrap();
    mkfifoat(CWD, place, Mode::RUSR | Mode::WUSR).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let admin =
        Admin::start(listener, Arc::new(status), Access::Local, settings(None), None, |error| panic!("{error}"))
            .unwrap();
    // A non-blocking open for writing succeeds once the FIFO has a reader.
    let open = || File::options().write(true).custom_flags(OFlags::NONBLOCK.bits() as i32).open(place);
    let begin = Instant::now();
    let silent = loop {
        match open() {
            Ok(silent) => break silent,
            Err(error) => {
                assert!(begin.elapsed() < bound(20), "the certificate is never polled: {error}")
            }
        }
        std::thread::sleep(Duration::from_millis(1));
    };
    let (told, stopped) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        admin.stop();
        told.send(()).unwrap();
    });
    stopped.recv_timeout(bound(20)).expect("it stops");
    drop(silent);
}
