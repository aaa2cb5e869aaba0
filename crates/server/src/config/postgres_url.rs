//! The metadata database's URL. No message quotes any part of it but the hosts, since a malformed one can have its
//! password anywhere.

use std::ffi::OsString;
use std::fmt;
use std::fs::File;
use std::net::IpAddr;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode};

use super::{Secret, is_loopback};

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
pub(crate) struct Url {
    /// Everything but the hosts, which are tried one by one.
    pub(crate) config: Config,
    /// At least one.
    pub(crate) endpoints: Vec<Endpoint>,
    /// The file of `sslrootcert`; `None`: the system's trust store.
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) client_files: Option<ClientFiles>,
}

/// One of the URL's hosts.
pub(crate) struct Endpoint {
    pub(crate) host: Host,
    /// Its `hostaddr`, which replaces the name lookup.
    pub(crate) address: Option<IpAddr>,
    pub(crate) port: u16,
}

/// The files of `sslcert` and `sslkey`.
pub(crate) struct ClientFiles {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
}

/// A URL's query. The library lacks the TLS files, the verifying modes and some values of `target_session_attrs`.
#[derive(Default)]
struct Parameters<'a> {
    mode: Option<String>,
    target: Option<String>,
    ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    /// The parameters that name hosts, and the remaining ones, still encoded.
    hosts: Vec<&'a str>,
    others: Vec<&'a str>,
}

impl UrlSource {
    /// Checks that the URL can be read and parsed.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.parse().map(drop)
    }

    pub(crate) fn parse(&self) -> Result<Url, String> {
        Url::parse(&self.read()?)
    }

    pub(crate) fn read(&self) -> Result<String, String> {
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
        let (base, query) = split_query(text);
        let Parameters { mode, target, ca_file, cert_file, key_file, hosts, others } = Parameters::parse(query);
        let parse = |base: &str, parameters: &[&str]| {
            let config = format!("{base}?{}", parameters.join("&")).parse::<Config>();
            config.map_err(|_| format!("{}; see docs/operations/postgres.md for the supported parameters", malformed()))
        };
        let (endpoints, mut config) = (endpoints(&parse(base, &hosts)?)?, parse(&without_hosts(base), &others)?);
        if endpoints.is_empty() || config.get_user().is_none_or(str::is_empty) {
            return Err(format!("the PostgreSQL URL needs a user and a host; {FORM}"));
        }
        // Whichever is given, only a server that accepts writes is of use.
        if !matches!(target.as_deref(), None | Some("any" | "read-write" | "primary" | "prefer-standby" | "read-only"))
        {
            return Err("the PostgreSQL URL's target_session_attrs must be primary or read-write, because \
                        controllers write to the database"
                .into());
        }
        let client_files = match (cert_file, key_file) {
            (Some(cert), Some(key)) => Some(ClientFiles { cert, key }),
            (None, None) => None,
            _ => return Err("the PostgreSQL URL needs both sslcert and sslkey, or neither".into()),
        };
        let has_files = ca_file.is_some() || client_files.is_some();
        config.ssl_mode(match mode.as_deref() {
            None if !has_files && endpoints.iter().all(Endpoint::is_local) => SslMode::Disable,
            Some("disable") => SslMode::Disable,
            None | Some("require" | "verify-ca" | "verify-full") => SslMode::Require,
            Some(_) => {
                return Err("the PostgreSQL URL's sslmode must be verify-full or disable; require and verify-ca also \
                            verify fully, and modes that fall back to plaintext are not supported"
                    .into());
            }
        });
        Ok(Self { config, endpoints, ca_file: ca_file.filter(|file| file.as_os_str() != "system"), client_files })
    }

    /// The hosts and ports, for messages.
    pub(crate) fn address(&self) -> String {
        self.endpoints.iter().map(Endpoint::to_string).collect::<Vec<_>>().join(",")
    }
}

