//! Several nodes in one process, connected through their cluster settings: startup checks and the peer port.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use lockgate_server::config::Machine;
use lockgate_server::{ClusterKey, Config, Server, ServerError, Sources};
use lockgate_wire::{Frame, FrameKind, OutFrame, proto};
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::timeouts::bound;

/// The timeout for expected events.
fn max_wait() -> Duration {
    bound(30)
}

/// The files and addresses that nodes need before any of them starts.
struct Cluster {
    directory: tempfile::TempDir,
    /// The peer address of each node, node 1 first.
    peers: Vec<SocketAddr>,
}

impl Cluster {
    /// Each test uses its own loopback addresses, so that it need not find free ports.
    fn of(nodes: u8) -> Self {
        static NEXT: AtomicU8 = AtomicU8::new(1);
        let pid = std::process::id();
        let first = NEXT.fetch_add(nodes, Ordering::Relaxed);
        let host = |node| [127, (1 + pid / 256 % 250) as u8, (pid % 256) as u8, first + node];
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("secret"), ClusterKey::generate().unwrap().reveal()).unwrap();
        Self { directory, peers: (0..nodes).map(|node| (host(node), 7401).into()).collect() }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn config(&self, node: usize, settings: &[(&'static str, &str)]) -> Config {
        let nodes: Vec<String> = self.peers.iter().map(SocketAddr::to_string).collect();
        let secret = self.file("secret").display().to_string();
        let of_a_cluster = [
            ("node.id", node.to_string()),
            ("cluster.nodes", nodes.join(",")),
            ("cluster.secret_file", secret),
            ("peer.listen", self.peers[node - 1].to_string()),
        ];
        let mut flags = self.flags(node);
        flags.extend(of_a_cluster);
        flags.extend(settings.iter().map(|(name, value)| (*name, (*value).to_owned())));
        load(flags)
    }

    fn flags(&self, node: usize) -> Vec<(&'static str, String)> {
        vec![
            ("data_dir", self.file(&format!("data-{node}")).display().to_string()),
            ("listen", "127.0.0.1:0".to_owned()),
            ("admin.listen", "127.0.0.1:0".to_owned()),
            ("shards.count", "2".to_owned()),
            ("journal.file_bytes", "8MiB".to_owned()),
        ]
    }

    /// Starts all nodes concurrently, since none becomes ready without the others.
    fn start(&self) -> Vec<Server> {
        let configs = (1..=self.peers.len()).map(|node| self.config(node, &[]));
        let starts: Vec<_> = configs.map(|config| std::thread::spawn(move || Server::start(config).unwrap())).collect();
        starts.into_iter().map(|start| start.join().unwrap()).collect()
    }
}

fn load(flags: Vec<(&'static str, String)>) -> Config {
    Config::load(&Sources { file: None, environment: BTreeMap::new(), flags, machine: Machine::default() }).unwrap()
}

fn refusal(config: Config) -> ServerError {
    match Server::start(config) {
        Ok(_) => panic!("it started"),
        Err(error) => error,
    }
}

/// Opens a connection and sends a peer preamble.
fn node_for(shard: u8, address: SocketAddr) -> TcpStream {
    let mut stream = stranger(address);
    stream.write_all(&[b'l', b'g', b'p', b'e', b'e', b'r', shard, 0]).unwrap();
    stream
}

fn stranger(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(max_wait())).unwrap();
    stream
}

fn is_closed(mut stream: &TcpStream) -> bool {
    match stream.read(&mut [0]) {
        Ok(count) => count == 0,
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    }
}

/// A client that has completed its Hello.
fn client(server: &Server) -> TcpStream {
    let mut stream = stranger(server.client_address());
    stream.write_all(&OutFrame::new(FrameKind::Request, 1, &proto::Hello::default(), Vec::new()).to_bytes()).unwrap();
    let mut bytes = BytesMut::new();
    loop {
        if let Some(frame) = Frame::decode(&mut bytes, u32::MAX).unwrap() {
            frame.message::<proto::HelloOk>().unwrap();
            return stream;
        }
        let mut chunk = [0; 4096];
        let count = stream.read(&mut chunk).unwrap();
        assert!(count > 0, "the connection was closed");
        bytes.extend_from_slice(&chunk[..count]);
    }
}

fn metric(server: &Server, name: &str) -> u64 {
    let mut stream = stranger(server.admin_address());
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap().parse().unwrap()
}

fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !holds() {
        assert!(begin.elapsed() < max_wait(), "never happened: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn nodes_of_one_process_listen_where_the_list_says_and_leave_their_addresses_free() {
    let cluster = Cluster::of(3);
    let servers = cluster.start();
    let listen: Vec<_> = servers.iter().map(|server| server.peer_address().unwrap()).collect();
    assert_eq!(listen, cluster.peers);
    for server in servers {
        server.stop().unwrap();
    }
    for address in &cluster.peers {
        TcpListener::bind(address).unwrap();
    }
    let alone = Server::start(load(cluster.flags(4))).unwrap();
    assert_eq!(alone.peer_address(), None, "a standalone node has no peer port");
    alone.stop().unwrap();
}

#[test]
fn a_data_directory_starts_in_its_own_cluster_and_in_no_other_way() {
    let (cluster, other) = (Cluster::of(1), Cluster::of(1));
    let start = |config| Server::start(config).unwrap().stop().unwrap();
    start(cluster.config(1, &[]));
    start(load(cluster.flags(2)));
    let secret = other.file("secret").display().to_string();
    let alone = cluster.file("data-2").display().to_string();
    for (config, expected) in [
        (cluster.config(1, &[("cluster.secret_file", &secret)]), "it belongs to a node of cluster "),
        (load(cluster.flags(1)), "which cannot start standalone"),
        (cluster.config(1, &[("data_dir", &alone)]), "it belongs to a standalone node"),
    ] {
        let error = refusal(config).to_string();
        assert!(error.contains(expected), "{error}");
    }
    start(cluster.config(1, &[]));
}

#[test]
fn a_secret_that_is_none_and_an_address_in_use_are_told_before_anything_is_made() {
    let cluster = Cluster::of(1);
    let file = cluster.file("secret");
    let secret = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, &secret[..40]).unwrap();
    let error = refusal(cluster.config(1, &[])).to_string();
    assert!(error.contains(&file.display().to_string()) && error.contains("copy the whole line"), "{error}");
    assert!(!error.contains(&secret[10..40]), "{error}");
    std::fs::write(&file, &secret).unwrap();
    let taken = TcpListener::bind(cluster.peers[0]).unwrap();
    let expected = format!(
        "the address {} for other nodes is in use; stop the process that uses it, or choose another address",
        cluster.peers[0]
    );
    assert_eq!(refusal(cluster.config(1, &[])).to_string(), expected);
    assert!(!cluster.file("data-1").exists());
    drop(taken);
    Server::start(cluster.config(1, &[])).unwrap().stop().unwrap();
}

#[test]
fn peer_port_connections_do_not_count_against_clients() {
    /// A shard's limit of peer connections.
    const PEERS_MAX: u64 = 64;
    let cluster = Cluster::of(1);
    let server = Server::start(cluster.config(1, &[("limits.connections_per_shard", "1")])).unwrap();
    let address = server.peer_address().unwrap();
    let nodes: Vec<_> = (0..PEERS_MAX).map(|_| node_for(1, address)).collect();
    wait_until("they are with their shard", || metric(&server, "lockgate_peer_connections") == PEERS_MAX);
    assert!(is_closed(&node_for(1, address)), "one too many for this shard");
    let reset = node_for(0, address);
    wait_until("it is with its shard", || metric(&server, "lockgate_peer_connections") == PEERS_MAX + 1);
    socket2::SockRef::from(&reset).set_linger(Some(Duration::ZERO)).unwrap();
    drop(reset);
    wait_until("it is gone", || metric(&server, "lockgate_peer_connections") == PEERS_MAX);
    let mut rude = stranger(address);
    rude.write_all(&Bytes::from(vec![b'x'; 4096])).unwrap();
    assert!(is_closed(&rude));
    let silent = stranger(address);
    let clients = [client(&server), client(&server)];
    assert!(is_closed(&silent), "a silent connection is closed");
    wait_until("all three are counted", || metric(&server, "lockgate_peer_connections_refused_total") == 3);
    drop((nodes, clients));
    server.stop().unwrap();
}

/// Creates the self-signed `NAME.cert` and its `NAME.key`.
fn certificate(cluster: &Cluster, name: &str) {
    let key = KeyPair::generate().unwrap();
    let host = cluster.peers[0].ip().to_string();
    let certificate = CertificateParams::new(vec![host]).unwrap().self_signed(&key).unwrap();
    std::fs::write(cluster.file(&format!("{name}.cert")), certificate.pem()).unwrap();
    std::fs::write(cluster.file(&format!("{name}.key")), key.serialize_pem()).unwrap();
}

/// The first node's error response or TLS alert for a peer that presents this certificate.
fn answer_to(cluster: &Cluster, shown: Option<&str>) -> String {
    let certificate = |name: &str| CertificateDer::from_pem_file(cluster.file(&format!("{name}.cert"))).unwrap();
    let mut trusted = RootCertStore::empty();
    trusted.add(certificate("node")).unwrap();
    #[expect(deprecated, reason = "as in the broker")]
    let provider = rustls::crypto::ring::default_provider();
    let builder = ClientConfig::builder_with_provider(provider.into()).with_safe_default_protocol_versions().unwrap();
    let builder = builder.with_root_certificates(trusted);
    let config = match shown {
        None => builder.with_no_client_auth(),
        Some(name) => {
            let key = PrivateKeyDer::from_pem_file(cluster.file(&format!("{name}.key"))).unwrap();
            builder.with_client_auth_cert(vec![certificate(name)], key).unwrap()
        }
    };
    let name = ServerName::from(cluster.peers[0].ip());
    let connection = ClientConnection::new(Arc::new(config), name).unwrap();
    let mut stream = StreamOwned::new(connection, node_for(0, cluster.peers[0]));
    stream.write_all(&OutFrame::request(1, &proto::Ping {}).to_bytes()).unwrap();
    let mut bytes = vec![0; 4096];
    match stream.read(&mut bytes) {
        Ok(count) => {
            let frame = Frame::decode(&mut BytesMut::from(&bytes[..count]), u32::MAX).unwrap().unwrap();
            frame.message::<proto::Error>().unwrap().message
        }
        Err(error) => error.to_string(),
    }
}

#[test]
fn the_peer_handshake_requires_a_trusted_certificate() {
    let cluster = Cluster::of(1);
    certificate(&cluster, "node");
    certificate(&cluster, "stranger");
    let file = |name: &str| cluster.file(name).display().to_string();
    let (cert, key) = (file("node.cert"), file("node.key"));
    let with = |key| {
        cluster.config(1, &[("peer.tls.cert_file", &cert), ("peer.tls.key_file", key), ("peer.tls.ca_file", &cert)])
    };
    let error = refusal(with("missing")).to_string();
    assert!(error.starts_with("cannot enable TLS with peer.tls.key_file = \"missing\": No such file"), "{error}");
    let server = Server::start(with(&key)).unwrap();
    assert!(answer_to(&cluster, None).contains("fatal alert: CertificateRequired"));
    assert!(answer_to(&cluster, Some("stranger")).contains("fatal alert: "));
    assert!(answer_to(&cluster, Some("node")).contains("sent a request before the peer handshake"));
    wait_until("both are counted", || metric(&server, "lockgate_peer_connections_refused_total") == 2);
    assert!(metric(&server, "lockgate_peer_certificate_expires_at_seconds") > 0);
    server.stop().unwrap();
}
