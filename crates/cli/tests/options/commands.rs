//! Idempotent administration, concurrent logins, escaped errors and signals.

use std::fs;
use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;

use lockgate_client::{Client, ClientConfig, Credentials};
use rustix::process::{Pid, Signal, kill_process};

use super::{exits, words};
use crate::support::{LOCKGATE, Running, Scratch, may_mount, wait_until};

#[test]
fn create_and_delete_can_be_repeated() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    fs::write(scratch.file("password"), "correct horse").unwrap();
    let run = |code, line: String| {
        exits(code, scratch.lockgate(&broker, &words(&line)).env("LOCKGATE_API_KEY_FILE", "data/admin-key")).0
    };
    for (kind, options) in [("topic", " -p 2 -r 1"), ("user", " --new-password-file password"), ("key", "")] {
        for created in [true, false] {
            let json = run(0, format!("{kind} create x{options} --if-not-exists --json"));
            assert!(json.contains(&format!("\"created\":{created}")), "{json}");
        }
        run(1, format!("{kind} create x{options}"));
        assert_eq!(run(0, format!("{kind} create x{options} --if-not-exists -q")), "");
        for deleted in [true, false] {
            let json = run(0, format!("{kind} delete x --if-exists --json"));
            assert!(json.contains(&format!("\"deleted\":{deleted}")), "{json}");
        }
        run(1, format!("{kind} delete x"));
    }
    run(1, "topic create x --if-not-exists -c colour=red".into());
}

#[test]
fn two_hundred_concurrent_logins_all_succeed() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    fs::write(scratch.file("password"), "correct horse").unwrap();
    scratch.run(&broker, &words("user create ann --new-password-file password"));
    let config = ClientConfig {
        credentials: Some(Credentials::Password { user: "ann".into(), password: "correct horse".into() }),
        connect_timeout: crate::support::bound(30),
        ..ClientConfig::with_seeds([broker.client.as_str()]).unwrap()
    };
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let logins: Vec<_> = (0..200).map(|_| tokio::spawn(Client::connect(config.clone()))).collect();
        for login in logins {
            assert_eq!(login.await.unwrap().err(), None);
        }
    });
}

#[test]
fn errors_escape_the_input_that_they_quote() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    fs::write(scratch.file("bad.toml"), "\"a\\u001b[2J\\nb\" = 1\n").unwrap();
    for line in [
        "config check --config bad.toml",
        "topic create @",
        "topic create t -c @=1",
        "topic create t -c fsync=@",
        "settings set @=1",
        "settings get @",
        "key create @",
        "key create k --grant @",
        "key delete @",
        "user grant @ view:cluster:*",
        "topic list --user @",
        "topic list --tls-ca @",
        "config check --config @",
        "topic list --api-key-file @",
    ] {
        let output = scratch.lockgate(&broker, &words(&line.replace('@', "a\u{1b}[2J\nb"))).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && error.contains("a\\u{1b}[2J\\nb"), "{line}: {error}");
    }
}

/// Starts a command against a listener that never responds, and returns once it has sent its handshake.
fn stalled(scratch: &Scratch, launcher: &[&str], line: &str) -> (Running, TcpStream) {
    let listener = TcpListener::bind((scratch.host.as_str(), 0)).unwrap();
    let mut command = scratch.program(launcher[0]);
    command.args(&launcher[1..]).args(words(line)).arg("--server").arg(listener.local_addr().unwrap().to_string());
    let running = Running(command.stderr(Stdio::piped()).spawn().unwrap());
    let (mut connection, _) = listener.accept().unwrap();
    connection.read_exact(&mut [0]).unwrap();
    (running, connection)
}

#[test]
fn a_command_that_is_process_one_of_a_container_ends_on_a_signal() {
    if !may_mount("a PID namespace") {
        return;
    }
    let scratch = Scratch::new();
    for signal in [Signal::INT, Signal::TERM] {
        let (mut unshare, _connection) =
            stalled(&scratch, &["unshare", "--pid", "--kill-child", LOCKGATE], "topic list");
        let child = fs::read_to_string(format!("/proc/{0}/task/{0}/children", unshare.0.id())).unwrap();
        kill_process(Pid::from_raw(child.trim().parse().unwrap()).unwrap(), signal).unwrap();
        let mut error = String::new();
        unshare.0.stderr.take().unwrap().read_to_string(&mut error).unwrap();
        assert!(error.contains("interrupted by SIG"), "{error}");
    }
}

#[test]
fn a_blocked_benchmark_ends_on_one_signal() {
    let scratch = Scratch::new();
    exits(0, scratch.program("mkfifo").arg("key"));
    let mut command = scratch.command(&words("bench produce --api-key-file key"));
    let mut bench = Running(command.stderr(Stdio::null()).spawn().unwrap());
    // This returns once the benchmark opens the pipe; its read then blocks.
    let _writer = fs::File::options().write(true).open(scratch.file("key")).unwrap();
    kill_process(Pid::from_child(&bench.0), Signal::TERM).unwrap();
    wait_until("the benchmark exits", || bench.0.try_wait().unwrap().is_some());
    assert_eq!(bench.0.wait().unwrap().code(), Some(1));
}
