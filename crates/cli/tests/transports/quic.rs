//! QUIC between real processes: what arrives, and what is said where it does not.

use std::process::{Child, Stdio};

use rustix::process::Signal;

use super::tls::World;
use crate::support::certificates::Authority;
use crate::support::{shown, wait_until};

const SERVED: (&str, &str) = ("LOCKGATE_TLS_QUIC", "on");

/// A reader that waits for more; killed when dropped.
struct Follower(Child);

impl Drop for Follower {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl World {
    fn by_quic(settings: &[(&str, &str)]) -> Self {
        Self::with(|authority, host| authority.sign("broker", host), &[&[SERVED], settings].concat())
    }

    fn quic(&self, arguments: &[&str]) -> String {
        self.scratch.run(&self.broker, &[arguments, &["--quic", "--tls-ca", &self.authority.file]].concat())
    }

    fn follower(&self) -> Follower {
        let arguments = ["consume", "t", "--follow", "--quic", "--tls-ca", &self.authority.file];
        let mut command = self.scratch.lockgate(&self.broker, &arguments);
        Follower(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    }
}

#[test]
fn records_go_in_and_out_by_quic_and_what_is_sent_last_arrives() {
    let world = World::by_quic(&[]);
    world.quic(&["topic", "create", "t"]);
    let big = "x".repeat(900_000);
    std::fs::write(world.scratch.file("lines"), format!("one\n{big}\nthree\n")).unwrap();
    world.quic(&["produce", "t", "--file", "lines"]);
    assert!(world.quic(&["consume", "t"]) == format!("one\n{big}\nthree\n"));
    // Nobody answers, and the process is gone at once.
    std::fs::write(world.scratch.file("lines"), "last\n").unwrap();
    world.quic(&["produce", "t", "--file", "lines", "--ack", "none"]);
    wait_until("the last record is there", || world.quic(&["consume", "t"]).ends_with("three\nlast\n"));
    wait_until("connections by QUIC are counted", || {
        world.broker.metric("lockgate_connections_by_way_total{way=\"quic\"}") >= 5.0
    });
    assert_eq!(world.broker.metric("lockgate_connections_closed_total{reason=\"lost\"}"), 0.0, "all said goodbye");
}

#[test]
fn a_stop_waits_for_no_client_that_has_everything() {
    let mut world = World::by_quic(&[("LOCKGATE_SHUTDOWN_DRAIN_TIMEOUT", "100s")]);
    world.quic(&["topic", "create", "t"]);
    let _follower = world.follower();
    wait_until("the connection is counted", || world.broker.metric("lockgate_quic_connections") >= 1.0);
    world.broker.signal(Signal::TERM);
    wait_until("the broker ends", || world.broker.ended().is_some_and(|status| status.success()));
    assert!(!world.broker.log().contains("with undelivered data"), "{}", world.broker.log());
}

#[test]
fn a_certificate_that_is_not_trusted_or_for_another_name_or_expired_is_refused_as_that() {
    let world = World::by_quic(&[]);
    let other = Authority::new(world.scratch.path(), "other");
    let told = "not signed by a trusted CA";
    world.refuses(&["--quic", "--tls-ca", &other.file], told, "unknown CA", "certificate");
    let named = World::with(|authority, _| authority.sign("broker", "broker.example"), &[SERVED]);
    let trusted = ["--quic", "--tls-ca", &named.authority.file];
    let told = "is only valid for DnsName(\"broker.example\")";
    named.refuses(&trusted, told, "it is for another name", "certificate");
    let output = named.run(&[&trusted[..], &["--tls-server-name", "broker.example"]].concat());
    assert!(output.status.success(), "{}", shown(&output));
    let expired = World::with(|authority, host| authority.sign_until("broker", host, 2020), &[SERVED]);
    let trusted = ["--quic", "--tls-ca", &expired.authority.file];
    expired.refuses(&trusted, "the broker needs a new one", "it has expired", "certificate");
}

#[test]
fn a_client_without_the_certificate_that_is_asked_for_is_told_so() {
    let elsewhere = tempfile::tempdir().unwrap();
    let clients = Authority::new(elsewhere.path(), "clients");
    let world = World::by_quic(&[("LOCKGATE_TLS_CLIENT_CA_FILE", &clients.file)]);
    let trusted = ["--quic", "--tls-ca", world.authority.file.as_str()];
    let logged = "the client presented no certificate";
    world.refuses(&trusted, "it requires a client certificate", logged, "client_certificate");
    let stranger = world.authority.sign("stranger", "client");
    let shows = [&trusted[..], &["--tls-cert", &stranger.cert, "--tls-key", &stranger.key]].concat();
    world.refuses(&shows, "it closed the TLS connection with alert", "certificate was rejected", "client_certificate");
    let known = clients.sign("known", "client");
    let output = world.run(&[&trusted[..], &["--tls-cert", &known.cert, "--tls-key", &known.key]].concat());
    assert!(output.status.success(), "{}", shown(&output));
}

#[test]
fn where_nobody_serves_quic_the_client_says_what_to_look_at() {
    let world = World::with(|authority, host| authority.sign("broker", host), &[]);
    let output = world.run(&["--quic", "--tls-ca", &world.authority.file]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("check that the broker serves QUIC (tls.quic)"), "{}", shown(&output));
}
