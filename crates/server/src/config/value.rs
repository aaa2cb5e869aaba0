//! Setting types: their syntax, their bounds, and the description used in errors.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use ipnet::IpNet;
use lockgate_engine::catalog_limits::{MAX_LABEL_BYTES, MAX_LABELS};
pub(crate) use lockgate_engine::settings::size;
use lockgate_engine::settings::{Plain, PlainValue};
use lockgate_wire::HostPort;

use super::profile;
use crate::cpus::CpuAllocation;

/// A setting's type with its bounds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A number or one of a few words.
    Plain(Plain),
    /// A listen address: `IP:port` or `localhost:port`.
    Address,
    /// A list of `host:port`, separated by commas; may be empty.
    Hosts {
        /// The maximum number of entries.
        max: usize,
    },
    /// A list of web origins (`scheme://host`, with a port unless it is the default) or `*`; may be empty.
    Origins {
        /// The maximum number of entries.
        max: usize,
    },
    /// A list of IP addresses and networks, separated by commas; may be empty.
    Networks {
        /// The maximum number of entries.
        max: usize,
    },
    /// A directory.
    Directory,
    /// An optional file.
    File,
    /// Letters, digits, `.`, `_` and `-`; may be empty.
    Name {
        /// The maximum length.
        max: usize,
    },
    /// A list of names, separated by commas; may be empty.
    Names {
        /// The maximum number of entries.
        max: usize,
    },
    /// A node's roles, at least one.
    Roles,
    /// A list of `name=value`, separated by commas; may be empty.
    Labels,
    /// A CPU allocation.
    Cpus,
    /// Text that is never shown; may be empty.
    Secret,
    /// A URL; may be empty. Its setting validates it, because an invalid one may hold a password and is not quoted.
    Url,
}

/// A setting's value, checked against its [`Kind`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Value {
    /// A count, bytes, or milliseconds.
    Number(u64),
    /// An address to listen on.
    Address(SocketAddr),
    /// The entries of a list.
    Hosts(Vec<String>),
    /// A directory.
    Directory(PathBuf),
    /// A file, if one is named.
    File(Option<PathBuf>),
    /// A CPU allocation, not yet resolved against the machine.
    Cpus(CpuAllocation),
    /// One of a fixed set of words.
    Choice(&'static str),
    /// A name or a URL chosen by the operator.
    Name(String),
    /// Text that is never shown.
    Secret(Secret),
}

/// Text that contains a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub(crate) fn new(text: &str) -> Self {
        Self(text.into())
    }

    /// The text.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_empty() { "" } else { "(hidden)" })
    }
}

impl Kind {
    /// Describes the allowed values.
    pub fn allowed(&self) -> String {
        match self {
            Self::Plain(plain) => plain.allowed(),
            Self::Address => "an IP address and a port, like 127.0.0.1:7400 or [::1]:7400".into(),
            Self::Hosts { max } => format!("at most {max} host:port addresses, separated by commas"),
            Self::Origins { max } => format!("at most {max} origins like https://shop.example, separated by commas"),
            Self::Networks { max } => {
                format!("at most {max} IP addresses or networks like 10.0.0.0/24, separated by commas")
            }
            Self::Directory => "the path of a directory".into(),
            Self::File => "the path of a file, or empty".into(),
            Self::Name { max } => format!("at most {max} letters, digits, dots, underscores and hyphens"),
            Self::Names { max } => {
                format!("at most {max} names of letters, digits, dots, underscores and hyphens, separated by commas")
            }
            Self::Roles => "controller, broker, or both separated by a comma".into(),
            Self::Labels => format!(
                "at most {MAX_LABELS} name=value pairs, separated by commas, with distinct names like disk or \
                 example.com/row, and at most {MAX_LABEL_BYTES} bytes in a name or value"
            ),
            Self::Cpus => CpuAllocation::ALLOWED.into(),
            Self::Secret => "text, which is never shown, or empty".into(),
            Self::Url => "a URL, or empty".into(),
        }
    }

    /// Formats a value with its unit; [`Kind::parse`] reads it back.
    pub fn show(&self, value: &Value) -> String {
        match (self, value) {
            (Self::Plain(plain), Value::Number(number)) => plain.show(PlainValue::Number(*number)),
            _ => value.to_string(),
        }
    }

    /// Parses a value; `None` if it is not [allowed](Kind::allowed).
    pub fn parse(&self, text: &str) -> Option<Value> {
        let text = text.trim();
        match *self {
            Self::Plain(plain) => plain.parse(text).map(|value| match value {
                PlainValue::Number(number) => Value::Number(number),
                PlainValue::Word(word) => Value::Choice(word),
            }),
            Self::Address => address(text).map(Value::Address),
            Self::Hosts { max } => hosts(text).filter(|hosts| hosts.len() <= max).map(Value::Hosts),
            Self::Origins { max } => origins(text).filter(|origins| origins.len() <= max).map(Value::Hosts),
            Self::Networks { max } => {
                let entries = Vec::from_iter(text.split(',').map(str::trim).filter(|entry| !entry.is_empty()));
                let is_valid = entries.len() <= max && entries.iter().all(|entry| network(entry).is_some());
                is_valid.then(|| Value::Hosts(entries.into_iter().map(String::from).collect()))
            }
            Self::Directory => (!text.is_empty()).then(|| Value::Directory(text.into())),
            Self::File => Some(Value::File((!text.is_empty()).then(|| text.into()))),
            Self::Name { max } => {
                let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
                (text.len() <= max && text.bytes().all(is_allowed)).then(|| Value::Name(text.into()))
            }
            Self::Names { max } => profile::parse_names(text).filter(|names| names.len() <= max).map(Value::Hosts),
            Self::Roles => profile::parse_roles(text).map(Value::Hosts),
            Self::Labels => profile::parse_labels(text).map(Value::Hosts),
            Self::Cpus => CpuAllocation::parse(text).map(Value::Cpus),
            Self::Secret => Some(Value::Secret(Secret::new(text))),
            Self::Url => Some(Value::Name(text.into())),
        }
    }
}

/// A network, or a single address.
pub(super) fn network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

impl std::fmt::Display for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Number(n) => n.fmt(f),
            Self::Address(address) => address.fmt(f),
            Self::Hosts(hosts) => f.write_str(&hosts.join(",")),
            Self::Directory(path) | Self::File(Some(path)) => path.display().fmt(f),
            Self::File(None) => Ok(()),
            Self::Cpus(allocation) => allocation.fmt(f),
            Self::Choice(word) => f.write_str(word),
            Self::Name(name) => f.write_str(name),
            Self::Secret(secret) => write!(f, "{secret:?}"),
        }
    }
}

fn address(text: &str) -> Option<SocketAddr> {
    match text.strip_prefix("localhost:") {
        Some(port) => Some(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port.parse().ok()?)),
        None => text.parse().ok(),
    }
}

fn hosts(text: &str) -> Option<Vec<String>> {
    let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    entries.map(|entry| HostPort::parse(entry).ok().filter(|found| found.port > 0).map(|_| entry.to_owned())).collect()
}

fn origins(text: &str) -> Option<Vec<String>> {
    let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    entries
        .map(|entry| {
            let is_origin = entry.split_once("://").is_some_and(|(scheme, host)| {
                !scheme.is_empty() && !host.is_empty() && !host.contains('/') && !host.contains(char::is_whitespace)
            });
            (entry == "*" || is_origin).then(|| entry.to_owned())
        })
        .collect()
}
