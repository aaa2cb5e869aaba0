//! `io.driver`, also where `io_uring` is forbidden, as it is in most containers.

use lockgate_engine_testkit::says::says;

use crate::support::not_run::not_run;
use crate::support::{Scratch, begin_under};

/// Has the kernel refuse `io_uring_setup` (425) with EPERM, and becomes the command: a seccomp filter that loads the call's number,
/// compares it, and returns one of two verdicts.
const FORBIDDEN: &[&str] = &[
    "python3",
    "-c",
    r#"
import ctypes, os, struct, sys
steps = [(0x20, 0, 0, 0), (0x15, 0, 1, 425), (0x06, 0, 0, 0x50001), (0x06, 0, 0, 0x7FFF0000)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
program = struct.pack("HP", len(steps), ctypes.addressof(code))
prctl = ctypes.CDLL(None).prctl
prctl.argtypes = [ctypes.c_int, ctypes.c_ulong, ctypes.c_void_p, ctypes.c_ulong, ctypes.c_ulong]
assert prctl(38, 1, None, 0, 0) == 0 and prctl(22, 2, program, 0, 0) == 0, "no seccomp filter"
os.execv(sys.argv[1], sys.argv[1:])
"#,
];
const URING: &[(&str, &str)] = &[("LOCKGATE_IO_DRIVER", "uring")];

#[test]
fn where_io_uring_is_forbidden_a_broker_serves_all_the_same() {
    let scratch = Scratch::new();
    let broker = begin_under(&scratch, FORBIDDEN, &[]).wait_ready();
    scratch.run(&broker, &["topic", "create", "t"]);
    assert_eq!(broker.metric("lockgate_io_driver_info{driver=\"epoll\"}"), 1.0);
}

#[test]
fn where_io_uring_is_forbidden_whoever_asks_for_it_is_told_what_to_do_and_nothing_is_made() {
    let scratch = Scratch::new();
    let (status, log) = begin_under(&scratch, FORBIDDEN, URING).outcome().err().unwrap();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(says(&log, "io.driver = \"uring\" is unavailable: …"), "{log}");
    assert!(log.contains("io.driver = \"epoll\" works everywhere"), "{log}");
    assert!(!scratch.file("data").exists());
}

#[test]
fn a_broker_over_io_uring_serves_and_says_so() {
    let scratch = Scratch::new();
    let broker = match begin_under(&scratch, &[], URING).outcome() {
        Ok(broker) => broker,
        // As in most containers.
        Err((_, log)) if says(&log, "io.driver = \"uring\" is unavailable: …") => {
            return not_run("a broker over io_uring");
        }
        Err((status, log)) => panic!("{status}: {log}"),
    };
    scratch.run(&broker, &["topic", "create", "t", "--partitions", "4"]);
    let input: String = (0..20_000).map(|n| format!("{n}\n")).collect();
    std::fs::write(scratch.file("input"), &input).unwrap();
    scratch.run(&broker, &["produce", "t", "--file", "input"]);
    assert_eq!(scratch.run(&broker, &["consume", "t"]).lines().count(), 20_000);
    assert_eq!(broker.metric("lockgate_io_driver_info{driver=\"uring\"}"), 1.0);
    assert!(broker.log().contains("socket driver: uring"), "{}", broker.log());
}
