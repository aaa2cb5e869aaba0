//! The source's address and login, and what to copy.

use std::time::Duration;

use lockgate_client::{HostPort, TlsConfig};
use lockgate_wire::glob;
use percent_encoding::percent_decode_str;

use crate::Deletions;

const DEFAULT_PORT: u16 = 9092;
/// Far more than a topic's name needs.
const MATCH_STEPS: usize = 1 << 24;

/// A SASL mechanism.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mechanism {
    /// `SCRAM-SHA-512`.
    ScramSha512,
    /// `SCRAM-SHA-256`.
    ScramSha256,
    /// `PLAIN`.
    Plain,
}

/// How to reach the source.
pub struct SourceConfig {
    pub(crate) bootstrap: Vec<HostPort>,
    /// Set for `kafkas://`.
    pub tls: Option<TlsConfig>,
    /// The user and the password.
    pub(crate) login: Option<(String, Vec<u8>)>,
    /// By default, the strongest that accepts the login.
    pub mechanism: Option<Mechanism>,
    /// The longest silence of a broker.
    pub(crate) timeout: Duration,
}

impl SourceConfig {
    /// Reads a URL; `password` is for one without. Errors never quote it, since any part may be a password.
    pub fn parse(url: &str, password: Option<Vec<u8>>, timeout: Duration) -> Result<Self, String> {
        let invalid = |why: &str| {
            format!("invalid Kafka URL: {why}; expected kafka[s]://[USER:PASSWORD@]HOST[:PORT][,HOST[:PORT]...]")
        };
        let (tls, rest) = match url.trim().split_once("://") {
            Some(("kafka", rest)) => (None, rest),
            Some(("kafkas", rest)) => (Some(TlsConfig::default()), rest),
            _ => return Err(invalid("the scheme is neither kafka nor kafkas")),
        };
        let (login, hosts) = rest.trim_end_matches('/').rsplit_once('@').unwrap_or(("", rest.trim_end_matches('/')));
        if hosts.contains(['/', '?', '#']) {
            return Err(invalid("paths and options are not supported, so select topics with --topic"));
        }
        let address = |host: &str| match host.contains(':') && !host.ends_with(']') {
            true => HostPort::parse(host).ok(),
            false => HostPort::parse(&format!("{host}:{DEFAULT_PORT}")).ok(),
        };
        let bootstrap = hosts.split(',').map(str::trim).map(address).collect::<Option<_>>();
        let bootstrap = bootstrap.ok_or_else(|| invalid("a host or a port is malformed"))?;
        let (user, given) = login.split_once(':').unwrap_or((login, ""));
        let login = match (!given.is_empty()).then(|| percent_decode_str(given).collect()).or(password) {
            _ if login.is_empty() => None,
            Some(password) if !user.is_empty() => Some((percent_decode_str(user).decode_utf8_lossy().into(), password)),
            _ => return Err(invalid("a login needs a user and a password")),
        };
        Ok(Self { bootstrap, tls, login, mechanism: None, timeout })
    }
}

/// What to migrate.
#[derive(Clone, Default)]
pub struct Selection {
    /// Glob patterns of topics. None selects all.
    pub topics: Vec<String>,
    /// Glob patterns of topics to leave out.
    pub excluded: Vec<String>,
    /// Whether to include ACLs.
    pub acls: bool,
    /// Whether to include group offsets.
    pub groups: bool,
    /// Glob patterns of groups to leave out.
    pub excluded_groups: Vec<String>,
    /// What happens to copied grants, users and offsets that the source no longer has.
    pub deletions: Deletions,
}

impl Selection {
    pub(crate) fn includes_group(&self, group: &str) -> bool {
        !self.excluded_groups.iter().any(|pattern| pattern == group || matches(pattern, group))
    }

    pub(crate) fn includes(&self, topic: &str) -> bool {
        let any = |patterns: &[String]| patterns.iter().any(|pattern| matches(pattern, topic));
        (self.topics.is_empty() || any(&self.topics)) && !any(&self.excluded)
    }
}

pub(crate) fn matches(pattern: &str, topic: &str) -> bool {
    glob::matches(pattern.as_bytes(), topic.as_bytes(), &mut { MATCH_STEPS }) == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_every_part() {
        let config = SourceConfig::parse("kafkas://t%2Fann:p@/:s@a,[::1]:7/", None, Duration::ZERO).unwrap();
        assert_eq!(Vec::from_iter(config.bootstrap.iter().map(ToString::to_string)), ["a:9092", "[::1]:7"]);
        assert_eq!((config.login, config.tls.is_some()), (Some(("t/ann".into(), b"p@/:s".to_vec())), true));
    }

    #[test]
    fn errors_do_not_quote_the_url() {
        for url in ["secret", "kafka://ann:secret", "kafka://:secret@h", "kafka://secret@h", "kafka://h?p=secret"] {
            let error = SourceConfig::parse(url, None, Duration::ZERO).err().unwrap();
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
