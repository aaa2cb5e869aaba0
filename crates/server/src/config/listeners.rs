//! Listeners in addition to the default one (`listen`): `listener.<name>.{bind,advertise,scope,tls,quic,protocols,proxies}`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ipnet::IpNet;
pub use lockgate_engine::DEFAULT_LISTENER;

use super::listener_table::LISTENER_SETTINGS;
use super::table::{Preset, Setting};
use super::value::network;
use super::{ConfigError, Origin, Value};

/// The maximum number of additional listeners. Each costs only a socket.
pub const MAX_LISTENERS: usize = 16;
/// The maximum length of a listener name.
const MAX_NAME_BYTES: usize = 32;

/// A client listener: its address, the addresses that it advertises, and the protocols that it serves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListenerConfig {
    /// The name, which identifies the corresponding listener on the other nodes.
    pub name: String,
    /// The listen address.
    pub bind: SocketAddr,
    /// The addresses advertised to its clients. If empty, clients keep the address that they connected to.
    pub advertise: Vec<String>,
    /// Whether TLS is required.
    pub tls: bool,
    /// Whether QUIC is also served, on the same UDP port number.
    pub quic: bool,
    /// Whether its clients may learn the addresses of private brokers.
    pub is_internal: bool,
    /// The protocols that it does not serve.
    pub excluded: Vec<Protocol>,
    /// The load balancers whose connections start with a PROXY protocol header.
    pub proxies: Vec<IpNet>,
}

/// A protocol that a listener detects from a connection's first bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    /// Native frames over TCP, TLS or QUIC.
    Native,
    /// Native frames over a WebSocket.
    WebSocket,
    /// Kafka's protocol.
    Kafka,
    /// Redis's protocol.
    Resp,
    /// The HTTP API's data routes.
    Http,
    /// AMQP 0-9-1.
    Amqp,
}

impl Protocol {
    const ALL: [Self; 6] = [Self::Native, Self::WebSocket, Self::Kafka, Self::Resp, Self::Http, Self::Amqp];

    /// Its name in settings.
    pub fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::WebSocket => "websocket",
            Self::Kafka => "kafka",
            Self::Resp => "resp",
            Self::Http => "http",
            Self::Amqp => "amqp",
        }
    }

    /// The protocols missing from a list of names. `None` if the list is empty or has an unknown name.
    fn except(names: &[String]) -> Option<Vec<Self>> {
        let is_valid = !names.is_empty() && names.iter().all(|name| Self::ALL.iter().any(|one| one.name() == name));
        is_valid.then(|| Self::ALL.into_iter().filter(|one| names.iter().all(|name| name != one.name())).collect())
    }
}

impl ListenerConfig {
    /// The name of the setting for its advertised addresses.
    pub(crate) fn advertise_setting(&self) -> String {
        match self.name.as_str() {
            DEFAULT_LISTENER => "broker.advertise".into(),
            name => format!("listener.{name}.advertise"),
        }
    }

    /// The name of the setting for its listen address.
    pub(crate) fn bind_setting(&self) -> String {
        match self.name.as_str() {
            DEFAULT_LISTENER => "listen".into(),
            name => format!("listener.{name}.bind"),
        }
    }
}

/// The error for enabling QUIC without a certificate.
pub(super) const QUIC_WITHOUT_CERTIFICATE: &str =
    "QUIC is always encrypted and needs a certificate: set tls.cert_file and tls.key_file";

