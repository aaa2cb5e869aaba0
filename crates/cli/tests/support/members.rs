//! A cluster of real brokers that nodes join and leave, and the commands that an operator runs against it.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, Output};

use rustix::process::Signal;
use serde_json::Value;

use super::bootstrap::{self, ready};
use super::{Broker, LOCKGATE, Scratch, Starting, bound_arg, hooks, shown, wait_until};

/// Lines of each log that a failed test shows.
const SHOWN_LINES: usize = 60;

pub(crate) type Settings<'a> = &'a [(&'a str, &'a str)];

pub(crate) struct Member {
    pub(crate) broker: Broker,
    pub(crate) scratch: Scratch,
}

/// Commands run in `clients`, with the API key in its file `admin-key` if there is one.
pub(crate) struct Members {
    /// Also those that have stopped.
    pub(crate) nodes: BTreeMap<u32, Member>,
    pub(crate) clients: Scratch,
    pub(crate) secret: String,
}

pub(crate) fn peer_address(scratch: &Scratch) -> String {
    format!("{}:7401", scratch.host)
}

/// Starts `lockgate server` with these additional flags, and with one shard unless the settings differ.
pub(crate) fn server(scratch: &Scratch, secret: &str, flags: &str, settings: Settings) -> Starting {
    server_on(scratch, "0", secret, flags, settings)
}

fn server_on(scratch: &Scratch, port: &str, secret: &str, flags: &str, settings: Settings) -> Starting {
    fs::write(scratch.file("secret"), secret).unwrap();
    let script = format!("exec \"$0\" \"$@\" --cluster-secret-file secret {flags}");
    let settings = [&[("LOCKGATE_SHARDS_COUNT", "1")], settings].concat();
    let settings = settings.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    Starting::spawn(scratch, port, ["sh", "-c", &script, LOCKGATE].map(str::to_owned).into(), settings)
}

impl Members {
    pub(crate) fn new(secret: String) -> Self {
        Self { nodes: BTreeMap::new(), clients: Scratch::new(), secret }
    }

    /// A new cluster that has only node 1.
    pub(crate) fn found(settings: Settings) -> Self {
        let scratch = Scratch::new();
        let mut members = Self::new(bootstrap::secret(&scratch, LOCKGATE));
        let flags = format!("--peer-advertise {}", peer_address(&scratch));
        let broker = ready(server(&scratch, &members.secret, &flags, settings));
        members.nodes.insert(1, Member { broker, scratch });
        members
    }

    /// A settled cluster of nodes 1 to `count`.
    pub(crate) fn of(count: u32) -> Self {
        let mut members = Self::found(&[]);
        members.join(2..=count, &[]);
        members.settle();
        members.barrier();
        members
    }

    /// A settled cluster of the public node 1 and the private node 2, which requires credentials.
    pub(crate) fn with_gateway() -> Self {
        let mut members = Self::found(&[]);
        members.join([2], &[("LOCKGATE_BROKER_VISIBILITY", "private")]);
        members.settle();
        let key = members.run("key create root --grant manage:cluster:* --grant manage:topic:*/*/* --grant publish:topic:*/*/* --grant subscribe:topic:*/*/*");
        fs::write(members.clients.file("admin-key"), key).unwrap();
        members.barrier();
        members
    }

    /// The flags with which a node joins through the member with the highest id, other than itself.
    pub(crate) fn join_flags(&self, id: u32, address: &str) -> String {
        let (_, seed) = self.nodes.iter().rfind(|(other, _)| **other != id).unwrap();
        format!("--node-id {id} --join {} --peer-advertise {address}", peer_address(&seed.scratch))
    }

    /// Starts new nodes at the same time, and waits until they are ready.
    pub(crate) fn join(&mut self, ids: impl IntoIterator<Item = u32>, settings: Settings) {
        let start = |id| {
            let scratch = Scratch::new();
            (id, server(&scratch, &self.secret, &self.join_flags(id, &peer_address(&scratch)), settings), scratch)
        };
        for (id, starting, scratch) in ids.into_iter().map(start).collect::<Vec<_>>() {
            self.nodes.insert(id, Member { broker: ready(starting), scratch });
        }
    }

    pub(crate) fn broker(&self, id: u32) -> &Broker {
        &self.nodes[&id].broker
    }

    pub(crate) fn kill(&mut self, id: u32) {
        self.nodes.get_mut(&id).unwrap().broker.kill();
    }

    /// Shuts a node down gracefully.
    pub(crate) fn stop(&mut self, id: u32) {
        self.broker(id).signal(Signal::TERM);
        self.wait_for_exit(id);
    }

