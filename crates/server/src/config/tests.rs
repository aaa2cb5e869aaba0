use lockgate_engine::settings::Plain;
use lockgate_wire::ShardId;

use super::*;

/// Four cores and ample memory.
fn machine() -> Machine {
    let cpus = (0..4).map(|id| Cpu { id, core: id, node: 0 }).collect();
    Machine { cores: 4, topology: Topology { cpus }, memory_bytes: 8 << 30 }
}

pub(super) fn sources(file: &str, environment: &[(&str, &str)], flags: &[(&'static str, &str)]) -> Sources {
    Sources {
        file: (!file.is_empty()).then(|| ("lockgate.toml".to_owned(), file.to_owned())),
        environment: environment.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect(),
        flags: flags.iter().map(|(k, v)| (*k, v.to_string())).collect(),
        machine: machine(),
    }
}

pub(super) fn refusals(file: &str, environment: &[(&str, &str)], flags: &[(&'static str, &str)]) -> Vec<String> {
    let errors = Config::load(&sources(file, environment, flags)).expect_err("must be refused");
    errors.iter().map(ToString::to_string).collect()
}

#[test]
fn every_default_is_one_of_its_allowed_values() {
    let config = Config::load(&sources("", &[], &[])).unwrap();
    assert_eq!(config.listeners[0].bind.to_string(), "127.0.0.1:7400");
    assert_eq!(config.admin_listen.to_string(), "127.0.0.1:7480");
    assert_eq!(config.shards, 4);
    assert_eq!(config.limits.publish_bytes_per_shard, 512 << 20);
    assert_eq!(config.drain_timeout_ms, 10_000);
    assert_eq!(config.origins.len(), SETTINGS.len());
}

#[test]
fn the_engines_defaults_are_the_tables_defaults() {
    let config = Config::load(&sources("", &[], &[])).unwrap();
    let cache_memory = lockgate_engine::MemoryBudget::new(0, sources("", &[], &[]).machine.memory_bytes);
    assert_eq!(config.limits, Limits { cache_memory, ..Limits::default() });
    let journal =
        JournalSettings { allocates_on_demand: true, sharing: Sharing::Auto, is_paced: true, ..Default::default() };
    assert_eq!(config.journal, journal);
    assert_eq!(config.scrub, ScrubSettings::default());
}

#[test]
fn the_default_frame_limit_shrinks_with_a_connections_memory() {
    let config = Config::load(&sources("", &[("LOCKGATE_LIMITS_UNANSWERED_BYTES", "8MiB")], &[])).unwrap();
    assert_eq!(config.limits.max_frame_bytes, 8 << 20);
}

#[test]
fn deliveries_leave_room_in_the_smallest_frames() {
    let config = Config::load(&sources("", &[("LOCKGATE_LIMITS_FRAME_BYTES", "1088KiB")], &[])).unwrap();
    assert_eq!((config.limits.max_frame_bytes, config.limits.delivery_bytes), (1088 << 10, 544 << 10));
}

#[test]
fn long_times_are_written_in_hours_and_days() {
    let every =
        |text: &str| Config::load(&sources("", &[("LOCKGATE_SCRUB_EVERY", text)], &[])).map(|c| c.scrub.every_ms);
    assert_eq!((every("12h"), every("2d")), (Ok(12 * 3_600_000), Ok(48 * 3_600_000)));
    let allowed = "a duration from 1s to 365d with a unit, like 250ms, 10s or 5m";
    assert!(every("366d").unwrap_err()[0].problem.contains(allowed));
}

#[test]
fn one_core_still_gets_two_shards() {
    let machine = Machine { cores: 1, ..machine() };
    assert_eq!(Config::load(&Sources { machine, ..Sources::default() }).unwrap().shards, 2);
}

#[test]
fn where_processors_are_named_there_is_a_shard_for_each_unless_the_count_is_named_too() {
    let shards = |file: &str| {
        let config = Config::load(&sources(file, &[], &[])).unwrap();
        (config.shards, config.placement.of_shard(ShardId(0)).to_vec())
    };
    assert_eq!(shards("[shards]\ncpu_allocation = 1\n"), (1, vec![0]));
    assert_eq!(shards("[shards]\ncpu_allocation = \"1-3\"\n"), (3, vec![1]));
    assert_eq!(shards("[shards]\ncpu_allocation = \"1-3\"\ncount = 5\n"), (5, vec![1, 2, 3]));
    assert_eq!(shards("[shards]\ncpu_allocation = \"numa:nodes=0;cores=2\"\n"), (2, vec![0]));
    assert_eq!(
        refusals("[shards]\ncpu_allocation = \"2-4\"\n", &[("LOCKGATE_SHARDS_COUNT", "0")], &[]),
        [
            "lockgate.toml:2: shards.cpu_allocation: 2-4 cannot be satisfied: this process may not use CPU 4, only 0-3",
            "LOCKGATE_SHARDS_COUNT: shards.count: \"0\" is not allowed: a whole number from 1 to 256",
        ]
    );
}

#[test]
fn a_shards_inbox_has_room_for_one_message_at_least_and_a_million_at_most() {
    let capacity = |text: &str| Config::load(&sources("", &[("LOCKGATE_MESH_INBOX_CAPACITY", text)], &[]));
    assert_eq!(["1", "1048576"].map(|text| capacity(text).unwrap().inbox_capacity), [1, 1 << 20]);
    for text in ["0", "1048577"] {
        let expected = "a whole number from 1 to 1048576";
        assert!(capacity(text).unwrap_err()[0].problem.ends_with(expected), "{text}");
    }
}

#[test]
fn shard_0_takes_clients_unless_it_is_said_otherwise() {
    let skips = |file: &str| Config::load(&sources(file, &[], &[])).unwrap().skip_zero_for_clients;
    assert_eq!((skips(""), skips("[shards]\nskip_zero_for_clients = \"on\"\n")), (false, true));
}

#[test]
fn flags_beat_the_environment_which_beats_the_file() {
    let file = "[shards]\ncount = 3\n[journal]\nfile_bytes = \"128 MiB\"\n";
    let config = Config::load(&sources(
        file,
        &[("LOCKGATE_SHARDS_COUNT", "5"), ("LOCKGATE_LISTEN", "127.0.0.1:1")],
        &[("listen", "localhost:2")],
    ))
    .unwrap();
    assert_eq!((config.shards, config.journal.file_bytes, config.listeners[0].bind.port()), (5, 128 << 20, 2));
    let origin = |name: &str| config.origins.iter().find(|(n, _, _)| *n == name).unwrap().2.to_string();
    assert_eq!(origin("listen"), "--listen");
    assert_eq!(origin("shards.count"), "LOCKGATE_SHARDS_COUNT");
    assert_eq!(origin("journal.file_bytes"), "lockgate.toml:4");
    assert_eq!(origin("node.id"), "default");
}

#[test]
fn all_errors_come_at_once_with_file_and_line_and_what_is_allowed() {
    let file = "listen = \"here\"\n\n[journal]\nfile_bytes = 5000\nmax_write_byte = 3\n[shards]\ncount = 0\n[log]\nlevel = true\n";
    assert_eq!(
        refusals(file, &[("LOCKGATE_NODE_ID", "0")], &[("shutdown.drain_timeout", "0s")]),
        [
            "lockgate.toml:1: listen: \"here\" is not allowed: an IP address and a port, like 127.0.0.1:7400 or [::1]:7400",
            "lockgate.toml:4: journal.file_bytes: \"5000\" is not allowed: bytes from 8MiB to 4GiB, a multiple of 4KiB, like 64KiB or 4MiB",
            "lockgate.toml:5: journal.max_write_byte: unknown setting; did you mean journal.max_write_bytes?",
            "lockgate.toml:7: shards.count: \"0\" is not allowed: a whole number from 1 to 256",
            "lockgate.toml:9: log.level: \"true\" is not allowed: one of error, warn, info, debug",
            "LOCKGATE_NODE_ID: node.id: \"0\" is not allowed: a whole number from 1 to 4294967295",
            "shutdown.drain_timeout: shutdown.drain_timeout: \"0s\" is not allowed: a duration from 1ms to 600s with \
             a unit, like 250ms, 10s or 5m",
        ]
    );
}

#[test]
fn further_listeners_have_their_own_addresses_and_may_go_without_tls() {
    let file = "tls = { cert_file = \"c\", key_file = \"k\" }\nbroker.advertise = \"a:1\"\n\
                [listener.public]\nbind = \"127.0.0.1:1\"\nadvertise = [\"b:2\", \"c:3\"]\n";
    let variables = [("LOCKGATE_LISTENER_LOCAL_BIND", "127.0.0.1:2"), ("LOCKGATE_LISTENER_LOCAL_TLS", "off")];
    let config = Config::load(&sources(file, &variables, &[])).unwrap();
    let told = config.listeners.iter().map(|one| {
        format!("{} {} {} {}", one.name, one.bind, one.advertise.join(","), if one.tls { "tls" } else { "plain" })
    });
    let expected = ["default 127.0.0.1:7400 a:1 tls", "local 127.0.0.1:2  plain", "public 127.0.0.1:1 b:2,c:3 tls"];
    assert_eq!(told.collect::<Vec<_>>(), expected);
}

#[test]
fn a_listener_is_for_clients_unless_it_is_said_to_be_internal() {
    let file = "[listener.a]\nbind = \"127.0.0.1:1\"\n[listener.b]\nbind = \"127.0.0.1:2\"\nscope = \"internal\"\n";
    let config = Config::load(&sources(file, &[], &[])).unwrap();
    let shown = config.origins.iter().filter(|(name, ..)| name.starts_with("listener."));
    let shown: Vec<String> = shown.map(|(name, value, origin)| format!("{name} = {value} ({origin})")).collect();
    assert_eq!(
        shown,
        [
            "listener.a.bind = 127.0.0.1:1 (lockgate.toml:2)",
            "listener.a.advertise =  (default)",
            "listener.a.scope = client (default)",
            "listener.a.tls = auto (default)",
            "listener.a.quic = off (default)",
            "listener.a.protocols = native,websocket,kafka,resp,http,amqp (default)",
            "listener.a.proxies =  (default)",
            "listener.b.bind = 127.0.0.1:2 (lockgate.toml:4)",
            "listener.b.advertise =  (default)",
            "listener.b.scope = internal (lockgate.toml:5)",
            "listener.b.tls = auto (default)",
            "listener.b.quic = off (default)",
            "listener.b.protocols = native,websocket,kafka,resp,http,amqp (default)",
            "listener.b.proxies =  (default)",
        ]
    );
    let errors = refusals(file, &[("LOCKGATE_LISTENER_A_SCOPE", "public")], &[]);
    assert_eq!(
        errors,
        ["LOCKGATE_LISTENER_A_SCOPE: listener.a.scope: \"public\" is not allowed: one of client, internal"]
    );
}

#[test]
fn quic_is_served_where_it_is_asked_for_and_needs_a_certificate() {
    let listeners = "[listener.a]\nbind = \"127.0.0.1:1\"\nquic = \"on\"\n[listener.b]\nbind = \"127.0.0.1:2\"\n";
    let certificate = [("LOCKGATE_TLS_CERT_FILE", "c"), ("LOCKGATE_TLS_KEY_FILE", "k")];
    let quic = |variables: &[(&str, &str)]| {
        let config = Config::load(&sources(listeners, &[&certificate, variables].concat(), &[])).unwrap();
        config.listeners.iter().map(|one| one.quic).collect::<Vec<_>>()
    };
    assert_eq!(quic(&[]), [false, true, false]);
    assert_eq!(quic(&[("LOCKGATE_TLS_QUIC", "on")]), [true, true, false]);
    let errors = refusals(listeners, &[("LOCKGATE_TLS_QUIC", "on")], &[]);
    let needs = "QUIC is always encrypted and needs a certificate: set tls.cert_file and tls.key_file";
    let expected =
        [format!("lockgate.toml:3: listener.a.quic: {needs}"), format!("LOCKGATE_TLS_QUIC: tls.quic: {needs}")];
    assert_eq!(errors, expected);
}

#[test]
fn one_exposed_listener_makes_the_node_exposed() {
    let exposed =
        |bind: &str| Config::load(&sources("", &[("LOCKGATE_LISTENER_MORE_BIND", bind)], &[])).unwrap().is_exposed();
    assert_eq!((exposed("127.0.0.1:1"), exposed("0.0.0.0:1")), (false, true));
}

#[test]
fn what_is_wrong_with_a_listener_is_told_with_its_name() {
    let file = "[listener.a]\ntls = \"off\"\n[listener.b]\nbind = \"here\"\n[listener.C]\nbind = \"127.0.0.1:1\"\n\
                [listener.d]\nport = 1\n[listener.default]\nbind = \"127.0.0.1:2\"\n";
    let errors = refusals(file, &[], &[]);
    for (error, expected) in errors.iter().zip([
        "lockgate.toml:2: listener.a.bind: a bind address is required",
        "lockgate.toml:4: listener.b.bind: \"here\" is not allowed: an IP address and a port",
        "lockgate.toml:6: listener.C.bind: a listener name must be 1 to 32 lowercase letters and digits, not \"C\"",
        "lockgate.toml:8: listener.d.port: a listener has bind, advertise, scope, tls, quic, protocols and proxies",
        "lockgate.toml:10: listener.default.bind: this name is reserved for the listener configured by listen",
    ]) {
        assert!(error.starts_with(expected), "{error}");
    }
    assert_eq!(errors.len(), 5, "{errors:?}");
}

#[test]
fn broken_toml_is_told_by_line() {
    let errors = refusals("[log]\nlevel = \n", &[], &[]);
    assert!(errors[0].starts_with("lockgate.toml:2: "), "{errors:?}");
}

#[test]
fn a_misspelt_variable_of_a_known_section_is_an_error_and_foreign_ones_are_not() {
    assert_eq!(
        refusals("", &[("LOCKGATE_JOURNAL_FILE_BYTE", "1")], &[]),
        ["LOCKGATE_JOURNAL_FILE_BYTE: unknown setting; did you mean journal.file_bytes?"]
    );
    let foreign = [("LOCKGATE_SERVER", "x"), ("LOCKGATE_API_KEY", "x"), ("LOCKGATE_PORT_7400_TCP", "x"), ("PATH", "x")];
    assert!(Config::load(&sources("", &foreign, &[])).is_ok());
}

#[test]
fn what_kubernetes_says_of_services_with_our_name_is_no_setting() {
    let of_a_service = [
        ("LOCKGATE_ADMIN_SERVICE_HOST", "10.0.0.7"),
        ("LOCKGATE_ADMIN_SERVICE_PORT", "7480"),
        ("LOCKGATE_ADMIN_SERVICE_PORT_HTTP", "7480"),
        ("LOCKGATE_ADMIN_PORT", "tcp://10.0.0.7:7480"),
        ("LOCKGATE_ADMIN_PORT_7480_TCP", "tcp://10.0.0.7:7480"),
        ("LOCKGATE_ADMIN_PORT_7480_TCP_PORT", "7480"),
        ("LOCKGATE_LISTENER_PORT_7400_TCP_ADDR", "10.0.0.7"),
    ];
    assert!(Config::load(&sources("", &of_a_service, &[])).is_ok());
    assert_eq!(refusals("", &[("LOCKGATE_ADMIN_PORT", "7480")], &[]).len(), 1, "somebody meant a setting");
    let named_port = [("LOCKGATE_LISTENER_PORT_BIND", "127.0.0.1:1")];
    assert_eq!(Config::load(&sources("", &named_port, &[])).unwrap().listeners[1].name, "port");
}

#[test]
fn an_address_that_two_listeners_want_is_told_before_anything_starts() {
    let file = "[listener.a]\nbind = \"127.0.0.1:1\"\n[listener.b]\nbind = \"127.0.0.1:1\"\n\
                [listener.c]\nbind = \"127.0.0.1:7480\"\n[listener.d]\nbind = \"127.0.0.1:0\"\n[listener.e]\nbind = \"127.0.0.1:0\"\n";
    assert_eq!(
        refusals(file, &[], &[]),
        [
            "lockgate.toml:4: listener.b.bind: 127.0.0.1:1 is already used by a",
            "lockgate.toml:6: listener.c.bind: 127.0.0.1:7480 is already used by admin.listen",
        ]
    );
}

/// The settings of a node in a cluster of three, except for its id.
const OF_A_CLUSTER: [(&str, &str); 2] =
    [("LOCKGATE_CLUSTER_NODES", "n1:7401,n2:7401,[fd00::3]:7411"), ("LOCKGATE_CLUSTER_SECRET_FILE", "secret")];

#[test]
fn a_node_of_a_cluster_knows_the_others_by_their_numbers() {
    let variables =
        [&OF_A_CLUSTER[..], &[("LOCKGATE_NODE_ID", "2"), ("LOCKGATE_PEER_LISTEN", "0.0.0.0:7401")]].concat();
    let cluster = Config::load(&sources("", &variables, &[])).unwrap().cluster.unwrap();
    let nodes = cluster.nodes.iter().map(|(node, address)| format!("{node} {address}"));
    assert_eq!(nodes.collect::<Vec<_>>(), ["1 n1:7401", "2 n2:7401", "3 [fd00::3]:7411"]);
    assert_eq!((cluster.peer_listen.to_string(), cluster.secret_file), ("0.0.0.0:7401".into(), "secret".into()));
    let alone = Config::load(&sources("", &[("LOCKGATE_PEER_LISTEN", "0.0.0.0:7400")], &[])).unwrap();
    assert_eq!(alone.cluster, None, "an address for other nodes alone makes no cluster");
}

#[test]
fn a_private_broker_needs_a_cluster() {
    let private = [("LOCKGATE_BROKER_VISIBILITY", "private")];
    assert!(refusals("", &private, &[])[0].contains("this node is standalone"));
    let variables = [&OF_A_CLUSTER[..], &private, &[("LOCKGATE_PEER_LISTEN", "0.0.0.0:7401")]].concat();
    assert!(Config::load(&sources("", &variables, &[])).unwrap().cluster.unwrap().is_private);
}

#[test]
fn the_advertised_peer_address_must_be_dialable_and_listed() {
    let with = |address| {
        let own = [("LOCKGATE_PEER_LISTEN", "0.0.0.0:7401"), ("LOCKGATE_BROKER_PEER_ADVERTISE", address)];
        [&OF_A_CLUSTER[..], &own].concat()
    };
    assert!(Config::load(&sources("", &with("n1:7401"), &[])).is_ok());
    for (address, problem) in [("0.0.0.0:7401", "wildcard"), ("127.0.0.1:7401", "loopback"), ("n2:7401", "differs")] {
        let errors = refusals("", &with(address), &[]);
        assert!(errors.len() == 1 && errors[0].contains(problem), "{errors:?}");
    }
}

#[test]
fn a_cluster_that_makes_no_sense_is_told_with_what_to_do() {
    assert_eq!(
        refusals("", &OF_A_CLUSTER[..1], &[]),
        ["LOCKGATE_CLUSTER_NODES: cluster.nodes: nodes authenticate each other with the cluster secret; create it \
             once with `lockgate cluster secret > FILE`, copy the file to every node and set cluster.secret_file"]
    );
    for (variable, value, expected) in [
        (
            "LOCKGATE_NODE_ID",
            "4",
            "node.id: this is node 4, but the list has only 3; set node.id to the position of this node's address",
        ),
        (
            "LOCKGATE_CLUSTER_NODES",
            "a:1,b:2,a:1",
            "cluster.nodes: a:1 is listed for both node 1 and node 3; each node needs its own address",
        ),
        (
            "LOCKGATE_PEER_LISTEN",
            "127.0.0.1:0",
            "peer.listen: port 0 selects a random port, but the other nodes connect to this node at n1:7401",
        ),
        (
            "LOCKGATE_PEER_LISTEN",
            "[fd00::3]:7411",
            "peer.listen: [fd00::3]:7411 is the address of node 3 in cluster.nodes, but this is node 1; set node.id = 3, or listen",
        ),
        ("LOCKGATE_PEER_LISTEN", "127.0.0.1:7480", "peer.listen: 127.0.0.1:7480 is already used by admin.listen"),
        ("LOCKGATE_PEER_LISTEN", "127.0.0.1:7400", "peer.listen: 127.0.0.1:7400 is already used by listen"),
        (
            "LOCKGATE_LISTENER_MORE_BIND",
            "127.0.0.1:7401",
            "listener.more.bind: 127.0.0.1:7401 is already used by peer.listen",
        ),
    ] {
        let errors = refusals("", &[&OF_A_CLUSTER[..], &[(variable, value)]].concat(), &[]);
        assert!(errors.len() == 1 && errors[0].starts_with(&format!("{variable}: {expected}")), "{errors:?}");
    }
    let list = Kind::Hosts { max: table::MAX_FOUNDERS };
    assert!(
        list.parse("a:1,b:2,c:3,d:4,e:5,f:6,g:7").is_some() && list.parse("a:1,b:2,c:3,d:4,e:5,f:6,g:7,h:8").is_none()
    );
    assert!(list.parse("::1:7401").is_none() && list.parse("[::1]:7401").is_some());
}

#[test]
fn nodes_speak_tls_with_a_certificate_its_key_and_authorities_or_not_at_all() {
    let all = "[peer.tls]\ncert_file = \"c\"\nkey_file = \"k\"\nca_file = \"a\"\n";
    let tls = |file: &str| Config::load(&sources(file, &OF_A_CLUSTER, &[])).unwrap().cluster.unwrap().tls;
    assert_eq!(tls(""), None);
    let TlsFiles { cert, key, ca } = tls(all).unwrap();
    let files = [cert, key, ca.unwrap()].map(|file| format!("{} = {}", file.setting, file.path.display()));
    assert_eq!(files, ["peer.tls.cert_file = c", "peer.tls.key_file = k", "peer.tls.ca_file = a"]);
    let certificate = &all[..all.find("key_file").unwrap()];
    let missing = "set peer.tls.key_file and peer.tls.ca_file too";
    let told = format!("lockgate.toml:2: peer.tls.cert_file: c enables TLS between nodes; {missing}");
    assert_eq!(refusals(certificate, &[], &[]), [told]);
    let told = "lockgate.toml:2: peer.tls.cert_file: c enables TLS between nodes; set peer.tls.key_file too";
    assert_eq!(refusals(certificate, &[("LOCKGATE_PEER_TLS_CA_FILE", "a")], &[]), [told]);
}

#[test]
fn a_node_that_others_may_miss_is_known_before_they_do() {
    let may_be_unreachable = |nodes: &str, listen: &str| {
        let variables = [("LOCKGATE_CLUSTER_NODES", nodes), OF_A_CLUSTER[1], ("LOCKGATE_PEER_LISTEN", listen)];
        Config::load(&sources("", &variables, &[])).unwrap().cluster.unwrap().may_be_unreachable()
    };
    assert!(may_be_unreachable("n1:7401", "127.0.0.1:7401"), "other machines do not reach it");
    assert!(may_be_unreachable("127.0.0.1:7411", "127.0.0.1:7401"), "another port");
    for (listed, listen) in
        [("n1:7401", "0.0.0.0:7401"), ("localhost:7401", "127.0.0.1:7401"), ("[::1]:7401", "[::1]:7401")]
    {
        assert!(!may_be_unreachable(listed, listen), "{listed} {listen}");
    }
}

#[test]
fn relations_between_settings_are_checked_at_their_boundaries() {
    let exactly = 1024 * 1024 + 64 * 1024;
    assert!(Config::load(&sources("", &[("LOCKGATE_LIMITS_FRAME_BYTES", &exactly.to_string())], &[])).is_ok());
    assert_eq!(refusals("", &[("LOCKGATE_LIMITS_FRAME_BYTES", &(exactly - 1).to_string())], &[]).len(), 1);
    let (file, write) = ("8MiB".to_owned(), 8 * 1024 * 1024 - 4096);
    let with_write = |write: u64| {
        Config::load(&sources(
            "",
            &[("LOCKGATE_JOURNAL_FILE_BYTES", &file), ("LOCKGATE_JOURNAL_MAX_WRITE_BYTES", &write.to_string())],
            &[],
        ))
    };
    assert!(with_write(write).is_ok());
    assert_eq!(with_write(write + 4096).unwrap_err().len(), 1);
    assert!(Config::load(&sources("", &[("LOCKGATE_JOURNAL_MAX_BYTES", "256MiB")], &[])).is_ok());
    let three_files =
        refusals("", &[("LOCKGATE_JOURNAL_MAX_BYTES", "255MiB"), ("LOCKGATE_JOURNAL_FILE_BYTES", "64MiB")], &[]);
    assert!(three_files.len() == 1 && three_files[0].contains("cannot hold 4 files"), "{three_files:?}");
    assert_eq!(refusals("", &[("LOCKGATE_LIMITS_UNANSWERED_BYTES", "4MiB")], &[]).len(), 1);
    assert_eq!(refusals("", &[("LOCKGATE_ADMIN_LISTEN", "127.0.0.1:7400")], &[]).len(), 1);
}

#[test]
fn units_are_read_exactly() {
    let bytes = Kind::Plain(Plain::Bytes { min: 0, max: u64::MAX, multiple_of: 1 });
    for (text, expected) in [("1024", 1024), ("1KiB", 1024), ("2 MiB", 2 << 20), ("1GiB", 1 << 30), ("1_000B", 1000)] {
        assert_eq!(bytes.parse(text), Some(Value::Number(expected)), "{text}");
    }
    for text in ["", "KiB", "1XB", "0.1KiB", "-1", "18446744073709551615KiB"] {
        assert_eq!(bytes.parse(text), None, "{text}");
    }
    let duration = Kind::Plain(Plain::Duration { min_ms: 0, max_ms: u64::MAX });
    for (text, expected) in [("250ms", 250), ("10s", 10_000), ("5m", 300_000)] {
        assert_eq!(duration.parse(text), Some(Value::Number(expected)), "{text}");
    }
    assert_eq!(duration.parse("10"), None);
    let hosts = Kind::Hosts { max: 2 };
    assert_eq!(hosts.parse("a:1, b.example:2"), Some(Value::Hosts(vec!["a:1".into(), "b.example:2".into()])));
    assert_eq!(hosts.parse(""), Some(Value::Hosts(Vec::new())));
    assert!(["a", "a:0", ":1", "a:1,b:2,c:3", "a b:1"].iter().all(|text| hosts.parse(text).is_none()));
}

#[test]
fn every_setting_that_the_engine_may_change_is_in_the_table_and_no_other_says_so() {
    let at_once = SETTINGS.iter().filter(|setting| setting.applies == Applies::Runtime).map(|setting| setting.name);
    let mut at_once: Vec<&str> = at_once.collect();
    at_once.sort_unstable();
    assert_eq!(at_once, lockgate_engine::settings::SETTINGS.iter().map(|setting| setting.name).collect::<Vec<_>>());
}