/// The configured values, by listener name and key.
#[derive(Default)]
pub(super) struct Listeners(BTreeMap<String, BTreeMap<&'static str, (Value, Origin)>>);

impl Listeners {
    /// Records a value of `listener.<name>.<key>`. `name_and_key` is the part after the first dot.
    pub(super) fn set(&mut self, origin: Origin, name_and_key: &str, text: &str, errors: &mut Vec<ConfigError>) {
        let (name, key) = name_and_key.rsplit_once('.').unwrap_or((name_and_key, ""));
        let setting = LISTENER_SETTINGS.iter().find(|setting| key_of(setting) == key);
        let is_name = (1..=MAX_NAME_BYTES).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
        let problem = match setting {
            None => Some("a listener has bind, advertise, scope, tls, quic, protocols and proxies".to_owned()),
            Some(_) if !is_name => Some(format!(
                "a listener name must be 1 to {MAX_NAME_BYTES} lowercase letters and digits, not {name:?}"
            )),
            Some(_) if name == DEFAULT_LISTENER => Some(
                "this name is reserved for the listener configured by listen and broker.advertise; choose \
                     another name"
                    .into(),
            ),
            Some(_) if self.0.len() == MAX_LISTENERS && !self.0.contains_key(name) => {
                Some(format!("the limit of {MAX_LISTENERS} listeners per node is reached"))
            }
            Some(setting) => match setting.kind.parse(text) {
                Some(Value::Hosts(names)) if key == "protocols" && Protocol::except(&names).is_none() => Some(format!(
                    "{text:?} is not allowed: one or more of native, websocket, kafka, resp, http and amqp"
                )),
                Some(value) => {
                    self.0.entry(name.to_owned()).or_default().insert(key_of(setting), (value, origin.clone()));
                    None
                }
                None => Some(format!("{text:?} is not allowed: {}", setting.kind.allowed())),
            },
        };
        if let Some(problem) = problem {
            errors.push(ConfigError { origin, setting: Some(format!("listener.{name_and_key}")), problem });
        }
    }

    /// Validates and returns all listeners. `taken` lists the addresses already in use, with the names of their
    /// settings.
    pub(super) fn finish(
        &self,
        has_certificate: bool,
        taken: &[(&str, SocketAddr)],
        errors: &mut Vec<ConfigError>,
    ) -> Vec<ListenerConfig> {
        let mut finished: Vec<ListenerConfig> = Vec::new();
        for (name, values) in &self.0 {
            let Some((Value::Address(bind), origin)) = values.get("bind") else {
                let origin = values.values().next().map_or(Origin::Default, |(_, origin)| origin.clone());
                let problem = "a bind address is required".into();
                errors.push(ConfigError { origin, setting: Some(format!("listener.{name}.bind")), problem });
                continue;
            };
            let mut others =
                finished.iter().map(|other| (other.name.as_str(), other.bind)).chain(taken.iter().copied());
            if let Some((other, _)) = others.find(|(_, address)| address == bind && bind.port() != 0) {
                let problem = format!("{bind} is already used by {other}");
                errors.push(ConfigError {
                    origin: origin.clone(),
                    setting: Some(format!("listener.{name}.bind")),
                    problem,
                });
            }
            let advertise = match values.get("advertise") {
                Some((Value::Hosts(hosts), _)) => hosts.clone(),
                _ => Vec::new(),
            };
            let wants_plain = matches!(values.get("tls"), Some((Value::Choice("off"), _)));
            let tls = has_certificate && !wants_plain;
            let quic = values.get("quic").filter(|(value, _)| *value == Value::Choice("on"));
            if let Some((_, origin)) = quic
                && !has_certificate
            {
                let (origin, setting) = (origin.clone(), Some(format!("listener.{name}.quic")));
                errors.push(ConfigError { origin, setting, problem: QUIC_WITHOUT_CERTIFICATE.into() });
            }
            let is_internal = matches!(values.get("scope"), Some((Value::Choice("internal"), _)));
            finished.push(ListenerConfig {
                name: name.clone(),
                bind: *bind,
                advertise,
                tls,
                quic: quic.is_some(),
                is_internal,
                proxies: match values.get("proxies") {
                    Some((Value::Hosts(entries), _)) => entries.iter().filter_map(|entry| network(entry)).collect(),
                    _ => Vec::new(),
                },
                excluded: match values.get("protocols") {
                    Some((Value::Hosts(names), _)) => Protocol::except(names).unwrap_or_default(),
                    _ => Vec::new(),
                },
            });
        }
        finished
    }

    /// Every value of each listener with its origin, including defaults.
    pub(super) fn origins(&self) -> impl Iterator<Item = (String, Value, Origin)> + '_ {
        self.0.iter().flat_map(|(name, values)| {
            LISTENER_SETTINGS.iter().filter_map(move |setting| {
                let key = key_of(setting);
                let given = values.get(key).cloned();
                let (value, origin) = given.or_else(|| Some((default_of(setting)?, Origin::Default)))?;
                Some((format!("listener.{name}.{key}"), value, origin))
            })
        })
    }
}

/// `None` for a required setting.
fn default_of(setting: &Setting) -> Option<Value> {
    match setting.preset {
        Preset::Text(text) => setting.kind.parse(text),
        Preset::Cores | Preset::QuarterOfMemory => None,
    }
}

/// The last part of a setting's name.
fn key_of(setting: &Setting) -> &'static str {
    setting.name.rsplit_once('.').map_or(setting.name, |(_, key)| key)
}
