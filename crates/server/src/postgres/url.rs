//! The database's URL. No message quotes any part of it but the hosts, since a malformed one can have its password
//! anywhere.

use std::fs::File;
use std::path::PathBuf;

use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode};

use crate::config::{Secret, is_loopback};

const MAX_FILE_BYTES: u64 = 8 * 1024;
const DEFAULT_PORT: u16 = 5432;
const FORM: &str = "expected postgres://USER:PASSWORD@HOST:PORT/DATABASE?sslmode=MODE, with special characters in the \
                    user and password percent-encoded";

/// Where the URL comes from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UrlSource {
    /// A setting.
    Text(Secret),
    /// A file, which is read for every connection so that the password can be rotated.
    File(PathBuf),
}

/// A parsed URL.
pub(super) struct Url {
    pub(super) config: Config,
    /// The file of `sslrootcert`; `None`: the system's trust store.
    pub(super) ca_file: Option<PathBuf>,
}

impl UrlSource {
    /// Checks that the URL can be read and parsed.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.parse().map(drop)
    }

    pub(super) fn parse(&self) -> Result<Url, String> {
        Url::parse(&self.read()?)
    }

    pub(super) fn read(&self) -> Result<String, String> {
        let path = match self {
            Self::Text(text) => return Ok(text.reveal().to_owned()),
            Self::File(path) if path.to_string_lossy().contains("://") => {
                return Err("this is a URL, not the path of a file".into());
            }
            Self::File(path) => path,
        };
        let text = File::open(path).and_then(|file| lockgate_wire::text::read(file, MAX_FILE_BYTES));
        let text = text.map_err(|error| format!("{} cannot be read: {error}", path.display()))?;
        Ok(text.trim().to_owned())
    }
}

impl Url {
    fn parse(text: &str) -> Result<Self, String> {
        let malformed = || format!("the PostgreSQL URL is malformed; {FORM}");
        let has_scheme = ["postgres://", "postgresql://"].iter().any(|scheme| text.starts_with(scheme));
        // After a second @, the rest of the password would be taken for the host.
        if !has_scheme || text.matches('@').count() > 1 || text.contains(char::is_whitespace) {
            return Err(malformed());
        }
        // The library knows neither sslrootcert nor the verifying modes.
        let (base, query) = split_query(text);
        let (mut mode, mut ca_file, mut others) = (None, None, Vec::new());
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            match parameter.split_once('=') {
                Some(("sslmode", value)) => mode = Some(value),
                Some(("sslrootcert", value)) => ca_file = Some(value),
                _ => others.push(parameter),
            }
        }
        let mut config: Config = format!("{base}?{}", others.join("&"))
            .parse()
            .map_err(|_| format!("{}; see docs/postgres.md for the supported parameters", malformed()))?;
        if config.get_hosts().is_empty() || config.get_user().is_none_or(str::is_empty) {
            return Err(format!("the PostgreSQL URL needs a user and a host; {FORM}"));
        }
        let is_local = config.get_hostaddrs().iter().all(|address| address.is_loopback())
            && config.get_hosts().iter().all(|host| !matches!(host, Host::Tcp(name) if !is_loopback(name)));
        config.ssl_mode(match mode {
            None if is_local && ca_file.is_none() => SslMode::Disable,
            Some("disable") => SslMode::Disable,
            None | Some("require" | "verify-ca" | "verify-full") => SslMode::Require,
            Some(_) => {
                return Err("the PostgreSQL URL's sslmode must be verify-full or disable; require and verify-ca also \
                            verify fully, and modes that fall back to plaintext are not supported"
                    .into());
            }
        });
        Ok(Self { config, ca_file: ca_file.filter(|file| *file != "system").map(PathBuf::from) })
    }

    /// The hosts and ports, for messages.
    pub(super) fn address(&self) -> String {
        let ports = self.config.get_ports();
        let show = |(at, host): (usize, &Host)| match host {
            Host::Tcp(name) => format!("{name}:{}", ports.get(at).or(ports.first()).unwrap_or(&DEFAULT_PORT)),
            Host::Unix(path) => path.display().to_string(),
        };
        self.config.get_hosts().iter().enumerate().map(show).collect::<Vec<_>>().join(",")
    }
}

/// Splits a URL at the question mark after its credentials.
pub(super) fn split_query(text: &str) -> (&str, &str) {
    let host = text.find('@').unwrap_or(0);
    text[host..].find('?').map_or((text, ""), |at| (&text[..host + at], &text[host + at + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_is_the_default_except_on_loopback() {
        for (url, mode) in [
            ("postgres://u:p@db.example/x", SslMode::Require),
            ("postgres://u:p@localhost,db.example/x", SslMode::Require),
            ("postgres://u:p@localhost/x?hostaddr=192.0.2.1", SslMode::Require),
            ("postgres://u:p@db.example/x?sslmode=disable", SslMode::Disable),
            ("postgresql://u:p?q@127.0.0.1:5433/x", SslMode::Disable),
            ("postgres://u@[::1]/x?sslrootcert=/ca.pem&connect_timeout=1", SslMode::Require),
            ("postgres://u@localhost/x?sslmode=verify-full", SslMode::Require),
        ] {
            assert_eq!(Url::parse(url).map(|url| url.config.get_ssl_mode()), Ok(mode), "{url}");
        }
    }

    #[test]
    fn errors_never_quote_the_url() {
        for url in [
            "",
            "hunter2",
            "mysql://u:hunter2@db/x",
            "postgres://u:a@hunter2@db/x",
            "postgres://u:hunter2/x",
            "postgres://u:hunter2@db:port/x",
            "postgres://u:hunter2@db/x?hunter2=1",
            "postgres://u:hunter2@db/x?sslmode=hunter2",
            "postgres://db/x?password=hunter2",
            "host=db password=hunter2",
        ] {
            let error = Url::parse(url).map(drop).unwrap_err();
            assert!(error.contains("PostgreSQL URL") && !error.contains("hunter2"), "{url}: {error}");
        }
    }
}
