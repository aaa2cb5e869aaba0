//! Three brokers behind HAProxy, built by the commands of the production recipe.
//!
//! Each machine is a directory with a loopback address, which replaces its host name. What the manual does with
//! `install` and `systemctl` is done by this module.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::Path;
use std::process::Output;

use rustix::process::Signal;
use serde_json::Value;

use crate::docs::root;
use crate::support::bootstrap::ready;
use crate::support::{Broker, LOCKGATE, Running, Scratch, begin_on, hooks, shown, wait_until};

const PORT: &str = "7400";
/// Lines of each log that a failed test prints.
const LOG_LINES: usize = 60;
/// The login that the recipe leaves in the operator's shell.
const OPS: &str = "export LOCKGATE_USER=ops LOCKGATE_PASSWORD_FILE=ops-password";
/// The application's login.
pub(super) const SHOP: &str = "--user shop --password-file shop-password";

/// Nodes are identified by their index, from 0.
pub(super) struct Recipe {
    pub(super) brokers: Vec<Broker>,
    haproxy: Option<Running>,
    pub(super) nodes: [Scratch; 3],
    balancer: Scratch,
    pub(super) workstation: Scratch,
    /// How often [`Self::check_online`] has published.
    published: usize,
}

/// The code blocks under a heading of a page in `docs/operations`, up to the next heading.
fn blocks(page: &str, heading: &str) -> Vec<String> {
    let text = fs::read_to_string(root().join("docs/operations").join(page)).unwrap();
    let (_, rest) = text.split_once(&format!("# {heading}\n")).unwrap_or_else(|| panic!("{page} lacks {heading:?}"));
    let section = rest.split("\n##").next().unwrap();
    section.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap().1.to_owned()).collect()
}

/// The code blocks of a procedure in `secrets.md`.
pub(super) fn procedure<const N: usize>(heading: &str) -> [String; N] {
    blocks("secrets.md", heading).try_into().unwrap()
}

impl Recipe {
    pub(super) fn start() -> Self {
        let mut recipe = Self::create_files();
        recipe.start_services(&[]);
        recipe
    }

    /// Also with the directory `store` on the workstation as the object store, and the key `backup.key`.
    pub(super) fn start_with_store() -> Self {
        let mut recipe = Self::create_files();
        recipe.run("mkdir store; lockgate backup key --file backup.key");
        recipe.install("backup.key", "backup.key");
        let url = format!("file://{}", recipe.workstation.file("store").display());
        recipe.start_services(&[("LOCKGATE_OBJECT_STORE_URL", &url), ("LOCKGATE_OBJECT_STORE_KEY_FILE", "backup.key")]);
        recipe
    }

    fn create_files() -> Self {
        let recipe = Self {
            brokers: Vec::new(),
            haproxy: None,
            nodes: [(); 3].map(|()| Scratch::new()),
            balancer: Scratch::new(),
            workstation: Scratch::new(),
            published: 0,
        };
        recipe.run_anonymously(&blocks("production.md", "1. Create the files").concat());
        for node in 0..recipe.nodes.len() {
            recipe.install_own(node, &["secret", "ca.pem", "node.pem", "node.key", "lockgate.toml"]);
        }
        recipe
    }

    fn start_services(&mut self, settings: &[(&str, &str)]) {
        let settings =
            [&[("LOCKGATE_SHARDS_COUNT", "1"), ("LOCKGATE_METRICS_SAMPLE_INTERVAL", "200ms")], settings].concat();
        // No node becomes ready before all have started.
        let starting = self.nodes.each_ref().map(|node| begin_on(node, PORT, &settings));
        self.brokers = starting.into_iter().map(ready).collect();
        self.wait_until_settled();
        self.reload_haproxy();
        fs::copy(self.nodes[0].file("data/admin-key"), self.workstation.file("admin-key")).unwrap();
        self.run_anonymously(&blocks("production.md", "4. Create the users").concat());
        hooks::barrier(&self.brokers);
        self.check_online();
    }

    /// Replaces the manual's host names and directories.
    fn localize(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (node, id) in self.nodes.iter().zip(1..) {
            text = text.replace(&format!("broker-{id}.example"), &node.host);
        }
        text.replace("broker-$n.example", "${hosts[$n]}")
            .replace("0.0.0.0", "${hosts[$n]}")
            .replace("lockgate.example", &self.balancer.host)
            .replace("DNS:", "IP:")
            .replace("/etc/lockgate/", "")
            .replace("/etc/haproxy/", "")
    }

