//! TLS between nodes, with both ends of a connection in one driver.

use rcgen::{CertificateParams, KeyPair};
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, HandshakeKind, ServerConnection};

use super::*;
use crate::tls::{Certificate, TlsFile, TlsFiles};

/// A self-signed certificate for this address, which is also its own CA.
pub(super) fn certificate(address: &str) -> Arc<Certificate> {
    let directory = tempfile::tempdir().unwrap();
    let key = KeyPair::generate().unwrap();
    let signed = CertificateParams::new(vec![address.to_owned()]).unwrap().self_signed(&key).unwrap().pem();
    let file = |setting: &'static str, text: &str| {
        let path = directory.path().join(setting);
        std::fs::write(&path, text).unwrap();
        TlsFile { setting, path }
    };
    let (cert, key, ca) = (file("cert", &signed), file("key", &key.serialize_pem()), Some(file("ca", &signed)));
    Arc::new(Certificate::load(&TlsFiles { cert, key, ca }).unwrap())
}

/// The listener properties of a peer connection: dialled to this address, or accepted.
fn node(tls: Option<&Arc<Certificate>>, dialled: Option<&str>) -> Arc<Listener> {
    let dialled = dialled.map(|address| ServerName::try_from(address.to_owned()).unwrap());
    Arc::new(Listener { is_peer: true, tls: tls.cloned(), dialled, ..Listener::default() })
}

/// Opens a connection and returns both ends, the dialling one first. That end sends a frame at once.
fn connect<K: Kernel>(world: &mut World<K>, here: Arc<Listener>, there: Arc<Listener>) -> (ConnectionId, ConnectionId) {
    let (there, stream) = world.connect_by(there);
    let id = ConnectionId(world.next);
    world.next += 1;
    world.driver.open(id, stream, here).unwrap();
    world.driver.send(id, frame(1, 10));
    (id, there)
}

pub(super) fn peers_exchange_frames_over_tls<K: Kernel>(mut world: World<K>) {
    const LARGE: usize = 3_000_000;
    let tls = certificate("127.0.0.1");
    let (here, there) = connect(&mut world, node(Some(&tls), Some("127.0.0.1")), node(Some(&tls), None));
    world.until("the first words", |recorder| recorder.frames.len() == 1);
    world.driver.send(here, frame(2, LARGE));
    world.driver.send(there, frame(3, LARGE));
    world.until("all frames", |recorder| recorder.frames.len() == 3);
    let heard = world.recorder.frames.iter().map(|(by, frame)| (frame.request_id, *by, frame.payload.len()));
    let heard: BTreeSet<_> = heard.collect();
    assert_eq!(heard, [(1, there, 10), (2, there, LARGE), (3, here, LARGE)].into());
    assert_eq!(world.driver.transports(), Transports::default(), "only client connections are counted");
}

pub(super) fn both_peers_report_a_tls_mismatch<K: Kernel>(mut world: World<K>) {
    let (one, other, elsewhere) = (certificate("127.0.0.1"), certificate("127.0.0.1"), certificate("127.0.0.2"));
    let name = Some("127.0.0.1");
    let cases: [(_, _, &[&str]); 4] = [
        (
            node(Some(&one), name),
            node(Some(&other), None),
            &["it is not signed by a CA in peer.tls.ca_file", "unknown signing key"],
        ),
        (
            node(Some(&elsewhere), name),
            node(Some(&elsewhere), None),
            &["it must be valid for the host of the node's peer address", "it is for another name"],
        ),
        (node(Some(&one), name), node(None, None), &["this node does not; set peer.tls", "does not use TLS"]),
        // The dialling node receives this error as a frame.
        (node(None, None), node(Some(&one), None), &["this port requires TLS; set peer.tls"]),
    ];
    for (here, there, expected) in cases {
        world.recorder = Recorder { limit: lockgate_wire::frame::MAX_FRAME_BYTES_BEFORE_HELLO, ..Recorder::default() };
        let (_, there) = connect(&mut world, here, there);
        world.until("a refusal", |recorder| !recorder.bad.is_empty());
        world.driver.send(there, frame(2, 10));
        world.until("what both are told", |recorder| recorder.bad.len() + recorder.frames.len() == 2);
        let told: Vec<String> = world.recorder.bad.iter().map(ToString::to_string).collect();
        assert_eq!(told.len(), expected.len(), "{told:?}");
        for text in expected {
            assert!(told.iter().any(|told| told.contains(text)), "{text:?} is not in {told:?}");
        }
    }
    assert_eq!(world.driver.transports(), Transports::default(), "clients' refusals are counted");
}

/// Runs a TLS handshake in memory until neither side has more to send.
fn shake_hands(dialler: &Arc<ClientConfig>, tls: &Certificate) -> HandshakeKind {
    let name = ServerName::try_from("127.0.0.1").unwrap();
    let mut dialler = ClientConnection::new(Arc::clone(dialler), name).unwrap();
    let mut listener = ServerConnection::new(tls.current()).unwrap();
    loop {
        let (mut said, mut response) = (Vec::<u8>::new(), Vec::<u8>::new());
        while dialler.wants_write() {
            dialler.write_tls(&mut said).unwrap();
        }
        let mut said = &said[..];
        while !said.is_empty() {
            listener.read_tls(&mut said).unwrap();
            listener.process_new_packets().unwrap();
        }
        while listener.wants_write() {
            listener.write_tls(&mut response).unwrap();
        }
        if response.is_empty() {
            return listener.handshake_kind().expect("they found together");
        }
        let mut response = &response[..];
        while !response.is_empty() {
            dialler.read_tls(&mut response).unwrap();
            dialler.process_new_packets().unwrap();
        }
    }
}

#[test]
fn sessions_with_client_certificates_are_not_resumed() {
    let tls = certificate("127.0.0.1");
    let mut dialler = ClientConfig::clone(&tls.client_config());
    // Resuming the last session would skip the verification of its certificate.
    dialler.resumption = Resumption::in_memory_sessions(8);
    let dialler = Arc::new(dialler);
    for _ in 0..2 {
        assert_eq!(shake_hands(&dialler, &tls), HandshakeKind::Full);
    }
}

pub(super) fn eof_closes_a_peer_connection<K: Kernel>(mut world: World<K>) {
    let (id, mut other) = world.connect_by(node(None, None));
    other.write_all(&frame(1, 10).to_bytes()).unwrap();
    // A killed process looks like this until data is sent to it.
    other.shutdown(std::net::Shutdown::Write).unwrap();
    world.until("its end", |recorder| recorder.closed == [id]);
    assert!(world.recorder.frames.len() == 1 && world.recorder.ended.is_empty(), "what it said before was heard");
}

pub(super) fn bytes_written_to_a_peer_are_reported_with_the_next_event<K: Kernel>(mut world: World<K>) {
    let (id, _other) = world.connect_by(node(None, None));
    world.round();
    world.driver.send(id, frame(1, 10));
    world.round();
    assert!(!world.driver.has_work(), "a round would be for that alone");
    world.until("it is told", |recorder| recorder.written.get(&id) == Some(&frame(1, 10).size()));
}
