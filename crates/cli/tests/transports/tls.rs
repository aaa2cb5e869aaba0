//! TLS between real processes.

use std::fs;
use std::io::Write;
use std::process::{Output, Stdio};

use crate::support::certificates::{Authority, Signed};
use crate::support::raw::Raw;
use crate::support::{Broker, Scratch, shown, wait_until};

pub(crate) struct World {
    pub(crate) scratch: Scratch,
    pub(crate) authority: Authority,
    pub(crate) broker: Broker,
}

impl World {
    /// A broker with a certificate for its own address.
    fn new() -> Self {
        Self::with(|authority, host| authority.sign("broker", host), &[])
    }

    pub(crate) fn with(sign: impl Fn(&Authority, &str) -> Signed, settings: &[(&str, &str)]) -> Self {
        let scratch = Scratch::new();
        let authority = Authority::new(scratch.path(), "authority");
        let Signed { cert, key } = sign(&authority, &scratch.host);
        let tls = [("LOCKGATE_TLS_CERT_FILE", cert.as_str()), ("LOCKGATE_TLS_KEY_FILE", &key)];
        let broker = scratch.broker_with(&[&tls, settings].concat());
        Self { scratch, authority, broker }
    }

    pub(crate) fn run(&self, options: &[&str]) -> Output {
        self.scratch.lockgate(&self.broker, &[&["topic", "list"], options].concat()).output().unwrap()
    }

    /// The client is told this, the broker's log says that, and the metric counts it.
    pub(crate) fn refuses(&self, options: &[&str], told: &str, logged: &str, reason: &str) {
        let output = self.run(options);
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && error.contains(told), "{told:?} is not in {}", shown(&output));
        wait_until("the broker's log says why", || self.broker.log().contains(logged));
        let metric = format!("lockgate_handshakes_failed_total{{reason=\"{reason}\"}}");
        wait_until("it is counted", || self.broker.metric(&metric) >= 1.0);
    }
}

#[test]
fn records_go_in_and_out_over_tls_and_the_broker_knows_it() {
    let world = World::new();
    let trusted = ["--tls-ca", &world.authority.file];
    let run = |arguments: &[&str]| world.scratch.run(&world.broker, &[arguments, &trusted].concat());
    run(&["topic", "create", "t"]);
    let big = "x".repeat(900_000);
    fs::write(world.scratch.file("lines"), format!("one\n{big}\nthree\n")).unwrap();
    run(&["produce", "t", "--file", "lines"]);
    assert!(run(&["consume", "t"]) == format!("one\n{big}\nthree\n"));
    wait_until("connections over TLS are counted", || {
        world.broker.metric("lockgate_connections_by_way_total{way=\"tls\"}") >= 3.0
    });
    assert_eq!(world.broker.metric("lockgate_connections_by_way_total{way=\"tcp\"}"), 0.0);
}

#[test]
fn a_certificate_for_another_name_is_refused_naming_what_was_expected_unless_that_name_is_asked_for() {
    let world = World::with(|authority, _| authority.sign("broker", "broker.example"), &[]);
    let trusted = ["--tls-ca", world.authority.file.as_str()];
    let expected = format!("not valid for name \"{}\"", world.scratch.host);
    let told = expected + "; certificate is only valid for DnsName(\"broker.example\")";
    world.refuses(&trusted, &told, "it is for another name", "certificate");
    let named = world.run(&[&trusted[..], &["--tls-server-name", "broker.example"]].concat());
    assert!(named.status.success(), "{}", shown(&named));
}

#[test]
fn an_expired_certificate_is_refused_as_that() {
    let world = World::with(|authority, host| authority.sign_until("broker", host, 2020), &[]);
    let trusted = ["--tls-ca", world.authority.file.as_str()];
    world.refuses(&trusted, "its certificate expired", "certificate: it has expired", "certificate");
}

#[test]
fn a_certificate_of_an_unknown_authority_is_refused_as_that() {
    let world = World::new();
    let told = "not signed by a trusted CA";
    let other = Authority::new(world.scratch.path(), "other");
    let logged = "unknown CA";
    world.refuses(&["--tls-ca", &other.file], told, logged, "certificate");
    let elsewhere = tempfile::tempdir().unwrap();
    let namesake = Authority::new(elsewhere.path(), "authority");
    let logged = "unknown signing key";
    world.refuses(&["--tls-ca", &namesake.file], told, logged, "certificate");
}

#[test]
fn a_client_without_the_certificate_that_is_asked_for_is_told_so_and_one_with_it_is_served() {
    let scratch = Scratch::new();
    let clients = Authority::new(scratch.path(), "clients");
    let world = World::with(
        |authority, host| authority.sign("broker", host),
        &[("LOCKGATE_TLS_CLIENT_CA_FILE", &clients.file)],
    );
    let trusted = ["--tls-ca", world.authority.file.as_str()];
    let logged = "the client presented no certificate";
    world.refuses(&trusted, "it requires a client certificate", logged, "client_certificate");
    let show =
        |signed: &Signed| [&trusted[..], &["--tls-cert", &signed.cert, "--tls-key", &signed.key]].concat().join("\n");
    let stranger = show(&world.authority.sign("stranger", "client"));
    let stranger: Vec<&str> = stranger.lines().collect();
    world.refuses(
        &stranger,
        "it closed the TLS connection with alert",
        "certificate was rejected",
        "client_certificate",
    );
    let known = show(&clients.sign("known", "client"));
    let known = world.run(&known.lines().collect::<Vec<_>>());
    assert!(known.status.success(), "{}", shown(&known));
}