    pub(crate) fn wait_for_exit(&mut self, id: u32) {
        let broker = &mut self.nodes.get_mut(&id).unwrap().broker;
        wait_until(&format!("node {id} exits"), || broker.ended().is_some());
        assert_eq!(broker.ended().unwrap().code(), Some(0), "node {id}");
    }

    pub(crate) fn restart(&mut self, id: u32) {
        let member = self.nodes.get_mut(&id).unwrap();
        member.broker = ready(member.broker.begin_again(&member.scratch));
    }

    /// Restarts a node on its client address, with other flags and settings.
    pub(crate) fn restart_with(&mut self, id: u32, flags: &str, settings: Settings) {
        let Member { broker, scratch } = self.nodes.get_mut(&id).unwrap();
        let (_, port) = broker.client.rsplit_once(':').unwrap();
        *broker = ready(server_on(scratch, port, &self.secret, flags, settings));
    }

    /// Removes a node through a connection to itself, and waits until its process has exited.
    pub(crate) fn remove(&mut self, id: u32) -> Member {
        self.run(&format!("node remove {id} --wait --timeout {} --server {}", bound_arg(60), self.broker(id).client));
        self.wait_for_exit(id);
        self.nodes.remove(&id).unwrap()
    }

    /// A client command that may connect to any node.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let addresses: Vec<&str> = self.nodes.values().map(|member| member.broker.client.as_str()).collect();
        let mut command = self.clients.command(arguments);
        command.env("LOCKGATE_SERVER", addresses.join(","));
        if self.clients.file("admin-key").exists() {
            command.env("LOCKGATE_API_KEY_FILE", "admin-key");
        }
        command
    }

    pub(crate) fn output(&self, line: &str) -> Output {
        self.command(&line.split(' ').collect::<Vec<_>>()).output().unwrap()
    }

    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        let output = self.output(line);
        assert!(output.status.success(), "{line}: {}", shown(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json"))).unwrap()
    }

    /// Asserts that a command exits with this code and prints this text.
    #[track_caller]
    pub(crate) fn fails(&self, line: &str, code: i32, text: &str) {
        let output = self.output(line);
        assert!(output.status.code() == Some(code) && shown(&output).contains(text), "{line}: {}", shown(&output));
    }

    /// Publishes these lines.
    #[track_caller]
    pub(crate) fn produce(&self, topic_and_options: &str, lines: &str) {
        fs::write(self.clients.file("input"), lines).unwrap();
        self.run(&format!("produce {topic_and_options} --file input"));
    }

    /// Waits until `cluster status` meets a condition, and returns that status.
    pub(crate) fn until(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let mut status = Value::Null;
        wait_until(what, || {
            std::thread::sleep(std::time::Duration::from_millis(50));
            status = self.json("cluster status");
            holds(&status)
        });
        status
    }

    /// Waits until every partition is fully replicated and led, and nothing is left to move.
    pub(crate) fn settle(&self) -> Value {
        self.until("the cluster settles", |status| {
            status["settled"] == true && status["leaderless"] == 0 && status["under_replicated"] == 0
        })
    }

    /// Waits until every node has applied the changes so far. All nodes must be running.
    pub(crate) fn barrier(&self) {
        hooks::barrier(self.nodes.values().map(|member| &member.broker));
    }

    /// The nodes that hold each partition of a topic.
    pub(crate) fn replicas(&self, topic: &str) -> Vec<Vec<u32>> {
        let described = self.json(&format!("topic describe {topic}"));
        let partitions = described["partitions"].as_array().unwrap().iter();
        partitions.map(|partition| serde_json::from_value(partition["replicas"].clone()).unwrap()).collect()
    }

    /// Waits until a running node reports this series above 0.
    pub(crate) fn wait_for_metric(&mut self, series: &str) {
        wait_until(series, || {
            let mut brokers = self.nodes.values_mut().map(|member| &mut member.broker);
            brokers.any(|broker| broker.ended().is_none() && broker.metric(series) > 0.0)
        });
    }
}

/// A node's entry in `cluster status` or `node list`; null if it has none.
pub(crate) fn node(nodes: &Value, id: u32) -> &Value {
    let nodes = nodes.as_array().or(nodes["nodes"].as_array()).unwrap();
    nodes.iter().find(|node| node["node"] == id).unwrap_or(&Value::Null)
}

impl Drop for Members {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.nodes.is_empty() {
            println!("{}", shown(&self.output("cluster status")));
            println!("{}", shown(&self.output("cluster moves")));
            for (id, member) in &self.nodes {
                let log = member.broker.log();
                let lines: Vec<&str> = log.lines().collect();
                println!("── node {id}:\n{}", lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n"));
            }
        }
    }
}
