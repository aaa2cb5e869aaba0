//! SIGHUP, and shutdown signals in each phase of startup.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use rustix::process::{Signal, kill_process};

use super::publisher::Publisher;
use crate::support::{LOCKGATE, Running, Scratch, Starting, begin, bootstrap, wait_until};

/// Takes a write lease on each file, which blocks any other process that opens it. Prints a line once it holds the
/// leases and another when a process blocks. Exits after a minute at the latest.
const HOLD_LEASES: &str = "
import fcntl, os, signal, sys, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
for path in sys.argv[1:]:
    fcntl.fcntl(os.open(path, os.O_RDWR), fcntl.F_SETLEASE, fcntl.F_WRLCK)
print('held', flush=True)
if signal.sigtimedwait([signal.SIGIO], 30):
    print('blocked', flush=True)
    time.sleep(30)
";

/// Signals a starting broker, expects exit code 0 and returns its log.
fn interrupt(starting: Starting, signal: Signal) -> String {
    kill_process(starting.pid(), signal).unwrap();
    let (status, log) = starting.outcome().err().expect("the broker exits without becoming ready");
    assert_eq!(status.code(), Some(0), "{log}");
    log
}

#[test]
fn sighup_does_not_stop_the_broker() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    let mut publisher = Publisher::new(&scratch, &broker);
    broker.signal(Signal::HUP);
    wait_until("the signal is logged", || broker.log().contains("SIGHUP ignored"));
    publisher.publish_many(3, 100);
    assert_eq!(broker.get("/v1/system/ready").0, 200);
}

#[test]
fn a_signal_does_not_wait_for_recovery_or_resharding() {
    for (shards, signal) in [("1", Signal::TERM), ("1", Signal::INT), ("2", Signal::TERM), ("2", Signal::INT)] {
        let scratch = Scratch::new();
        let mut broker = scratch.broker_with(&[("LOCKGATE_SHARDS_COUNT", "1")]);
        let mut publisher = Publisher::new(&scratch, &broker);
        publisher.publish_many(10, 100);
        broker.kill();
        fs::remove_file(scratch.file("broker.log")).unwrap();

        let journals = fs::read_dir(scratch.file("data/shards/0/journal")).unwrap().map(|entry| entry.unwrap().path());
        let mut python = scratch.program("python3");
        let mut leases =
            Running(python.args(["-c", HOLD_LEASES]).args(journals).stdout(Stdio::piped()).spawn().unwrap());
        let mut progress = BufReader::new(leases.0.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert_eq!(progress.next().as_deref(), Some("held"));
        let settings = [("LOCKGATE_SHARDS_COUNT", shards)];
        let starting = begin(&scratch, &settings);
        assert_eq!(progress.next().as_deref(), Some("blocked"));

        let log = interrupt(starting, signal);
        assert!(!log.contains("recovered") && !log.contains("resharded"), "{log}");
        drop(leases);
        publisher.check(&scratch, &scratch.broker_with(&settings));
    }
}

#[test]
fn a_signal_does_not_wait_for_missing_peers() {
    for signal in [Signal::TERM, Signal::INT] {
        let scratch = Scratch::new();
        fs::write(scratch.file("secret"), bootstrap::secret(&scratch, LOCKGATE)).unwrap();
        let peers = [7401, 7402, 7403].map(|port| format!("{}:{port}", scratch.host));
        let settings = [
            ("LOCKGATE_CLUSTER_NODES", &*peers.join(",")),
            ("LOCKGATE_CLUSTER_SECRET_FILE", "secret"),
            ("LOCKGATE_PEER_LISTEN", &peers[0]),
            ("LOCKGATE_SHARDS_COUNT", "2"),
        ];
        let starting = begin(&scratch, &settings);
        let log = || fs::read_to_string(scratch.file("broker.log")).unwrap();
        wait_until("both shards have recovered", || log().matches("recovered").count() >= 2);
        assert!(interrupt(starting, signal).contains("stopped"));
    }
}

/// Another NFS client holds only the lock on the file, since a lock on a directory is local to its machine.
#[test]
fn a_held_lock_file_fails_startup_without_waiting() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker();
    let file = File::open(scratch.file("data/LOCK")).unwrap();
    assert!(file.try_lock().is_err(), "the broker locks the file");
    broker.kill();
    file.lock().unwrap();
    let (status, log) = broker.begin_again(&scratch).outcome().err().unwrap();
    assert!(status.code() == Some(1) && log.contains("in use by another process"), "{log}");
    assert_eq!(fs::read_to_string(scratch.file("data/LOCK")).unwrap().trim(), broker.pid().to_string());
    for tool in ["verify", "repair"] {
        let output = scratch.command(&["storage", tool, "--data-dir", "data"]).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("in use by another process"), "{tool}");
    }
}
