//! Connecting to PostgreSQL, and describing its errors.

use std::error::Error as _;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use lockgate_engine::database::Failure;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::Client;
use tokio_postgres::config::{SslMode, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres_rustls::MakeRustlsConnect;

use super::schema;
use super::statements::Prepared;
use super::url::{Url, UrlSource};

/// For the TCP connection to one host.
const HOST_TIMEOUT: Duration = Duration::from_secs(2);
/// For each host's whole handshake, and again for the schema.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CA_BYTES: u64 = 4 << 20;

/// An open connection, which is closed when it is dropped.
pub(super) struct Connection {
    pub(super) client: Client,
    pub(super) address: String,
    pub(super) prepared: Prepared,
    driver: JoinHandle<()>,
}

/// Why a request failed.
pub(super) enum Error {
    Postgres(tokio_postgres::Error),
    Timeout(Duration),
    /// The settings or the database's set-up are wrong.
    Setup(String),
}

impl Connection {
    pub(super) async fn open(source: &UrlSource) -> Result<Self, Failure> {
        let mut url = source.parse().map_err(|message| Failure { message, is_misconfigured: true })?;
        let (address, tls) = (url.address(), tls(&url));
        let tls = tls.map_err(|why| Error::Setup(why).at(&address))?;
        let config = url.config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        if config.get_application_name().is_none() {
            config.application_name("lockgate");
        }
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(HOST_TIMEOUT);
        }
        let limit = CONNECT_TIMEOUT * config.get_hosts().len() as u32;
        let connected = within(limit, async { Ok(config.connect(tls).await?) }).await;
        let (client, driver) = connected.map_err(|error| error.at(&address))?;
        // Its error reaches the client's next request.
        Ok(Self { client, address, prepared: Prepared::new(), driver: tokio::spawn(async { drop(driver.await) }) })
    }

    /// Connects, sets the session up, and creates or migrates the tables.
    pub(super) async fn open_for_catalog(source: &UrlSource) -> Result<Self, Failure> {
        let connection = Self::open(source).await?;
        let prepared = within(CONNECT_TIMEOUT, schema::prepare(&connection.client)).await;
        prepared.map_err(|error| error.at(&connection.address))?;
        Ok(connection)
    }
}

impl Drop for Connection {
    /// The driver would wait forever for the response to a request that timed out.
    fn drop(&mut self) {
        self.driver.abort();
    }
}

pub(super) async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    timeout(limit, work).await.unwrap_or(Err(Error::Timeout(limit)))
}

fn tls(url: &Url) -> Result<MakeRustlsConnect, String> {
    let mut roots = RootCertStore::empty();
    match &url.ca_file {
        _ if url.config.get_ssl_mode() == SslMode::Disable => {}
        None => drop(roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs)),
        Some(path) => {
            let pem = File::open(path).and_then(|file| lockgate_wire::text::read_pem(file, MAX_CA_BYTES));
            let pem = pem.map_err(|error| format!("sslrootcert {} cannot be read: {error}", path.display()))?;
            if roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).flatten()).0 == 0 {
                return Err(format!("sslrootcert {} has no PEM certificate", path.display()));
            }
        }
    }
    #[expect(deprecated, reason = "ring has no post-quantum key exchange; see the server's provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    Ok(MakeRustlsConnect::new(builder.with_root_certificates(roots).with_no_client_auth()))
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::Postgres(error)
    }
}

impl Error {
    /// The failure of a request to the database at this address.
    pub(super) fn at(self, address: &str) -> Failure {
        let (why, is_misconfigured) = match self {
            Self::Timeout(limit) => (format!("no response within {} s", limit.as_secs()), false),
            Self::Setup(why) => (why, true),
            Self::Postgres(error) => {
                let why = match (error.as_db_error(), error.source()) {
                    // The error's detail may quote a row.
                    (Some(reported), _) => reported.message().to_owned(),
                    (None, Some(cause)) => format!("{error}: {cause}"),
                    (None, None) => error.to_string(),
                };
                remedy(&error, &why).map_or((why.clone(), false), |remedy| (format!("{why}; {remedy}"), true))
            }
        };
        Failure { message: format!("PostgreSQL at {address}: {why}"), is_misconfigured }
    }
}

/// The remedy for an error that does not pass by itself.
fn remedy(error: &tokio_postgres::Error, text: &str) -> Option<&'static str> {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>()?.get_ref());
    let is_untrusted =
        matches!(cause.and_then(|cause| cause.downcast_ref()), Some(rustls::Error::InvalidCertificate(_)));
    Some(match error.code().cloned() {
        Some(SqlState::INVALID_PASSWORD | SqlState::INVALID_AUTHORIZATION_SPECIFICATION) => {
            "check the user and password in the URL, and the server's pg_hba.conf"
        }
        Some(SqlState::INVALID_CATALOG_NAME) => "create the database, or correct its name in the URL",
        Some(SqlState::INSUFFICIENT_PRIVILEGE | SqlState::INVALID_SCHEMA_NAME) => {
            "the user must be able to create tables in the first schema of its search_path"
        }
        None if is_untrusted => "the server's certificate must name the URL's host; set sslrootcert to its CA's file",
        // The library has no codes for these.
        None if text.contains("server does not support TLS") => "enable TLS there, or add sslmode=disable to the URL",
        None if text.contains("password missing") => "add the password to the URL",
        _ => return None,
    })
}
