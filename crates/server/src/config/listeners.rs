//! Listeners beside the one that `listen` describes: `listener.<name>.{bind,advertise,scope,tls,quic,protocols}`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

pub use lockgate_engine::DEFAULT_LISTENER;

use super::table::{LISTENER_SETTINGS, Preset, Setting};
use super::{ConfigError, Place, Value};

/// Most of them; each costs a socket and nothing else.
pub const MAX_LISTENERS: usize = 16;
/// Longest name.
const MAX_NAME_BYTES: usize = 32;

/// An address where clients connect, and what those who come there are told and served.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListenerConfig {
    /// The name, under which the cluster's nodes tell clients of each other's.
    pub name: String,
    /// Where it listens.
    pub bind: SocketAddr,
    /// Addresses told to its clients; empty: they stay where they are.
    pub advertise: Vec<String>,
    /// Whether it takes TLS, and nothing else.
    pub tls: bool,
    /// Whether it takes QUIC too, at the same port of UDP.
    pub quic: bool,
    /// Whether its clients may learn the addresses of private brokers.
    pub is_internal: bool,
    /// The protocols that it does not serve.
    pub excluded: Vec<Protocol>,
}

/// A protocol that a listener tells from a connection's first bytes.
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
}

impl Protocol {
    const ALL: [Self; 4] = [Self::Native, Self::WebSocket, Self::Kafka, Self::Resp];

    /// Its name in settings.
    pub fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::WebSocket => "websocket",
            Self::Kafka => "kafka",
            Self::Resp => "resp",
        }
    }

    /// Those that a list of names leaves out. `None`: it is empty, or has an unknown name.
    fn except(names: &[String]) -> Option<Vec<Self>> {
        let is_valid = !names.is_empty() && names.iter().all(|name| Self::ALL.iter().any(|one| one.name() == name));
        is_valid.then(|| Self::ALL.into_iter().filter(|one| names.iter().all(|name| name != one.name())).collect())
    }
}

impl ListenerConfig {
    /// The setting that says where its clients reach this node.
    pub(crate) fn advertise_setting(&self) -> String {
        match self.name.as_str() {
            DEFAULT_LISTENER => "broker.advertise".into(),
            name => format!("listener.{name}.advertise"),
        }
    }

    /// The setting that says where it listens.
    pub(crate) fn bind_setting(&self) -> String {
        match self.name.as_str() {
            DEFAULT_LISTENER => "listen".into(),
            name => format!("listener.{name}.bind"),
        }
    }
}

/// What is wrong with QUIC where there is no certificate.
pub(super) const QUIC_WITHOUT_CERTIFICATE: &str =
    "QUIC is always encrypted and needs a certificate: set tls.cert_file and tls.key_file";

/// What was said of each listener, by name and key.
#[derive(Default)]
pub(super) struct Listeners(BTreeMap<String, BTreeMap<&'static str, (Value, Place)>>);

impl Listeners {
    /// Takes a value of `listener.<name>.<key>`, whose part behind the first dot is given.
    pub(super) fn set(&mut self, place: Place, name_and_key: &str, text: &str, errors: &mut Vec<ConfigError>) {
        let (name, key) = name_and_key.rsplit_once('.').unwrap_or((name_and_key, ""));
        let setting = LISTENER_SETTINGS.iter().find(|setting| key_of(setting) == key);
        let is_name = (1..=MAX_NAME_BYTES).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
        let problem = match setting {
            None => Some("a listener has bind, advertise, scope, tls, quic and protocols".to_owned()),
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
                Some(Value::Hosts(names)) if key == "protocols" && Protocol::except(&names).is_none() => {
                    Some(format!("{text:?} is not allowed: one or more of native, websocket, kafka and resp"))
                }
                Some(value) => {
                    self.0.entry(name.to_owned()).or_default().insert(key_of(setting), (value, place.clone()));
                    None
                }
                None => Some(format!("{text:?} is not allowed: {}", setting.kind.allowed())),
            },
        };
        if let Some(problem) = problem {
            errors.push(ConfigError { place, setting: Some(format!("listener.{name_and_key}")), problem });
        }
    }

    /// All listeners, if each has what it needs. The addresses that are `taken` have the names of their settings.
    pub(super) fn finish(
        &self,
        has_certificate: bool,
        taken: &[(&str, SocketAddr)],
        errors: &mut Vec<ConfigError>,
    ) -> Vec<ListenerConfig> {
        let mut finished: Vec<ListenerConfig> = Vec::new();
        for (name, values) in &self.0 {
            let Some((Value::Address(bind), place)) = values.get("bind") else {
                let place = values.values().next().map_or(Place::Default, |(_, place)| place.clone());
                let problem = "a bind address is required".into();
                errors.push(ConfigError { place, setting: Some(format!("listener.{name}.bind")), problem });
                continue;
            };
            let mut others =
                finished.iter().map(|other| (other.name.as_str(), other.bind)).chain(taken.iter().copied());
            if let Some((other, _)) = others.find(|(_, address)| address == bind && bind.port() != 0) {
                let problem = format!("{bind} is already used by {other}");
                errors.push(ConfigError {
                    place: place.clone(),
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
            if let Some((_, place)) = quic
                && !has_certificate
            {
                let (place, setting) = (place.clone(), Some(format!("listener.{name}.quic")));
                errors.push(ConfigError { place, setting, problem: QUIC_WITHOUT_CERTIFICATE.into() });
            }
            let is_internal = matches!(values.get("scope"), Some((Value::Choice("internal"), _)));
            finished.push(ListenerConfig {
                name: name.clone(),
                bind: *bind,
                advertise,
                tls,
                quic: quic.is_some(),
                is_internal,
                excluded: match values.get("protocols") {
                    Some((Value::Hosts(names), _)) => Protocol::except(names).unwrap_or_default(),
                    _ => Vec::new(),
                },
            });
        }
        finished
    }

    /// Every value of each listener with its origin, also where nobody gave one.
    pub(super) fn origins(&self) -> impl Iterator<Item = (String, Value, Place)> + '_ {
        self.0.iter().flat_map(|(name, values)| {
            LISTENER_SETTINGS.iter().filter_map(move |setting| {
                let key = key_of(setting);
                let given = values.get(key).cloned();
                let (value, place) = given.or_else(|| Some((default_of(setting)?, Place::Default)))?;
                Some((format!("listener.{name}.{key}"), value, place))
            })
        })
    }
}

/// `None` for what has to be given.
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
