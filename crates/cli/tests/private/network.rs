//! Network namespaces in which the client can reach only the proxy.
//!
//! ```text
//! client 10.1.0.2 --- 10.1.0.1 proxy 10.0.0.100 --- bridge --- brokers 10.0.0.1 to 10.0.0.3
//! ```

use std::fs::File;
use std::os::fd::AsFd;
use std::process::Command;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::support::shown;

pub(super) const BROKERS: usize = 3;
/// The only address that clients can reach.
pub(super) const PUBLIC_ADDRESS: &str = "10.1.0.1:7400";
/// The prefix of every address on the brokers' network.
pub(super) const INTERNAL_PREFIX: &str = "10.0.0.";

#[derive(Clone, Copy)]
pub(super) enum Host {
    Client,
    Proxy,
    /// By node id.
    Broker(usize),
}

/// Deletes its namespaces when dropped.
pub(super) struct Network {
    prefix: String,
}

impl Network {
    pub(super) fn create() -> Self {
        let network = Self { prefix: format!("lockgate-{}", std::process::id()) };
        for namespace in network.namespaces() {
            ip(&format!("netns add {namespace}"));
            ip(&format!("-n {namespace} link set lo up"));
        }
        let proxy = network.namespace(Host::Proxy);
        ip(&format!("-n {proxy} link add internal type bridge"));
        ip(&format!("-n {proxy} addr add {INTERNAL_PREFIX}100/24 dev internal"));
        ip(&format!("-n {proxy} link set internal up"));
        for node in 1..=BROKERS {
            network.connect_to_proxy(Host::Broker(node), &broker_ip(node), &format!("broker{node}"));
            ip(&format!("-n {proxy} link set broker{node} master internal"));
        }
        // The client gets no default route, so the internal network is unreachable from it.
        network.connect_to_proxy(Host::Client, "10.1.0.2", "public");
        ip(&format!("-n {proxy} addr add 10.1.0.1/24 dev public"));
        network
    }

    fn connect_to_proxy(&self, host: Host, address: &str, proxy_interface: &str) {
        let (own, proxy) = (self.namespace(host), self.namespace(Host::Proxy));
        ip(&format!("link add eth0 netns {own} type veth peer name {proxy_interface} netns {proxy}"));
        ip(&format!("-n {own} addr add {address}/24 dev eth0"));
        ip(&format!("-n {own} link set eth0 up"));
        ip(&format!("-n {proxy} link set {proxy_interface} up"));
    }

    fn namespace(&self, host: Host) -> String {
        match host {
            Host::Client => format!("{}-client", self.prefix),
            Host::Proxy => format!("{}-proxy", self.prefix),
            Host::Broker(node) => format!("{}-broker{node}", self.prefix),
        }
    }

    fn namespaces(&self) -> impl Iterator<Item = String> {
        [Host::Client, Host::Proxy].into_iter().chain((1..=BROKERS).map(Host::Broker)).map(|host| self.namespace(host))
    }

    fn path(&self, host: Host) -> String {
        format!("/run/netns/{}", self.namespace(host))
    }

    /// The command line that runs `program` on a host.
    ///
    /// `ip netns exec` would copy the mount table and keep other tests' file systems mounted; `nsenter` does not.
    pub(super) fn launcher(&self, host: Host, program: &str) -> Vec<String> {
        vec!["nsenter".into(), format!("--net={}", self.path(host)), program.into()]
    }

    pub(super) fn command(&self, host: Host, program: &str) -> Command {
        let launcher = self.launcher(host, program);
        let mut command = Command::new(&launcher[0]);
        command.args(&launcher[1..]);
        command
    }

    /// Runs `work` in a thread on a host. Sockets that it opens stay in that host's namespace.
    pub(super) fn on<T: Send>(&self, host: Host, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(self.path(host)).unwrap();
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
                work()
            });
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Silently drops all packets from one broker to another. The opposite direction stays open.
    pub(super) fn cut(&self, from: usize, to: usize) {
        let rules = format!(
            "add table ip cut; add chain ip cut input {{ type filter hook input priority 0; }}; \
             add rule ip cut input ip saddr {} drop",
            broker_ip(from)
        );
        succeed(self.command(Host::Broker(to), "nft").arg(rules));
    }

    /// Undoes [`Network::cut`].
    pub(super) fn heal(&self, to: usize) {
        succeed(self.command(Host::Broker(to), "nft").arg("delete table ip cut"));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for namespace in self.namespaces() {
            drop(Command::new("ip").args(["netns", "del", &namespace]).output());
        }
    }
}

pub(super) fn broker_ip(node: usize) -> String {
    format!("{INTERNAL_PREFIX}{node}")
}

fn ip(arguments: &str) {
    succeed(Command::new("ip").args(arguments.split(' ')));
}

fn succeed(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}; ./test installs it"));
    assert!(output.status.success(), "{command:?}: {}", shown(&output));
}