    /// Runs a script on the workstation, without a login.
    pub(super) fn output(&self, script: &str) -> Output {
        let hosts = self.nodes.each_ref().map(|node| node.host.as_str()).join(" ");
        let script = format!("set -eu -o pipefail\nhosts=(none {hosts})\n{}", self.localize(script));
        let path = format!("{}:{}", Path::new(LOCKGATE).parent().unwrap().display(), std::env::var("PATH").unwrap());
        let mut command = self.workstation.program("bash");
        command.args(["-c", &script]).env_clear().env("PATH", path).env("HOME", self.workstation.path());
        command.env("LOCKGATE_SERVER", format!("{}:{PORT}", self.balancer.host)).env("LOCKGATE_TLS_CA", "ca.pem");
        command.output().unwrap()
    }

    #[track_caller]
    fn run_anonymously(&self, script: &str) -> String {
        let output = self.output(script);
        assert!(output.status.success(), "{script}\n{}", shown(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a script on the workstation as `ops`, and returns its output.
    #[track_caller]
    pub(super) fn run(&self, script: &str) -> String {
        self.run_anonymously(&format!("{OPS}\n{script}"))
    }

    /// Copies a file from the workstation to every broker.
    pub(super) fn install(&self, file: &str, name: &str) {
        for node in &self.nodes {
            fs::copy(self.workstation.file(file), node.file(name)).unwrap();
        }
    }

    /// Copies files from a broker's directory on the workstation to that broker.
    pub(super) fn install_own(&self, node: usize, names: &[&str]) {
        for name in names {
            let source = self.workstation.file(&format!("broker-{}/{name}", node + 1));
            fs::copy(source, self.nodes[node].file(name)).unwrap();
        }
    }

    /// Starts HAProxy anew, with the workstation's `ca.pem`.
    pub(super) fn reload_haproxy(&mut self) {
        self.haproxy = None;
        let address = format!("{}:{PORT}", self.balancer.host);
        let listen = self
            .localize(&blocks("production.md", "3. Configure the load balancer")[0])
            .replace("bind :7400", &format!("bind {address}"))
            // A restarted broker is then back in service before the next one stops.
            .replace("default-server", "default-server fastinter 100ms downinter 100ms");
        let config = format!("global\n    maxconn 200\n    nbthread 1\n{listen}");
        fs::write(self.balancer.file("haproxy.cfg"), config).unwrap();
        fs::copy(self.workstation.file("ca.pem"), self.balancer.file("ca.pem")).unwrap();
        let log = self.balancer.file("haproxy.log");
        let mut command = self.balancer.program("haproxy");
        command.args(["-db", "-f", "haproxy.cfg"]).stderr(File::create(&log).unwrap());
        let mut haproxy = Running(command.spawn().unwrap());
        wait_until("HAProxy accepts connections", || {
            assert!(haproxy.0.try_wait().unwrap().is_none(), "HAProxy exited: {}", fs::read_to_string(&log).unwrap());
            TcpStream::connect(&address).is_ok()
        });
        self.haproxy = Some(haproxy);
    }

    /// Restarts one broker gracefully, and waits until it has caught up.
    pub(super) fn restart(&mut self, node: usize) {
        let broker = &mut self.brokers[node];
        broker.signal(Signal::TERM);
        wait_until("the broker exits", || broker.ended().is_some());
        *broker = ready(broker.begin_again(&self.nodes[node]));
        self.wait_until_settled();
    }

    /// Installs a file on every broker, and restarts them one at a time.
    pub(super) fn roll_out(&mut self, file: &str, name: &str) {
        self.install(file, name);
        for node in 0..self.nodes.len() {
            self.restart(node);
            self.check_online();
        }
    }

    fn wait_until_settled(&self) {
        for broker in &self.brokers {
            wait_until("every broker is ready and in sync", || {
                broker.get("/v1/system/ready").0 == 200
                    && broker.metric("lockgate_peers_reached") == 2.0
                    && broker.metric("lockgate_replicas_lagging") == 0.0
            });
        }
    }

    /// Checks that a new client of the application can publish through the load balancer.
    #[track_caller]
    pub(super) fn check_online(&mut self) {
        self.run(&format!("echo hello | lockgate produce orders {SHOP}"));
        self.published += 1;
    }

    /// Checks that the cluster becomes healthy, and has each record of [`Self::check_online`] once.
    pub(super) fn check_intact(&self) {
        self.wait_for_status("the cluster is healthy", |status| status["health"] == "healthy");
        assert_eq!(self.run(&format!("lockgate consume orders {SHOP}")), "hello\n".repeat(self.published));
    }

    /// Returns the first status that meets a condition. It bypasses the load balancer.
    pub(super) fn wait_for_status(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let mut status = Value::Null;
        wait_until(what, || {
            status = serde_json::from_str(&self.run("lockgate cluster status --json --server broker-1.example:7400"))
                .unwrap();
            holds(&status)
        });
        status
    }
}

impl Drop for Recipe {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for path in self.nodes.iter().map(|node| node.file("broker.log")).chain([self.balancer.file("haproxy.log")]) {
            let log = fs::read_to_string(&path).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            println!("--- {}\n{}", path.display(), lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"));
        }
    }
}
