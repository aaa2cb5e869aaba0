//! Clusters of the real binary: how they begin, what a node says that cannot be part of one, and what operators see.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use lockgate_client::{Client, ClientConfig, ProducerConfig, Record};
use lockgate_engine_testkit::says::assert_says;
use lockgate_wire::proto;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::certificates::{Authority, Signed};
use crate::support::names::Names;
use crate::support::raw::Raw;
use crate::support::{Broker, Running, Scratch, Starting, begin, begin_under, shown, wait_until};

/// What a new secret is.
fn secret(scratch: &Scratch) -> String {
    let output = scratch.command(&["cluster", "secret"]).output().unwrap();
    assert!(output.status.success(), "{}", shown(&output));
    String::from_utf8(output.stdout).unwrap()
}

/// The log of a start that is refused.
fn refusal(scratch: &Scratch, settings: &[(&str, &str)]) -> String {
    match begin(scratch, settings).outcome() {
        Ok(_) => panic!("it started"),
        Err((status, log)) => {
            assert_eq!(status.code(), Some(1), "{log}");
            log
        }
    }
}

#[test]
fn a_clusters_secret_is_one_line_that_its_nodes_take_and_never_show() {
    let scratch = Scratch::new();
    let (secret, other) = (secret(&scratch), secret(&scratch));
    assert!(secret != other && secret.lines().count() == 1 && secret.ends_with('\n'), "{secret}");
    fs::write(scratch.file("secret"), &secret).unwrap();
    let address = format!("{}:7401", scratch.host);
    let settings = [
        ("LOCKGATE_CLUSTER_NODES", address.as_str()),
        ("LOCKGATE_CLUSTER_SECRET_FILE", "secret"),
        ("LOCKGATE_PEER_LISTEN", &address),
        ("LOCKGATE_LOG_LEVEL", "debug"),
    ];
    let broker = scratch.broker_with(&settings);
    assert_says(&broker.log(), &format!("listening for peers address={address}"));
    let shown = scratch.command(&["config", "show"]).envs(settings).output().unwrap();
    let shown = String::from_utf8(shown.stdout).unwrap() + &broker.log();
    assert!(shown.contains("cluster.secret_file"), "{shown}");
    // The cluster's id, which comes first, is no secret.
    assert!(!shown.contains(&secret.trim()[50..70]), "{shown}");
    let id = &secret["lgcluster_".len()..][..32];
    assert!(shown.contains(&format!("cluster={id}")), "the data directory is of the secret's cluster\n{shown}");
}

#[test]
fn a_node_that_cannot_be_part_of_its_cluster_says_why() {
    let scratch = Scratch::new();
    drop(scratch.broker());
    let address = format!("{}:7401", scratch.host);
    let settings = [
        ("LOCKGATE_CLUSTER_NODES", address.as_str()),
        ("LOCKGATE_CLUSTER_SECRET_FILE", "secret"),
        ("LOCKGATE_PEER_LISTEN", &address),
    ];
    assert_says(&refusal(&scratch, &settings), "the cluster secret file FILE (cluster.secret_file): …");
    fs::write(scratch.file("secret"), secret(&scratch)).unwrap();
    for setting in ["LOCKGATE_CLUSTER_NODES", "LOCKGATE_CLUSTER_JOIN"] {
        let others = format!("{address},{}:7402", scratch.host);
        fs::remove_file(scratch.file("broker.log")).unwrap();
        assert_says(
            &refusal(&scratch, &[(setting, &others), settings[1], settings[2]]),
            "… belongs to a standalone node …",
        );
    }
    fs::rename(scratch.file("data"), scratch.file("alone")).unwrap();
    let taken = TcpListener::bind(&address).unwrap();
    assert_says(&refusal(&scratch, &settings), "the address A for other nodes is in use");
    drop(taken);
    drop(scratch.broker_with(&settings));
    assert_says(&refusal(&scratch, &[]), "… belongs to a node of cluster A …");
}