impl<'a> Parameters<'a> {
    fn parse(query: &'a str) -> Self {
        let mut found = Self::default();
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or(("", parameter));
            let text = || Some(percent_decode_str(value).decode_utf8_lossy().into_owned());
            let path = || Some(PathBuf::from(OsString::from_vec(percent_decode_str(value).collect())));
            match &*percent_decode_str(name).decode_utf8_lossy() {
                "sslmode" => found.mode = text(),
                "target_session_attrs" => found.target = text(),
                "sslrootcert" => found.ca_file = path(),
                "sslcert" => found.cert_file = path(),
                "sslkey" => found.key_file = path(),
                "host" | "hostaddr" | "port" => found.hosts.push(parameter),
                _ => found.others.push(parameter),
            }
        }
        found
    }
}

impl Endpoint {
    fn is_local(&self) -> bool {
        self.address.is_none_or(|address| address.is_loopback())
            && !matches!(&self.host, Host::Tcp(name) if !is_loopback(name))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Host::Tcp(name) if name.contains(':') => write!(f, "[{name}]:{}", self.port),
            Host::Tcp(name) => write!(f, "{name}:{}", self.port),
            Host::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

fn endpoints(config: &Config) -> Result<Vec<Endpoint>, String> {
    let (hosts, addresses, ports) = (config.get_hosts(), config.get_hostaddrs(), config.get_ports());
    if ![0, hosts.len()].contains(&addresses.len()) || ![0, 1, hosts.len()].contains(&ports.len()) {
        return Err(format!(
            "the PostgreSQL URL has {} hosts, but {} ports and {} hostaddr values; write each host as HOST:PORT, and \
             give a hostaddr for all or none",
            hosts.len(),
            ports.len(),
            addresses.len()
        ));
    }
    let endpoint = |(at, host): (usize, &Host)| Endpoint {
        host: host.clone(),
        address: addresses.get(at).copied(),
        port: *ports.get(at).or(ports.first()).unwrap_or(&DEFAULT_PORT),
    };
    Ok(hosts.iter().enumerate().map(endpoint).collect())
}

/// Removes the hosts from a URL that has no query.
fn without_hosts(base: &str) -> String {
    let (scheme, rest) = base.split_once("://").unwrap_or_default();
    let (credentials, rest) = rest.split_at(rest.find('@').map_or(0, |at| at + 1));
    format!("{scheme}://{credentials}{}", rest.find('/').map_or("", |at| &rest[at..]))
}

/// Splits a URL at the question mark after its credentials.
pub(crate) fn split_query(text: &str) -> (&str, &str) {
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
            ("postgres://u@localhost/x?sslcert=a&sslkey=b", SslMode::Require),
        ] {
            assert_eq!(Url::parse(url).map(|url| url.config.get_ssl_mode()), Ok(mode), "{url}");
        }
    }

    #[test]
    fn hosts_are_separated_from_the_other_settings() {
        for (text, address) in [
            ("postgres://u:p%2Fq@a:1,[::1]/x?application_name=n", "a:1,[::1]:5432"),
            ("postgres://u:p%2Fq@/x?host=a&host=b&port=1&application_name=n", "a:1,b:1"),
            ("postgres://%2Frun?user=u&password=p/q&dbname=x&application_name=n", "/run"),
        ] {
            let url = Url::parse(text).unwrap();
            let config = &url.config;
            assert_eq!(url.address(), address);
            assert!(config.get_hosts().is_empty() && config.get_ports().is_empty(), "{text}");
            assert_eq!((config.get_user(), config.get_password()), (Some("u"), Some(&b"p/q"[..])), "{text}");
            assert_eq!((config.get_dbname(), config.get_application_name()), (Some("x"), Some("n")), "{text}");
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
            "postgres://u:hunter2@db/x?target_session_attrs=hunter2",
            "postgres://u:hunter2@db/x?sslkey=hunter2",
            "postgres://u:hunter2@a,b/x?hostaddr=192.0.2.1",
            "postgres://db/x?password=hunter2",
            "host=db password=hunter2",
        ] {
            let error = Url::parse(url).map(drop).unwrap_err();
            assert!(error.contains("PostgreSQL URL") && !error.contains("hunter2"), "{url}: {error}");
        }
    }
}
