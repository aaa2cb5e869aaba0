//! The properties that a connection inherits from its listener.

use std::sync::Arc;

use rustls::pki_types::ServerName;

use super::http::HttpServer;
use crate::config::Protocol;
use crate::tls::Certificate;

/// The properties shared by all connections of one listener.
#[derive(Clone, Default, Debug)]
pub(crate) struct Listener {
    /// The listener's name, which is the same on all nodes.
    pub(crate) name: Arc<str>,
    /// The addresses advertised to its clients. If empty, clients keep the address that they connected to.
    pub(crate) endpoints: Arc<[String]>,
    /// If set, TLS is required.
    pub(crate) tls: Option<Arc<Certificate>>,
    /// Origins whose pages may open WebSockets.
    pub(crate) origins: Vec<String>,
    /// The load balancers whose connections start with a PROXY protocol header.
    pub(crate) proxies: Vec<ipnet::IpNet>,
    /// The connection has started with such a header.
    pub(crate) is_proxied: bool,
    /// The protocols that it does not serve.
    pub(crate) excluded: Vec<Protocol>,
    /// Set if it serves the HTTP API's data routes.
    pub(crate) http: Option<Arc<dyn HttpServer>>,
    pub(crate) kafka: lockgate_kafka::Settings,
    /// Shared by all listeners.
    pub(crate) kafka_memory: Arc<lockgate_kafka::RequestMemory>,
    pub(crate) resp_topic: Arc<str>,
    /// Its connections are QUIC streams, which are already encrypted.
    pub(crate) over_quic: bool,
    /// For the streams of one QUIC connection: the names in its client certificate.
    pub(crate) client_names: Option<Arc<[String]>>,
    /// The remote side is a node that has sent its preamble. Only native frames follow, in plaintext or within TLS.
    pub(crate) is_peer: bool,
    /// For an outgoing peer connection with TLS: the name that the peer's certificate must be valid for.
    pub(crate) dialled: Option<ServerName<'static>>,
}

impl Listener {
    /// The name of the setting for its proxies.
    pub(crate) fn proxies_setting(&self) -> String {
        match &*self.name {
            lockgate_engine::DEFAULT_LISTENER => "broker.proxies".into(),
            name => format!("listener.{name}.proxies"),
        }
    }
}