#[test]
fn a_cluster_that_has_lost_its_secret_goes_on_with_another_one() {
    let scratch = Scratch::new();
    fs::write(scratch.file("secret"), secret(&scratch)).unwrap();
    let address = format!("{}:7401", scratch.host);
    let settings = [
        ("LOCKGATE_CLUSTER_NODES", address.as_str()),
        ("LOCKGATE_CLUSTER_SECRET_FILE", "secret"),
        ("LOCKGATE_PEER_LISTEN", &address),
    ];
    let broker = scratch.broker_with(&settings);
    scratch.run(&broker, &["topic", "create", "orders"]);
    drop(broker);
    fs::remove_file(scratch.file("secret")).unwrap();

    let identity = fs::read_to_string(scratch.file("data/identity")).unwrap();
    let id = identity.lines().find_map(|line| line.strip_prefix("cluster = ")).unwrap();
    let output = scratch.command(&["cluster", "secret", "--cluster", id, "--file", "secret"]).output().unwrap();
    assert!(output.status.success() && shown(&output).contains(id), "{}", shown(&output));
    let broker = scratch.broker_with(&settings);
    assert!(scratch.run(&broker, &["topic", "list"]).contains("orders"));
}

#[test]
fn connections_of_other_nodes_are_counted_and_so_is_what_is_none() {
    let scratch = Scratch::new();
    fs::write(scratch.file("secret"), secret(&scratch)).unwrap();
    let address = format!("{}:7401", scratch.host);
    let broker = scratch.broker_with(&[
        ("LOCKGATE_CLUSTER_NODES", address.as_str()),
        ("LOCKGATE_CLUSTER_SECRET_FILE", "secret"),
        ("LOCKGATE_PEER_LISTEN", &address),
    ]);
    let connect = |first: &[u8]| {
        let mut stream = TcpStream::connect(&address).unwrap();
        stream.write_all(first).unwrap();
        stream
    };
    let connections = [connect(b"lgpeer\0\0"), connect(b"GET / HT")];
    wait_until("both are counted", || {
        let (_, text) = broker.get("/metrics");
        text.contains("lockgate_peer_connections 1\n") && text.contains("lockgate_peer_connections_refused_total 1\n")
    });
    drop(connections);
}

/// A cluster with a broker in each directory.
fn cluster(scratches: &[Scratch]) -> Vec<Broker> {
    let file = scratches[0].file("secret");
    fs::write(&file, secret(&scratches[0])).unwrap();
    let peers: Vec<String> = scratches.iter().map(|scratch| format!("{}:7401", scratch.host)).collect();
    let (nodes, file) = (peers.join(","), file.display().to_string());
    let start = |(number, scratch): (usize, &Scratch)| {
        let id = (number + 1).to_string();
        let settings = [
            ("LOCKGATE_NODE_ID", id.as_str()),
            ("LOCKGATE_CLUSTER_NODES", &nodes),
            ("LOCKGATE_CLUSTER_SECRET_FILE", &file),
            ("LOCKGATE_PEER_LISTEN", &peers[number]),
            ("LOCKGATE_SHARDS_COUNT", "1"),
        ];
        begin(scratch, &settings)
    };
    // None is ready before the others are there.
    let starting: Vec<_> = scratches.iter().enumerate().map(start).collect();
    starting.into_iter().map(Starting::wait_ready).collect()
}

/// Waits until the two followers of each of so many partitions, and those of the catalog, lack nothing.
fn wait_for_followers(brokers: &[Broker], partitions: u32) {
    let all = f64::from(2 * (partitions + 1));
    wait_until("all followers are in sync", || {
        brokers.iter().map(|broker| broker.metric("lockgate_replicas_in_sync")).sum::<f64>() == all
    });
}

