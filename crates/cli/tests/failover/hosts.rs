//! Three hosts on one wire, each a network namespace of its own. A host whose cable is pulled answers nobody, not even with a
//! refusal; one that has lost a route hears others and is not heard; one with a slow cable is heard late, or not at all.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use crate::support::{LOCKGATE, Scratch, may_mount, shown, wait_until};

const HOSTS: usize = 3;
/// How long a host is cut off: others lead by then. And how long one is slow.
const CUT: Duration = Duration::from_secs(3);
/// What a slow cable takes, which is less than replicas say: the rest waits, and is lost if it waits for too long. Not netem, which
/// fewer kernels have.
const SLOW: &str = "tbf rate 256kbit burst 5kb latency 500ms";
/// A line every millisecond, for longer than everything that happens.
const LINES: usize = 16_000;

/// The namespaces. They go with it, and with them what runs there.
struct Wire {
    scratch: Scratch,
    name: String,
    brokers: Vec<Child>,
}

impl Wire {
    fn new() -> Self {
        let wire =
            Self { scratch: Scratch::new(), name: format!("lockgate-{}", std::process::id()), brokers: Vec::new() };
        let hub = wire.namespace(0);
        wire.ip(&format!("netns add {hub}"));
        wire.ip(&format!("-n {hub} link add wire type bridge"));
        wire.ip(&format!("-n {hub} addr add 10.0.0.100/24 dev wire"));
        wire.ip(&format!("-n {hub} link set wire up"));
        for host in 1..=HOSTS {
            let own = wire.namespace(host);
            wire.ip(&format!("netns add {own}"));
            wire.ip(&format!("link add eth0 netns {own} type veth peer name host{host} netns {hub}"));
            wire.ip(&format!("-n {hub} link set host{host} master wire up"));
            wire.ip(&format!("-n {own} addr add 10.0.0.{host}/24 dev eth0"));
            wire.ip(&format!("-n {own} link set lo up"));
            wire.ip(&format!("-n {own} link set eth0 up"));
        }
        wire
    }

    /// That of a host; 0 is the wire, where clients are.
    fn namespace(&self, host: usize) -> String {
        format!("{}-{host}", self.name)
    }

    fn ip(&self, arguments: &str) {
        iproute2("ip", arguments);
    }

    fn lockgate(&self, host: usize, arguments: &[&str]) -> Command {
        let every = |port: u16| (1..=HOSTS).map(|host| format!("10.0.0.{host}:{port}")).collect::<Vec<_>>().join(",");
        // Not by `ip netns exec`, which would take a copy of all mounts along, and keep those alive that other tests give up.
        let mut command = Command::new("nsenter");
        command.args([&format!("--net=/run/netns/{}", self.namespace(host)), LOCKGATE]).args(arguments);
        command.current_dir(self.scratch.path()).stdin(Stdio::null()).stdout(Stdio::piped());
        if host == 0 {
            command.env("LOCKGATE_SERVER", every(7400)).env("LOCKGATE_API_KEY_FILE", "data-1/admin-key");
        } else {
            command.env("LOCKGATE_CLUSTER_NODES", every(7401)).env("LOCKGATE_CLUSTER_SECRET_FILE", "secret");
        }
        command
    }

    /// Runs a client's command to its successful end.
    fn run(&self, arguments: &[&str]) -> String {
        succeeded(self.lockgate(0, arguments).output().unwrap())
    }

    fn start(&mut self) {
        std::fs::write(self.scratch.file("secret"), self.run(&["cluster", "secret"])).unwrap();
        for host in 1..=HOSTS {
            let (id, data) = (host.to_string(), format!("data-{host}"));
            let [clients, others] = [7400, 7401].map(|port| format!("10.0.0.{host}:{port}"));
            let words =
                ["server", "--node-id", &id, "--data-dir", &data, "--listen", &clients, "--peer-listen", &others];
            let log = std::fs::File::create(self.scratch.file(&format!("log-{host}"))).unwrap();
            self.brokers.push(self.lockgate(host, &words).stderr(log).spawn().unwrap());
        }
        for broker in &mut self.brokers {
            let mut line = String::new();
            BufReader::new(broker.stdout.take().unwrap()).read_line(&mut line).unwrap();
            assert!(line.contains("is ready"), "{line}");
        }
    }

