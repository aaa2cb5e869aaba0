//! Outgoing HTTP requests: fetching an identity provider's keys, and the command line's token exchange.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{Request, Uri, header};
use bytes::Bytes;
use hyper_util::rt::TokioIo;
use lockgate_client::Transport;
use lockgate_wire::HostPort;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::TlsConnector;

/// The time for a whole request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The largest response.
const MAX_RESPONSE_BYTES: usize = 256 << 10;

/// Where a request may go.
#[derive(Clone, Copy)]
pub enum Destinations<'a> {
    /// Anywhere.
    Any,
    /// To public addresses over TLS, and to these hosts in any way. Tenants choose their providers' URLs, and must not
    /// reach the brokers' network through them.
    PublicOr(&'a [HostPort]),
}

/// Sends a GET request, or a POST request if there is a JSON body, and returns the response's status and body. Redirects
/// are not followed. Certificates are verified against the system's trust store, or `SSL_CERT_FILE`.
///
/// # Errors
/// Why there is no response.
pub async fn send(url: &str, json: Option<String>, destinations: Destinations<'_>) -> Result<(u16, Bytes), String> {
    let url: Uri = url.parse().map_err(|error| format!("invalid URL: {error}"))?;
    let exchange = async {
        let stream = connect(&url, destinations).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let request = match json {
            Some(_) => Request::builder().method("POST").header(header::CONTENT_TYPE, "application/json"),
            None => Request::builder(),
        };
        let request = request
            .uri(url.path_and_query().map_or("/", |path| path.as_str()))
            .header(header::HOST, url.authority().map_or("", |authority| authority.as_str()))
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, concat!("lockgate/", env!("CARGO_PKG_VERSION")))
            .body(Body::from(json.unwrap_or_default()))?;
        // The connection ends once the sender and the response are dropped.
        let response = async move {
            let (head, body) = sender.send_request(request).await?.into_parts();
            Ok::<_, Failure>((head.status.as_u16(), to_bytes(Body::new(body), MAX_RESPONSE_BYTES).await?))
        };
        tokio::join!(response, connection).0
    };
    let response =
        tokio::time::timeout(TIMEOUT, exchange).await.map_err(|_| format!("no response within {TIMEOUT:?}"))?;
    response.map_err(|error| error.to_string())
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

async fn connect(url: &Uri, destinations: Destinations<'_>) -> Result<Box<dyn Transport>, Failure> {
    let (has_tls, default_port) = match url.scheme_str() {
        Some("https") => (true, 443),
        Some("http") => (false, 80),
        _ => return Err("the URL must start with https:// or http://".into()),
    };
    let (host, port) =
        (url.host().unwrap_or_default().trim_matches(['[', ']']), url.port_u16().unwrap_or(default_port));
    let is_trusted = match destinations {
        Destinations::Any => true,
        Destinations::PublicOr(trusted) => {
            trusted.iter().any(|one| one.port == port && one.host.eq_ignore_ascii_case(host))
        }
    };
    let untrusted =
        || format!("only public HTTPS addresses are allowed; an operator can add {host}:{port} to oidc.trusted_hosts");
    if !is_trusted && !has_tls {
        return Err(untrusted().into());
    }
    // Resolved once, so that the addresses that were checked are the ones connected to.
    let addresses: Vec<SocketAddr> = lookup_host((host, port)).await?.collect();
    if !is_trusted && !addresses.iter().all(|address| is_public(address.ip())) {
        return Err(untrusted().into());
    }
    let stream = TcpStream::connect(&addresses[..]).await?;
    if !has_tls {
        return Ok(Box::new(stream));
    }
    let connector = TlsConnector::from(tokio::task::spawn_blocking(tls_config).await??);
    Ok(Box::new(connector.connect(ServerName::try_from(host.to_owned())?, stream).await?))
}

fn tls_config() -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    #[expect(deprecated, reason = "ring has no post-quantum key exchange; see the server's provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
}

fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let is_reserved =
                matches!(address.octets(), [0 | 224.., ..] | [100, 64..128, ..] | [192, 0, 0, _] | [198, 18..20, ..]);
            !(is_reserved || address.is_private() || address.is_loopback() || address.is_link_local())
        }
        // Global unicast, without the tunnels that embed an IPv4 address.
        IpAddr::V6(address) => {
            matches!(address.segments(), [first @ 0x2000..0x4000, second, ..] if first != 0x2002 && (first, second) != (0x2001, 0))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_globally_routed_addresses_are_public() {
        let internal = "0.0.0.0 10.1.2.3 100.64.0.1 127.0.0.1 169.254.1.1 172.16.0.1 192.168.0.1 255.255.255.255 \
                        :: ::1 ::ffff:10.0.0.1 fd00::1 fe80::1 64:ff9b::a00:1 2002:a00:1::";
        for (addresses, expected) in [(internal, false), ("192.0.2.1 172.32.0.1 100.128.0.1 2001:db8::1", true)] {
            for address in addresses.split_whitespace() {
                assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
            }
        }
    }
}