#[test]
fn an_operator_sees_who_is_away_what_lags_and_what_nobody_leads() {
    let scratches = [Scratch::new(), Scratch::new(), Scratch::new()];
    let mut brokers = cluster(&scratches);
    let sum = |brokers: &[Broker], metric: &str| brokers.iter().map(|broker| broker.metric(metric)).sum::<f64>();
    let run = |broker: &Broker, arguments: &[&str]| scratches[0].run(broker, arguments);
    let list = |broker: &Broker| -> serde_json::Value {
        serde_json::from_str(&run(broker, &["node", "list", "--json"])).unwrap()
    };
    run(&brokers[0], &["topic", "create", "orders", "--replicas", "3"]);
    // Those of the partition and of the catalog.
    wait_until("all followers are in sync", || sum(&brokers, "lockgate_replicas_in_sync") == 4.0);
    assert!(sum(&brokers, "lockgate_elections_won_total") >= 2.0);
    for broker in &brokers {
        assert_eq!((broker.metric("lockgate_peers"), broker.metric("lockgate_peers_reached")), (2.0, 2.0));
    }
    let listed = list(&brokers[1]);
    assert!(listed.as_array().unwrap().iter().all(|node| node["reached"] == true && node["holds"] == 1), "{listed}");
    assert!(listed[1]["answers"] == true && listed[2]["listeners"]["default"][0] == brokers[2].client, "{listed}");

    // A new leader does not know what the old one lacks.
    let leads_nothing = |node: &serde_json::Value| node["leads"] == 0 && node["leads_catalog"] == false;
    let at = (0..3).find(|at| leads_nothing(&listed[at])).expect("there is one partition and the catalog");
    let mut away = brokers.remove(at);
    away.kill();
    wait_until("it is missed", || sum(&brokers, "lockgate_replicas_lagging") == 2.0);
    // More than leaders have in memory.
    fs::write(scratches[0].file("input"), format!("{}\n", "x".repeat(8_000)).repeat(1_000)).unwrap();
    run(&brokers[0], &["produce", "orders", "--file", "input"]);
    wait_until("it lacks what is new", || sum(&brokers, "lockgate_replicas_lag_entries") > 0.0);
    assert!(sum(&brokers, "lockgate_peer_messages_lost_total") > 0.0);
    wait_until("it is told why", || {
        let node = &list(&brokers[0])[at];
        node["reached"] == false && node["unreached"]["why"].as_str().unwrap().contains("refused")
    });
    let number = (at + 1).to_string();
    let described = run(&brokers[0], &["node", "describe", &number]);
    assert!(
        described.contains(&format!("node {number}: unreachable for ")) && described.contains("\norders "),
        "{described}"
    );

    brokers.push(away.start_again(&scratches[at]));
    // The brokers' metrics are snapshots of different moments, so neither condition implies the other.
    wait_until("the log is copied", || sum(&brokers, "lockgate_replicas_copied_bytes_total") > 4e6);
    wait_until("it has everything again", || sum(&brokers, "lockgate_replicas_in_sync") == 4.0);
    brokers.truncate(1);
    wait_until("nobody leads", || brokers[0].metric("lockgate_partitions_leaderless") == 1.0);
    wait_until("nor the catalog", || brokers[0].metric("lockgate_catalog_leaderless") == 1.0);
    wait_until("health says so", || brokers[0].get("/v1/system/ready").1.contains("partitions without a leader: 1"));
}

