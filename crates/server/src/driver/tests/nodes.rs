//! TLS between nodes, with both ends of a connection in one driver.

use rcgen::{CertificateParams, KeyPair};
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, HandshakeKind, ServerConnection};

use super::*;
use crate::tls::{Certificate, TlsFile, TlsFiles};

/// A certificate for this address, which is its own authority.
fn certificate(address: &str) -> Arc<Certificate> {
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

/// What a node speaks over, on a connection that it has opened to this address, or that came.
fn node(tls: Option<&Arc<Certificate>>, dialled: Option<&str>) -> Arc<Listener> {
    let dialled = dialled.map(|address| ServerName::try_from(address.to_owned()).unwrap());
    Arc::new(Listener { is_for_nodes: true, tls: tls.cloned(), dialled, ..Listener::default() })
}

/// Both ends of a connection, that of the node which opens it first. It says something at once.
fn connect<K: Kernel>(world: &mut World<K>, here: Arc<Listener>, there: Arc<Listener>) -> (ConnectionId, ConnectionId) {
    let (there, stream) = world.connect_by(there);
    let id = ConnectionId(world.next);
    world.next += 1;
    world.driver.open(id, stream, here).unwrap();
    world.driver.send(id, frame(1, 10));
    (id, there)
}

pub(super) fn nodes_hear_each_other_over_tls<K: Kernel>(mut world: World<K>) {
    const LARGE: usize = 3_000_000;
    let tls = certificate("127.0.0.1");
    let (here, there) = connect(&mut world, node(Some(&tls), Some("127.0.0.1")), node(Some(&tls), None));
    world.until("the first words", |toy| toy.frames.len() == 1);
    world.driver.send(here, frame(2, LARGE));
    world.driver.send(there, frame(3, LARGE));
    world.until("all frames", |toy| toy.frames.len() == 3);
    let heard = world.toy.frames.iter().map(|(by, frame)| (frame.request_id, *by, frame.payload.len()));
    let heard: BTreeSet<_> = heard.collect();
    assert_eq!(heard, [(1, there, 10), (2, there, LARGE), (3, here, LARGE)].into());
    assert_eq!(world.driver.ways_in(), WaysIn::default(), "clients' ways in are counted");
}

pub(super) fn nodes_that_do_not_fit_are_both_told_why<K: Kernel>(mut world: World<K>) {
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
        // The other one gets this as a frame.
        (node(None, None), node(Some(&one), None), &["this port requires TLS; set peer.tls"]),
    ];
    for (here, there, expected) in cases {
        world.toy = Toy { limit: lockgate_wire::frame::MAX_FRAME_BYTES_BEFORE_HELLO, ..Toy::default() };
        let (_, there) = connect(&mut world, here, there);
        world.until("a refusal", |toy| !toy.bad.is_empty());
        world.driver.send(there, frame(2, 10));
        world.until("what both are told", |toy| toy.bad.len() + toy.frames.len() == 2);
        let told: Vec<String> = world.toy.bad.iter().map(ToString::to_string).collect();
        assert_eq!(told.len(), expected.len(), "{told:?}");
        for text in expected {
            assert!(told.iter().any(|told| told.contains(text)), "{text:?} is not in {told:?}");
        }
    }
    assert_eq!(world.driver.ways_in(), WaysIn::default(), "clients' refusals are counted");
}

/// Two sides that find together by TLS, until both have nothing more to say.
fn shake_hands(dialler: &Arc<ClientConfig>, tls: &Certificate) -> HandshakeKind {
    let name = ServerName::try_from("127.0.0.1").unwrap();
    let mut dialler = ClientConnection::new(Arc::clone(dialler), name).unwrap();
    let mut listener = ServerConnection::new(tls.current()).unwrap();
    loop {
        let (mut said, mut answer) = (Vec::<u8>::new(), Vec::<u8>::new());
        while dialler.wants_write() {
            dialler.write_tls(&mut said).unwrap();
        }
        let mut said = &said[..];
        while !said.is_empty() {
            listener.read_tls(&mut said).unwrap();
            listener.process_new_packets().unwrap();
        }
        while listener.wants_write() {
            listener.write_tls(&mut answer).unwrap();
        }
        if answer.is_empty() {
            return listener.handshake_kind().expect("they found together");
        }
        let mut answer = &answer[..];
        while !answer.is_empty() {
            dialler.read_tls(&mut answer).unwrap();
            dialler.process_new_packets().unwrap();
        }
    }
}

#[test]
fn whoever_has_to_show_a_certificate_shows_it_each_time() {
    let tls = certificate("127.0.0.1");
    let mut dialler = ClientConfig::clone(&tls.for_dialling());
    // It would go on with its last session, in which nobody looks at its certificate.
    dialler.resumption = Resumption::in_memory_sessions(8);
    let dialler = Arc::new(dialler);
    for _ in 0..2 {
        assert_eq!(shake_hands(&dialler, &tls), HandshakeKind::Full);
    }
}

pub(super) fn a_node_that_says_no_more_is_gone<K: Kernel>(mut world: World<K>) {
    let (id, mut other) = world.connect_by(node(None, None));
    other.write_all(&frame(1, 10).to_bytes()).unwrap();
    // All that there is to be seen of a process that was killed, until something is sent to it.
    other.shutdown(std::net::Shutdown::Write).unwrap();
    world.until("its end", |toy| toy.closed == [id]);
    assert!(world.toy.frames.len() == 1 && world.toy.ended.is_empty(), "what it said before was heard");
}

pub(super) fn how_much_a_node_was_sent_is_told_with_what_comes_next<K: Kernel>(mut world: World<K>) {
    let (id, _other) = world.connect_by(node(None, None));
    world.round();
    world.driver.send(id, frame(1, 10));
    world.round();
    assert!(!world.driver.has_work(), "a round would be for that alone");
    world.until("it is told", |toy| toy.written.get(&id) == Some(&frame(1, 10).size()));
}
