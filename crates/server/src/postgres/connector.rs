//! Finding the host that accepts writes. Each address has its own deadline, so one that hangs only delays the next.

use std::net::IpAddr;
use std::time::Duration;

use lockgate_engine::database::Failure;
use tokio::net::lookup_host;
use tokio_postgres::config::{Host, TargetSessionAttrs};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::connection::Connection;
use super::error::{Error, within};
use super::tls;
use crate::config::postgres_url::{Endpoint, Url, UrlSource};

/// The deadlines of the TCP connection and of the whole handshake, unless the URL has a `connect_timeout`.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// A larger `connect_timeout` is reduced to this.
const MAX_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// Further addresses of one host name are ignored.
const MAX_ADDRESSES: usize = 16;

/// Opens connections, starting at the host that is most likely to be the primary.
pub(super) struct Connector {
    source: UrlSource,
    /// The position of the host to try first, modulo the number of hosts.
    first: usize,
}

impl Connector {
    pub(super) fn new(source: UrlSource) -> Self {
        Self { source, first: 0 }
    }

    /// Connects to a host that accepts writes. The failure has the error of every host, in the URL's order.
    pub(super) async fn connect(&mut self) -> Result<Connection, Failure> {
        let url = self.source.parse().map_err(|message| Failure { message, is_misconfigured: true })?;
        let tls = tls::client(&url).map_err(|why| Error::Setup(why).at(&url.address()))?;
        let count = url.endpoints.len();
        let mut failures = vec![Vec::new(); count];
        for at in (0..count).map(|step| (self.first + step) % count) {
            match connect_host(&url, &url.endpoints[at], &tls).await {
                Ok(connection) => {
                    self.first = at;
                    return Ok(connection);
                }
                Err(of_host) => failures[at] = of_host,
            }
        }
        let failures = failures.concat();
        let messages: Vec<&str> = failures.iter().map(|failure| failure.message.as_str()).collect();
        Err(Failure {
            message: messages.join("; "),
            is_misconfigured: failures.iter().any(|failure| failure.is_misconfigured),
        })
    }

    /// The connected host has stopped responding, so the next connection tries it last.
    pub(super) fn demote_host(&mut self) {
        self.first += 1;
    }
}

async fn connect_host(url: &Url, endpoint: &Endpoint, tls: &MakeRustlsConnect) -> Result<Connection, Vec<Failure>> {
    let mut config = url.config.clone();
    let given = config.get_connect_timeout().copied();
    let limit = given.unwrap_or(HANDSHAKE_TIMEOUT).min(MAX_HANDSHAKE_TIMEOUT);
    config.connect_timeout(given.unwrap_or(TCP_TIMEOUT)).target_session_attrs(TargetSessionAttrs::ReadWrite);
    if config.get_application_name().is_none() {
        config.application_name("lockgate");
    }
    config.port(endpoint.port);
    let label = endpoint.to_string();
    let name = match &endpoint.host {
        Host::Tcp(name) => name,
        Host::Unix(path) => {
            let opened = within(limit, Connection::open(config.host_path(path), tls.clone(), &label)).await;
            return opened.map_err(|error| vec![error.at(&label)]);
        }
    };
    config.host(name);
    let addresses = match endpoint.address {
        Some(address) => vec![address],
        None => within(limit, resolve(name)).await.map_err(|error| vec![error.at(&label)])?,
    };
    let mut failures = Vec::new();
    for address in &addresses {
        let label = if addresses.len() > 1 { format!("{label} ({address})") } else { label.clone() };
        match within(limit, Connection::open(config.clone().hostaddr(*address), tls.clone(), &label)).await {
            Ok(connection) => return Ok(connection),
            Err(error) => failures.push(error.at(&label)),
        }
    }
    Err(failures)
}

async fn resolve(name: &str) -> Result<Vec<IpAddr>, Error> {
    let found = lookup_host((name, 0)).await.map_err(Error::Lookup)?;
    Ok(found.map(|address| address.ip()).take(MAX_ADDRESSES).collect())
}
