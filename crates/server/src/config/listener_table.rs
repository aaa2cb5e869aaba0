//! The settings of additional listeners.

use lockgate_engine::settings::Plain;

use super::setting::{Setting, setting};
use super::value::Kind;

/// The settings of each additional listener.
pub const LISTENER_SETTINGS: &[Setting] = &[
    setting(
        "listener.<name>.bind",
        Kind::Address,
        "",
        "Address of an additional client listener; port 0 selects a free port.",
    ),
    setting(
        "listener.<name>.advertise",
        Kind::Hosts { max: 16 },
        "",
        "Addresses advertised to clients of this listener, if different from its bind address.",
    ),
    setting(
        "listener.<name>.scope",
        Kind::Plain(Plain::Choice(&["client", "internal"])),
        "client",
        "Who uses this listener. A private broker withholds its addresses from clients, but not from internal listeners.",
    ),
    setting(
        "listener.<name>.tls",
        Kind::Plain(Plain::Choice(&["auto", "off"])),
        "auto",
        "Whether this listener requires TLS; auto requires it if a certificate is configured.",
    ),
    setting(
        "listener.<name>.quic",
        Kind::Plain(Plain::Choice(&["off", "on"])),
        "off",
        "Whether this listener also accepts QUIC, on the same port number over UDP; requires a certificate.",
    ),
    setting(
        "listener.<name>.protocols",
        Kind::Names { max: 6 },
        "native,websocket,kafka,resp,http,amqp",
        "The protocols that it serves.",
    ),
    setting(
        "listener.<name>.proxies",
        Kind::Networks { max: 256 },
        "",
        "Load balancers whose connections to this listener must start with a PROXY protocol header, as with broker.proxies.",
    ),
];