#[test]
fn plain_text_to_a_port_for_tls_is_answered_in_plain_text() {
    let world = World::new();
    world.refuses(&[], "this port requires TLS", "this port requires TLS", "plain_text");
}

#[test]
fn tls_to_a_port_for_plain_text_is_told_apart_on_both_sides() {
    let scratch = Scratch::new();
    let authority = Authority::new(scratch.path(), "authority");
    let broker = scratch.broker();
    let world = World { scratch, authority, broker };
    let trusted = ["--tls-ca", world.authority.file.as_str()];
    world.refuses(&trusted, "it does not use TLS", "the bytes look like TLS", "tls_not_served");
}

#[test]
fn a_renewed_certificate_is_taken_without_a_restart_and_a_bad_one_is_not() {
    let world = World::new();
    let trusted = ["--tls-ca", world.authority.file.as_str()];
    let other = Authority::new(world.scratch.path(), "other");
    assert!(world.run(&trusted).status.success());

    fs::write(world.scratch.file("broker.cert.pem"), "no certificate").unwrap();
    let kept = "it contains no PEM certificate; the previous certificate stays in use";
    wait_until("the log says what is wrong", || world.broker.log().contains(kept));
    assert!(world.run(&trusted).status.success());

    let expires_at = || world.broker.metric("lockgate_certificate_expires_at_seconds");
    assert!(expires_at() > 60e9, "it is of the year 4000");
    other.sign_until("broker", &world.scratch.host, 2040);
    wait_until("the new certificate is shown", || world.run(&["--tls-ca", &other.file]).status.success());
    assert_eq!(expires_at(), 2_208_988_800.0);
    assert!(!world.run(&trusted).status.success());
}

#[test]
fn a_certificate_is_renewed_under_load_and_no_connection_is_lost() {
    let world = World::new();
    let trusted = ["--tls-ca", world.authority.file.as_str()];
    world.scratch.run(&world.broker, &[&["topic", "create", "t"], &trusted[..]].concat());
    let arguments = [&["produce", "t"], &trusted[..]].concat();
    let mut producer = world.scratch.lockgate(&world.broker, &arguments).stdin(Stdio::piped()).spawn().unwrap();
    let mut lines = producer.stdin.take().unwrap();
    let mut written = 0;
    let mut load_until = |what: &str, holds: &dyn Fn() -> bool| {
        wait_until(what, || {
            lines.write_all(&b"a line\n".repeat(1000)).unwrap();
            written += 1000;
            holds()
        });
    };
    let appended = || world.broker.metric("lockgate_publish_records_total{level=\"quorum\"}");
    load_until("there is load", &|| appended() > 0.0);

    // The producer trusts the old authority alone: if its connection were lost, it could not come back.
    let other = Authority::new(world.scratch.path(), "other");
    other.sign("broker", &world.scratch.host);
    load_until("new connections see the new certificate", &|| world.run(&["--tls-ca", &other.file]).status.success());
    assert!(!world.run(&trusted).status.success());
    let before = appended();
    load_until("the old connection goes on", &|| appended() > before + 10_000.0);

    drop(lines);
    assert!(producer.wait().unwrap().success());
    let read = world.scratch.run(&world.broker, &["consume", "t", "--tls-ca", &other.file]);
    assert_eq!(read.lines().count(), written);
    wait_until("all of it is counted", || appended() == written as f64);
}

#[test]
fn a_certificate_that_cannot_be_used_keeps_a_broker_from_starting_and_names_the_file() {
    let scratch = Scratch::new();
    let authority = Authority::new(scratch.path(), "authority");
    let (one, other) = (authority.sign("one", "a"), authority.sign("other", "a"));
    for (cert, key, problem) in [
        (one.cert.as_str(), "missing.pem", "missing.pem\": No such file"),
        (&one.cert, &other.key, "other.key.pem\": the key does not match the certificate in"),
        (&one.key, &one.key, "one.key.pem\": it contains no PEM certificate"),
        (&one.cert, &one.cert, "one.cert.pem\": it contains no PEM private key"),
    ] {
        let settings = [("LOCKGATE_TLS_CERT_FILE", cert), ("LOCKGATE_TLS_KEY_FILE", key)];
        let (status, log) = crate::support::begin(&scratch, &settings).outcome().err().unwrap();
        assert!(!status.success() && log.contains(problem), "{problem:?} is not in {log}");
    }
    let (_, log) = crate::support::begin(&scratch, &[("LOCKGATE_TLS_CERT_FILE", &one.cert)]).outcome().err().unwrap();
    assert!(log.contains("TLS also requires tls.key_file"), "{log}");
}

#[test]
fn a_connection_that_never_ends_its_handshake_is_closed_and_holds_nobody_up() {
    let scratch = Scratch::new();
    let Signed { cert, key } = Authority::new(scratch.path(), "authority").sign("broker", &scratch.host);
    let settings = [
        ("LOCKGATE_TLS_CERT_FILE", cert.as_str()),
        ("LOCKGATE_TLS_KEY_FILE", &key),
        ("LOCKGATE_SESSIONS_HELLO_TIMEOUT", "300ms"),
    ];
    let broker = scratch.broker_with(&settings);
    for beginning in [&b""[..], b"\x16", b"\x16\x03\x01\x01\x00\x01"] {
        let mut slow = Raw::connect(&broker.client);
        slow.send(beginning);
        while slow.receive().is_some() {}
    }
}