/// Turns a bit in the first record of the journal that has these words.
fn damage_journal(scratch: &Scratch, words: &[u8]) {
    let files = fs::read_dir(scratch.file("data/shards/0/journal")).unwrap().map(|file| file.unwrap().path());
    let found = files.into_iter().find_map(|path| {
        let bytes = fs::read(&path).unwrap();
        let at = bytes.windows(words.len()).position(|window| window == words)?;
        Some((path, bytes, at))
    });
    let (path, mut bytes, at) = found.expect("the journal has it");
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[test]
fn a_node_that_lost_its_catalog_or_its_disk_gets_everything_from_the_others() {
    let scratches = [Scratch::new(), Scratch::new(), Scratch::new()];
    let mut brokers = cluster(&scratches);
    let run = |broker: &Broker, arguments: &[&str]| scratches[0].run(broker, arguments);
    let produce = |broker: &Broker, line: &str| {
        fs::write(scratches[0].file("lines"), line).unwrap();
        run(broker, &["produce", "orders", "--file", "lines"]);
    };
    run(&brokers[0], &["topic", "create", "orders", "--replicas", "3"]);
    produce(&brokers[0], "one\n");

    brokers[2].kill();
    damage_journal(&scratches[2], b"orders");
    brokers[2] = brokers[2].start_again(&scratches[2]);
    wait_for_followers(&brokers, 1);
    let log = brokers[2].log();
    assert_says(&log, "this node lost catalog data and is rebuilding it from its peers…");
    assert_says(&log, "the catalog is being rebuilt here: …");

    let refused = scratches[0].lockgate(&brokers[0], &["node", "replace", "3"]).output().unwrap();
    assert!(!refused.status.success() && shown(&refused).contains("stop it first"), "{}", shown(&refused));
    brokers[2].kill();
    // Metrics are published at intervals, and the next wait must not see those from before the kill.
    wait_until("it is missed", || {
        brokers[..2].iter().map(|one| one.metric("lockgate_replicas_lagging")).sum::<f64>() == 2.0
    });
    fs::remove_dir_all(scratches[2].file("data")).unwrap();
    let empty = brokers[2].begin_again(&scratches[2]);
    // Until the others have noticed that it is gone.
    wait_until("it is replaced", || {
        scratches[0].lockgate(&brokers[0], &["node", "replace", "3"]).output().unwrap().status.success()
    });
    brokers[2] = empty.wait_ready();
    wait_for_followers(&brokers, 1);
    // Without the second node the third one is needed.
    brokers[1].kill();
    produce(&brokers[2], "two\n");
    assert_eq!(run(&brokers[2], &["consume", "orders"]), "one\ntwo\n");
}

#[test]
fn nothing_is_lost_or_doubled_when_the_broker_that_leads_is_killed() {
    let scratch = Scratch::new();
    let mut demo = scratch.command(&["demo", "--kills", "2", "--rate", "200", "--json"]);
    let output = demo.env("TMPDIR", scratch.path()).output().unwrap();
    assert!(output.status.success(), "{}", shown(&output));
    let told: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((told["lost"].as_u64(), told["duplicated"].as_u64()), (Some(0), Some(0)), "{told}");
    assert!(told["acknowledged"].as_u64().unwrap() > 400 && told["stall_ms"].as_array().unwrap().len() == 2, "{told}");
    assert_deserted(scratch.path());
}

/// Processes that work in a directory.
fn at_work_in(directory: &Path) -> Vec<Pid> {
    let directory = directory.canonicalize().unwrap();
    let processes = fs::read_dir("/proc").unwrap().filter_map(|entry| {
        let entry = entry.unwrap();
        let process = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let place = fs::read_link(entry.path().join("cwd")).ok()?;
        place.starts_with(&directory).then_some(process)
    });
    processes.collect()
}

fn assert_deserted(directory: &Path) {
    let (processes, files) = (at_work_in(directory), fs::read_dir(directory).unwrap().count());
    assert!(processes.is_empty() && files == 0, "processes that are left: {processes:?}; files: {files}");
}

/// Ends whoever works in a directory, which a failed test may have left there.
struct Cleared(PathBuf);

impl Drop for Cleared {
    fn drop(&mut self) {
        for process in at_work_in(&self.0) {
            // It may have ended by itself.
            kill_process(process, Signal::KILL).unwrap_or_default();
        }
    }
}

#[test]
fn an_interrupted_demo_ends_its_brokers_and_takes_their_data_along() {
    let scratch = Scratch::new();
    let place = Cleared(scratch.file("temporary"));
    fs::create_dir(&place.0).unwrap();
    let said = || fs::read_to_string(scratch.file("said")).unwrap();
    let mut demo = scratch.command(&["demo", "--kills", "100", "--rate", "200"]);
    demo.env("TMPDIR", &place.0).stdout(Stdio::null()).stderr(File::create(scratch.file("said")).unwrap());
    let mut demo = Running(demo.spawn().unwrap());
    wait_until("it is in the middle", || said().contains("killed broker"));
    assert!(at_work_in(&place.0).len() >= 2, "{}", said());

    kill_process(Pid::from_child(&demo.0), Signal::INT).unwrap();
    wait_until("it ends", || demo.0.try_wait().unwrap().is_some());
    assert!(said().contains("SIGINT: the demo ended early"), "{}", said());
    assert_deserted(&place.0);
}

/// A node of a cluster, in a directory and at an address of its own.
struct Member {
    scratch: Scratch,
    settings: Vec<(&'static str, String)>,
}

impl Member {
    /// All nodes of a new cluster, none of them started.
    fn all(count: usize) -> Vec<Self> {
        let scratches: Vec<Scratch> = (0..count).map(|_| Scratch::new()).collect();
        let addresses: Vec<String> = scratches.iter().map(|scratch| format!("{}:7401", scratch.host)).collect();
        let secret = secret(&scratches[0]);
        let member = |(number, scratch): (usize, Scratch)| {
            fs::write(scratch.file("secret"), &secret).unwrap();
            let settings = vec![
                ("LOCKGATE_NODE_ID", (number + 1).to_string()),
                ("LOCKGATE_CLUSTER_NODES", addresses.join(",")),
                ("LOCKGATE_CLUSTER_SECRET_FILE", "secret".into()),
                ("LOCKGATE_PEER_LISTEN", addresses[number].clone()),
                ("LOCKGATE_SHARDS_COUNT", "1".into()),
            ];
            Self { scratch, settings }
        };
        scratches.into_iter().enumerate().map(member).collect()
    }

    /// Gives it a certificate of this authority, in the place of one that it has.
    fn certify(&self, authority: &Authority) -> Signed {
        authority.sign(&self.scratch.host, &self.scratch.host)
    }

    fn speak_tls(&mut self, authority: &Authority) {
        let Signed { cert, key } = self.certify(authority);
        self.settings.extend([("LOCKGATE_PEER_TLS_CERT_FILE", cert), ("LOCKGATE_PEER_TLS_KEY_FILE", key)]);
        self.settings.push(("LOCKGATE_PEER_TLS_CA_FILE", authority.file.clone()));
    }

    fn begin(&self) -> Starting {
        self.begin_under(&[])
    }

    fn begin_under(&self, wrapper: &[&str]) -> Starting {
        let settings: Vec<_> = self.settings.iter().map(|(name, value)| (*name, value.as_str())).collect();
        begin_under(&self.scratch, wrapper, &settings)
    }

    fn wait_for_line(&self, text: &str) {
        wait_until(text, || fs::read_to_string(self.scratch.file("broker.log")).unwrap().contains(text));
    }
}

#[test]
fn after_a_restart_all_nodes_tell_clients_the_new_address_of_a_broker_bound_or_advertised() {
    let mut members = Member::all(3);
    let starting: Vec<Starting> = members.iter().map(Member::begin).collect();
    let mut brokers: Vec<_> = starting.into_iter().map(Starting::wait_ready).collect();
    let run = |member: &Member, broker: &Broker, arguments: &[&str]| member.scratch.run(broker, arguments);
    let is_told_by = |broker: &Broker, address: &str| {
        let told: proto::TopologyOk = Raw::hello(&broker.client).ask(&proto::Topology::default()).unwrap();
        let third = told.brokers.iter().find(|known| known.node_id == 3);
        // Who is there already is told to stay, unless an address is advertised.
        let stays = broker.client == address;
        third.is_some_and(|third| if stays { third.endpoints.is_empty() } else { third.endpoints == [address] })
    };
    let is_told = |brokers: &[Broker], address: &str| {
        wait_until("all nodes tell of it", || brokers.iter().all(|broker| is_told_by(broker, address)));
    };
    is_told(&brokers, &brokers[2].client);
    brokers[2].kill();
    // On another free port.
    brokers[2] = members[2].begin().wait_ready();
    is_told(&brokers, &brokers[2].client);
    // Who seems to be away is nobody's first choice.
    wait_until("everybody reaches it", || brokers.iter().all(|broker| broker.metric("lockgate_peers_reached") == 2.0));
    // Clients of the first node go there.
    run(&members[0], &brokers[0], &["topic", "create", "t", "--partitions", "20", "--replicas", "3"]);
    wait_until("the third node leads some of it", || {
        let told = run(&members[0], &brokers[0], &["topic", "describe", "t", "--json"]);
        let told: serde_json::Value = serde_json::from_str(&told).unwrap();
        told["partitions"].as_array().unwrap().iter().any(|partition| partition["leader"] == 3)
    });
    let lines: String = (0..20).map(|partition| format!("{{\"value\":\"v\",\"partition\":{partition}}}\n")).collect();
    fs::write(members[0].scratch.file("lines"), lines).unwrap();
    run(&members[0], &brokers[0], &["produce", "t", "--file", "lines", "--format", "json"]);
    wait_until("the third node has taken some", || {
        brokers[2].metric("lockgate_publish_records_total{level=\"quorum\"}") > 0.0
    });

    brokers[2].kill();
    members[2].settings.push(("LOCKGATE_BROKER_ADVERTISE", "broker.example:9999".into()));
    brokers[2] = members[2].begin().wait_ready();
    is_told(&brokers, "broker.example:9999");
}

#[test]
fn names_of_nodes_are_looked_up_at_every_attempt_and_one_that_is_not_found_stays_a_member() {
    let mut members = Member::all(3);
    let Some(names) = Names::new(&members[0].scratch) else { return };
    let hosts: Vec<String> = members.iter().map(|member| member.scratch.host.clone()).collect();
    for (own, member) in members.iter_mut().enumerate() {
        let mut nodes = ["n1.test:7401", "n2.test:7401", "n3.test:7401"].map(str::to_owned);
        // Clients are sent to an address of loopback only if that is where the node is for others too.
        nodes[own] = format!("{}:7401", hosts[own]);
        member.settings.push(("LOCKGATE_CLUSTER_NODES", nodes.join(",")));
        // Where there is no name server either, that is known soon.
        member.settings.push(("RES_OPTIONS", "timeout:1 attempts:1".into()));
    }
    let others = [("n1.test", hosts[0].as_str()), ("n2.test", &hosts[1])];
    let place_third = |host: &str| names.set(&[others[0], others[1], ("n3.test", host)]);
    place_third(&hosts[2]);
    let starting: Vec<Starting> = members.iter().map(|member| member.begin_under(&names.wrapper())).collect();
    let mut brokers: Vec<_> = starting.into_iter().map(Starting::wait_ready).collect();
    let [one, _, three] = &mut members[..] else { unreachable!("there are three") };
    let run = |broker: &Broker, arguments: &[&str]| one.scratch.run(broker, arguments);
    run(&brokers[0], &["topic", "create", "t", "--replicas", "3"]);
    wait_for_followers(&brokers, 1);

    brokers[2].kill();
    names.set(&others);
    wait_until("its name is not found", || {
        let listed = run(&brokers[0], &["node", "list", "--json"]);
        let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
        let nodes = listed.as_array().unwrap();
        assert!(nodes.len() == 3 && nodes.iter().all(|node| node["holds"] == 1), "{listed}");
        let why = nodes[2]["unreached"]["why"].as_str().unwrap_or_default();
        // A name server that is silent may be so for longer than a connection is waited for.
        why.contains("failed to lookup") || why.contains("no response within")
    });
    fs::write(one.scratch.file("lines"), "one\n").unwrap();
    run(&brokers[0], &["produce", "t", "--file", "lines"]);

    let elsewhere = Scratch::new();
    three.settings.push(("LOCKGATE_PEER_LISTEN", format!("{}:7401", elsewhere.host)));
    place_third(&elsewhere.host);
    brokers[2] = three.begin_under(&names.wrapper()).wait_ready();
    wait_for_followers(&brokers, 1);
    // Without the second node the third one is needed.
    brokers[1].kill();
    fs::write(one.scratch.file("lines"), "two\n").unwrap();
    run(&brokers[0], &["produce", "t", "--file", "lines"]);
    assert_eq!(run(&brokers[0], &["consume", "t"]), "one\ntwo\n");
}

#[test]
fn a_node_that_waits_for_others_has_all_descriptors_that_it_may_have() {
    let members = Member::all(2);
    let waiting = members[0].begin_under(&["prlimit", "--nofile=128:256"]);
    let limits = format!("/proc/{}/limits", waiting.pid().as_raw_nonzero());
    wait_until("it may open as many files as the machine allows", || {
        let limits = fs::read_to_string(&limits).unwrap();
        let files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
        files.split_whitespace().take(2).eq(["256", "256"])
    });
}

#[test]
fn who_has_another_secret_than_most_nodes_ends_with_the_reason_and_the_others_wait_for_it() {
    let members = Member::all(3);
    let (scratch, copy) = (&members[2].scratch, members[0].scratch.file("secret"));
    fs::write(scratch.file("secret"), secret(scratch)).unwrap();
    let (first, second) = (members[0].begin(), members[1].begin());
    let Err((status, log)) = members[2].begin().outcome() else { panic!("it is ready") };
    assert_eq!(status.code(), Some(1), "{log}");
    assert_says(&log, "a majority of the cluster's nodes have a different secret …");
    members[0].wait_for_line("waiting for other nodes: ");

    fs::remove_dir_all(scratch.file("data")).unwrap();
    fs::copy(copy, scratch.file("secret")).unwrap();
    let brokers = [first, second, members[2].begin()].map(Starting::wait_ready);
    assert_says(&brokers[0].log(), "waiting for other nodes: …");
}

/// Takes connections in front of brokers, and gives each to the next one in turn. Its address.
fn balance(host: &str, brokers: &[Broker]) -> String {
    let listener = TcpListener::bind((host, 0)).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let brokers: Vec<String> = brokers.iter().map(|broker| broker.client.clone()).collect();
    std::thread::spawn(move || {
        for (client, broker) in listener.incoming().zip(brokers.iter().cycle()) {
            let (client, broker) = (client.unwrap(), TcpStream::connect(broker).unwrap());
            let there = (client.try_clone().unwrap(), broker.try_clone().unwrap());
            for (mut from, mut to) in [there, (broker, client)] {
                std::thread::spawn(move || {
                    drop(std::io::copy(&mut from, &mut to));
                    drop(to.shutdown(Shutdown::Both));
                });
            }
        }
    });
    address
}

#[test]
fn behind_a_balancer_a_client_needs_one_connection_a_broker_and_gives_up_none_to_find_a_leader() {
    const PARTITIONS: u32 = 6;
    let scratches = [Scratch::new(), Scratch::new(), Scratch::new()];
    let brokers = cluster(&scratches);
    let count = PARTITIONS.to_string();
    scratches[0].run(&brokers[0], &["topic", "create", "t", "--partitions", &count, "--replicas", "3"]);
    wait_for_followers(&brokers, PARTITIONS);
    let address = balance(&scratches[0].host, &brokers);
    let stats = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::connect(ClientConfig::with_seeds([&address]).unwrap()).await.unwrap();
        let producer = client.producer("t", ProducerConfig::default()).await.unwrap();
        for partition in 0..PARTITIONS {
            producer.send_to(partition, Record::new("v")).await.unwrap().await.unwrap();
        }
        client.stats()
    });
    assert!(stats.disconnections == 0 && (2..=3).contains(&stats.connections), "{stats:?}");
}

