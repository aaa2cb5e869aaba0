//! How the registry is reached. No error and no `Debug` output contains credentials.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, io};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lockgate_wire::text;
use reqwest::Url;
use reqwest::header::HeaderValue;

/// It leaves space for a large token.
const MAX_CREDENTIALS_BYTES: u64 = 64 << 10;

/// How to reach a registry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// The base of its API.
    pub url: RegistryUrl,
    /// `None` if it needs none.
    pub credentials: Option<CredentialSource>,
    /// CA certificates in PEM, which replace the system's trust store.
    pub ca_file: Option<PathBuf>,
    /// The time for one request.
    pub timeout: Duration,
}

/// Why a registry cannot be used as it is configured.
#[derive(Debug)]
pub enum ConfigError {
    /// The URL is malformed, or has another scheme, a query or a fragment.
    InvalidUrl,
    /// The URL contains a user or a password.
    CredentialsInUrl,
    /// The credentials have neither of their two forms.
    InvalidCredentials,
    /// The credentials file cannot be used.
    CredentialsFile {
        /// Its path.
        file: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The CA file cannot be used.
    CaFile {
        /// Its path.
        file: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The HTTP client cannot be created; the cause.
    Client(String),
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidUrl => {
                f.write_str("the schema registry needs one URL like https://HOST:PORT or http://HOST:PORT/PATH")
            }
            Self::CredentialsInUrl => {
                f.write_str("the schema registry's URL must not contain credentials; put them in a credentials file")
            }
            Self::InvalidCredentials => {
                f.write_str("the credentials must be one line without quotes: `USER:PASSWORD` or `Bearer TOKEN`")
            }
            Self::CredentialsFile { file, error } => {
                write!(f, "cannot use the schema registry's credentials file {}: {error}", file.display())
            }
            Self::CaFile { file, error } => {
                write!(f, "cannot use the schema registry's CA file {}: {error}", file.display())
            }
            Self::Client(cause) => write!(f, "cannot create a client for the schema registry: {cause}"),
        }
    }
}

impl std::error::Error for ConfigError {}

/// An `http` or `https` URL without credentials.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegistryUrl(pub(crate) Url);

impl FromStr for RegistryUrl {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Self, ConfigError> {
        let url: Url = text.trim().parse().map_err(|_| ConfigError::InvalidUrl)?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err(ConfigError::CredentialsInUrl);
        }
        // Kafka's clients accept a list, whose further URLs would become part of the path here.
        let is_plain = url.query().is_none() && url.fragment().is_none() && !text.contains(',');
        if is_plain && matches!(url.scheme(), "http" | "https") { Ok(Self(url)) } else { Err(ConfigError::InvalidUrl) }
    }
}

/// Where the credentials come from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CredentialSource {
    /// The configuration itself.
    Given(Credentials),
    /// A file, which is read again for each schema.
    File(PathBuf),
}

/// The `Authorization` header, parsed from `USER:PASSWORD` or `Bearer TOKEN`. It is marked as sensitive, which hides it
/// from `Debug`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Credentials(pub(crate) HeaderValue);

impl Credentials {
    pub(crate) fn read(file: &Path) -> Result<Self, ConfigError> {
        let text = File::open(file).and_then(|file| text::read(file, MAX_CREDENTIALS_BYTES));
        let credentials = text.and_then(|text| text.parse().map_err(io::Error::other));
        credentials.map_err(|error| ConfigError::CredentialsFile { file: file.into(), error })
    }
}

impl FromStr for Credentials {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Self, ConfigError> {
        let text = text.trim();
        if text.contains(char::is_control) || text.starts_with(['"', '\'']) {
            return Err(ConfigError::InvalidCredentials);
        }
        let header = match text.split_once(' ') {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => format!("Bearer {}", token.trim_start()),
            _ if text.contains(':') => format!("Basic {}", STANDARD.encode(text)),
            _ => return Err(ConfigError::InvalidCredentials),
        };
        let mut header = HeaderValue::from_str(&header).map_err(|_| ConfigError::InvalidCredentials)?;
        header.set_sensitive(true);
        Ok(Self(header))
    }
}
