//! QUIC to a broker: a connection with one stream, which carries what a connection of TCP would.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use lockgate_wire::HostPort;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, RecvStream, SendStream, TransportErrorCode};
use rustls::{AlertDescription, CertificateError, Error};

use super::connection::first_of;
use super::outages::tls_mismatch;
use super::tls::{Tls, in_words};

/// What both sides must say they speak (ALPN).
const PROTOCOL: &[u8] = b"lockgate";
/// Errors of QUIC from here on are alerts of TLS.
const ALERTS: u64 = 0x100;

/// Connects, and opens the one stream.
pub(super) async fn open(tls: &Tls, address: &HostPort) -> io::Result<(SendStream, RecvStream)> {
    let mut sessions = rustls::ClientConfig::clone(&tls.sessions);
    sessions.alpn_protocols = vec![PROTOCOL.into()];
    let config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(sessions).map_err(io::Error::other)?));
    let name = tls.name_of(&address.host)?.to_str().into_owned();
    let addresses = tokio::net::lookup_host((address.host.as_str(), address.port)).await?;
    let connection = first_of(addresses, move |address| connect(config.clone(), address, name.clone())).await?;
    // The streams keep the connection.
    Ok(connection.open_bi().await?)
}

async fn connect(config: ClientConfig, address: SocketAddr, name: String) -> io::Result<Connection> {
    let any = match address {
        SocketAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let endpoint = Endpoint::client((any, 0).into())?;
    Ok(endpoint.connect_with(config, address, &name).map_err(io::Error::other)?.await?)
}

/// An error of QUIC in the words that TLS has for it; `None` for others.
pub(super) fn explained(error: &io::Error) -> Option<String> {
    let outermost = error.get_ref().map(|cause| cause as &(dyn std::error::Error + 'static));
    let mut causes = std::iter::successors(outermost, |cause| cause.source());
    let error = causes.find_map(|cause| cause.downcast_ref::<ConnectionError>())?;
    Some(match error {
        ConnectionError::ConnectionClosed(close) => match alert(close.error_code) {
            Some(alert) => in_words(&Error::AlertReceived(alert)),
            None if close.error_code == TransportErrorCode::CONNECTION_REFUSED => {
                "the broker is at its limit of QUIC connections (limits.quic_connections)".into()
            }
            None => format!("the broker closed the QUIC connection: {close}"),
        },
        ConnectionError::TransportError(found) => match alert(found.code) {
            Some(AlertDescription::UnknownCA | AlertDescription::DecryptError) => {
                in_words(&Error::InvalidCertificate(CertificateError::UnknownIssuer))
            }
            Some(AlertDescription::BadCertificate) => tls_mismatch(&format!(
                "{}; connect to that name, or set the expected name (server_name, --tls-server-name)",
                found.reason
            )),
            Some(AlertDescription::CertificateExpired) => {
                tls_mismatch(&format!("{}; the broker needs a new one", found.reason))
            }
            Some(_) => tls_mismatch(&format!("QUIC: {found}")),
            None => format!("QUIC: {found}"),
        },
        ConnectionError::ApplicationClosed(close) => format!("the broker closed the connection: {close}"),
        ConnectionError::TimedOut => "the broker was silent for too long".into(),
        other => format!("QUIC: {other}"),
    })
}

fn alert(code: TransportErrorCode) -> Option<AlertDescription> {
    let number = u64::from(code).checked_sub(ALERTS)?;
    u8::try_from(number).ok().map(AlertDescription::from)
}
