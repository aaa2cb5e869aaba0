//! Starts a cluster of brokers with one shard each, every node on the address of its own scratch directory.

use std::fs;
use std::process::ExitStatus;
use std::sync::mpsc::channel;

use rustix::process::{Signal, kill_process};

use super::{Broker, LOCKGATE, Scratch, Starting, bound, launch, shown};

/// How one node is started.
pub(crate) struct NodeOptions {
    /// The command line before the `server` subcommand: the binary, after an optional wrapper.
    pub(crate) launcher: Vec<String>,
    /// Additional settings, as environment variables.
    pub(crate) settings: Vec<(&'static str, String)>,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self { launcher: vec![LOCKGATE.into()], settings: Vec::new() }
    }
}

/// Generates a cluster secret.
pub(crate) fn secret(scratch: &Scratch, binary: &str) -> String {
    let output = scratch.program(binary).args(["cluster", "secret"]).output().unwrap();
    assert!(output.status.success(), "{}", shown(&output));
    String::from_utf8(output.stdout).unwrap()
}

/// Starts one broker per directory and waits until all are ready. `options` is called with each node id.
pub(crate) fn start(nodes: &[Scratch], secret: &str, options: impl Fn(usize) -> NodeOptions) -> Vec<Broker> {
    let peers: Vec<String> = nodes.iter().map(|node| format!("{}:7401", node.host)).collect();
    let starting = nodes.iter().enumerate().map(|(index, node)| {
        fs::write(node.file("secret"), secret).unwrap();
        let NodeOptions { launcher, mut settings } = options(index + 1);
        settings.extend([
            ("LOCKGATE_NODE_ID", (index + 1).to_string()),
            ("LOCKGATE_CLUSTER_NODES", peers.join(",")),
            ("LOCKGATE_CLUSTER_SECRET_FILE", "secret".into()),
            ("LOCKGATE_PEER_LISTEN", peers[index].clone()),
            ("LOCKGATE_SHARDS_COUNT", "1".into()),
        ]);
        let settings: Vec<_> = settings.iter().map(|(name, value)| (*name, value.as_str())).collect();
        launch(node, &launcher.iter().map(String::as_str).collect::<Vec<_>>(), &settings)
    });
    // No node becomes ready before all have started.
    let starting: Vec<Starting> = starting.collect();
    starting.into_iter().map(Starting::wait_ready).collect()
}

/// Like [`Starting::outcome`], but fails the test if the broker neither becomes ready nor exits in time.
pub(crate) fn outcome(starting: Starting) -> Result<Broker, (ExitStatus, String)> {
    let (told, heard) = channel();
    let pid = starting.pid();
    let waiting = std::thread::spawn(move || {
        let outcome = starting.outcome();
        told.send(()).unwrap_or_default();
        outcome
    });
    if heard.recv_timeout(bound(60)).is_ok() {
        return waiting.join().unwrap();
    }
    kill_process(pid, Signal::KILL).unwrap();
    let log = waiting.join().unwrap().map_or_else(|(_, log)| log, |broker| broker.log());
    panic!("the broker was not ready in time, and killed for that; its log:\n{log}")
}

/// Waits until clients can connect, but not for ever.
pub(crate) fn ready(starting: Starting) -> Broker {
    outcome(starting).unwrap_or_else(|(status, log)| {
        panic!("the broker did not become ready, and ended with {status}; its log:\n{log}")
    })
}