#[test]
fn nodes_that_speak_tls_take_back_one_whose_certificate_is_of_a_new_authority() {
    let mut members = Member::all(3);
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new(directory.path(), "authority");
    members.iter_mut().for_each(|member| member.speak_tls(&authority));
    let starting: Vec<Starting> = members.iter().map(Member::begin).collect();
    let mut brokers: Vec<_> = starting.into_iter().map(Starting::wait_ready).collect();
    let [one, _, three] = &members[..] else { unreachable!("there are three") };
    one.scratch.run(&brokers[0], &["topic", "create", "t", "--replicas", "3"]);
    fs::write(one.scratch.file("lines"), "one\n").unwrap();
    one.scratch.run(&brokers[0], &["produce", "t", "--file", "lines"]);

    // For a while both authorities count.
    let new = Authority::new(directory.path(), "new");
    let both = [&authority.file, &new.file].map(|file| fs::read_to_string(file).unwrap()).concat();
    fs::write(&authority.file, both).unwrap();
    members.iter().for_each(|member| member.wait_for_line("reloaded the certificate"));
    three.certify(&new);
    brokers[2].kill();
    brokers[2] = brokers[2].start_again(&three.scratch);
    // Without the second node the third one is needed.
    brokers[1].kill();
    fs::write(three.scratch.file("lines"), "two\n").unwrap();
    three.scratch.run(&brokers[2], &["produce", "t", "--file", "lines"]);
    assert_eq!(three.scratch.run(&brokers[2], &["consume", "t"]), "one\ntwo\n");
}

