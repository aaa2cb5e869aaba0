//! Clients that abort their TLS handshake.

use rustls::ClientConnection;
use rustls::pki_types::ServerName;

use super::nodes::certificate;
use super::*;
use crate::driver::handshake::Refusal;

/// The fatal alert `unknown_ca`, unencrypted as OpenSSL sends it.
const UNKNOWN_CA: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 48];

pub(super) fn an_alert_before_a_reset_is_counted<K: Kernel>(mut world: World<K>) {
    let tls = certificate("127.0.0.1");
    let (_, mut client) = world.connect_by(Arc::new(Listener { tls: Some(tls.clone()), ..Listener::default() }));
    client.set_nodelay(true).unwrap();
    let name = ServerName::try_from("127.0.0.1").unwrap();
    ClientConnection::new(tls.client_config(), name).unwrap().write_tls(&mut client).unwrap();
    client.set_nonblocking(true).unwrap();
    world.until("the broker's certificate", |_| client.peek(&mut [0]).is_ok());
    client.write_all(&UNKNOWN_CA).unwrap();
    // Closing a socket with unread bytes resets it.
    drop(client);
    world.until("the end", |recorder| !recorder.closed.is_empty() || !recorder.bad.is_empty());
    assert_eq!(world.driver.transports().refused(Refusal::Certificate), 1);
}