    /// The topic's only partition, as a host describes it that is not `out`.
    fn partition(&self, out: Option<usize>) -> serde_json::Value {
        let asked: Vec<String> =
            (1..=HOSTS).filter(|host| Some(*host) != out).map(|host| format!("10.0.0.{host}:7400")).collect();
        let mut describe = self.lockgate(0, &["topic", "describe", "t", "--json"]);
        let told = succeeded(describe.env("LOCKGATE_SERVER", asked.join(",")).output().unwrap());
        let told: serde_json::Value = serde_json::from_str(&told).unwrap();
        told["partitions"][0].clone()
    }

    /// Waits until more lines are committed than now, or all, by a host that is not `out`.
    fn goes_on_without(&self, out: usize) {
        self.leader(Some(out));
        let mut before = None;
        wait_until("publishes go on", || {
            let told = self.partition(Some(out));
            let end = told["leader"].as_u64().and(told["high_watermark"].as_u64());
            end.is_some_and(|end| end > *before.get_or_insert(end) || end == LINES as u64)
        });
    }

    /// The host that leads the topic's only partition, once one does that is not `out`.
    fn leader(&self, out: Option<usize>) -> usize {
        let mut leader = None;
        wait_until("another host leads", || {
            leader = self.partition(out)["leader"].as_u64().map(|node| node as usize);
            leader.is_some() && leader != out
        });
        leader.unwrap()
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        for broker in &mut self.brokers {
            drop(broker.kill());
            drop(broker.wait());
        }
        for host in 0..=HOSTS {
            drop(Command::new("ip").args(["netns", "del", &self.namespace(host)]).output());
        }
    }
}

/// Runs a program of Debian's package iproute2, which must be there; gives what it printed.
fn iproute2(program: &str, arguments: &str) -> String {
    let output = Command::new(program).args(arguments.split(' ')).output();
    let output = output.unwrap_or_else(|error| panic!("{program} ({error}): install Debian's package iproute2"));
    assert!(output.status.success(), "{program} {arguments}: {}", shown(&output));
    String::from_utf8(output.stdout).unwrap()
}

fn succeeded(output: Output) -> String {
    assert!(output.status.success(), "{}", shown(&output));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn hosts_that_vanish_from_the_network_are_heard_by_nobody_or_late_cost_time_and_nothing_else() {
    if !may_mount("three hosts in network namespaces") {
        return;
    }
    let mut wire = Wire::new();
    wire.start();
    wire.run(&["topic", "create", "t", "--replicas", "3"]);
    let mut producer =
        wire.lockgate(0, &["produce", "t"]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = producer.stdin.take().unwrap();
    let lines: Vec<String> = (0..LINES).map(|number| format!("{number}\n")).collect();
    let sent = lines.concat();
    let feeding = std::thread::spawn(move || {
        for line in lines {
            input.write_all(line.as_bytes()).unwrap();
            std::thread::sleep(Duration::from_millis(1));
        }
    });

    let first = wire.leader(None);
    wire.ip(&format!("-n {} link set host{first} down", wire.namespace(0)));
    std::thread::sleep(CUT);
    let second = wire.leader(Some(first));
    wire.ip(&format!("-n {} link set host{first} up", wire.namespace(0)));

    // It hears the others and does not get through to them.
    let routes: Vec<String> =
        (1..=HOSTS).filter(|host| *host != second).map(|host| format!("10.0.0.{host}/32")).collect();
    let own = wire.namespace(second);
    routes.iter().for_each(|route| wire.ip(&format!("-n {own} route add blackhole {route}")));
    std::thread::sleep(CUT);
    wire.goes_on_without(second);
    routes.iter().for_each(|route| wire.ip(&format!("-n {own} route del blackhole {route}")));

    // Whoever leads now has more to say than gets through.
    let own = wire.namespace(wire.leader(None));
    iproute2("tc", &format!("-n {own} qdisc add dev eth0 root {SLOW}"));
    std::thread::sleep(CUT);
    let counted = iproute2("tc", &format!("-n {own} -s qdisc show dev eth0"));
    assert!(counted.contains("overlimits ") && !counted.contains("overlimits 0 "), "nothing had to wait: {counted}");
    iproute2("tc", &format!("-n {own} qdisc del dev eth0 root"));

    feeding.join().unwrap();
    succeeded(producer.wait_with_output().unwrap());
    assert_eq!(wire.run(&["consume", "t"]), sent);
}