#[test]
fn where_one_of_two_nodes_speaks_tls_or_has_another_authority_both_logs_say_so() {
    let directory = tempfile::tempdir().unwrap();
    let authorities = ["one", "other"].map(|name| Authority::new(directory.path(), name));
    let refused = "closed a connection on the peer port: ";

    let mut members = Member::all(2);
    members[0].speak_tls(&authorities[0]);
    let starting: Vec<Starting> = members.iter().map(Member::begin).collect();
    let [with, without] = &members[..] else { unreachable!("there are two") };
    with.wait_for_line(&format!(
        "no connection to node 2 at {}:7401: TLS: the peer does not use TLS",
        without.scratch.host
    ));
    with.wait_for_line(&format!("{refused}this port requires TLS; set peer.tls.cert_file"));
    without.wait_for_line(&format!(
        "no connection to node 1 at {}:7401: this port requires TLS; set peer.tls.cert_file",
        with.scratch.host
    ));
    without.wait_for_line(&format!("{refused}the peer uses TLS, but this node does not; set peer.tls.cert_file"));
    drop(starting);

    let mut members = Member::all(2);
    members.iter_mut().zip(&authorities).for_each(|(member, authority)| member.speak_tls(authority));
    let starting: Vec<Starting> = members.iter().map(Member::begin).collect();
    for member in &members {
        member.wait_for_line("the peer's certificate was rejected: it is not signed by a CA in peer.tls.ca_file");
        member.wait_for_line(&format!("{refused}TLS: the peer rejected this broker's certificate"));
    }
    drop(starting);
}
