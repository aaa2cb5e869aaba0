//! TLS to a broker: whom to trust, what to show, and in words what went wrong.

use std::fmt;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use lockgate_wire::pem::{explain_certificates, explain_key, explain_unsupported_key};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{AlertDescription, CertificateError, ClientConfig, Error, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::outages::tls_mismatch;
use crate::config::TlsConfig;
use crate::error::ClientError;

/// Where systems keep the authorities that they trust: Debian and its like, Red Hat and its like, SUSE, Alpine.
const SYSTEM_CA_FILES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Maximum size of a PEM file; system trust stores are below 1 MiB.
const MAX_PEM_BYTES: u64 = 16 * 1024 * 1024;

/// What all connections of a client have in common.
pub(super) struct Tls {
    pub(super) sessions: Arc<ClientConfig>,
    /// They go by QUIC.
    #[cfg(feature = "quic")]
    pub(super) over_quic: bool,
    /// The name that certificates must have, if it is not the host that is dialled.
    server_name: Option<ServerName<'static>>,
}

impl Tls {
    pub(super) fn new(config: &TlsConfig) -> Result<Self, ClientError> {
        if config.quic && !cfg!(feature = "quic") {
            return Err(invalid(
                "this program was built without QUIC support; enable the quic feature of lockgate-client",
            ));
        }
        let system = SYSTEM_CA_FILES.iter().map(Path::new).find(|file| file.exists());
        let ca_file = config.ca_file.as_deref().or(system);
        let ca_file = ca_file.ok_or_else(|| invalid("no system CA certificates were found; set ca_file"))?;
        let mut authorities = RootCertStore::empty();
        // A system's list may have some that are too old to be understood.
        let (added, _) = authorities.add_parsable_certificates(certificates(ca_file)?);
        if added == 0 {
            return Err(wrong(ca_file, "it contains no PEM certificate"));
        }
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(invalid)?
            .with_root_certificates(authorities);
        let config_of_session = match (&config.cert_file, &config.key_file) {
            (None, None) => builder.with_no_client_auth(),
            (Some(cert), Some(key)) => {
                let pem = read_pem(key)?;
                let secret = PrivateKeyDer::from_pem_slice(&pem).map_err(|_| wrong(key, explain_key(&pem, key)))?;
                let paired = builder.with_client_auth_cert(certificates(cert)?, secret.clone_key());
                paired.map_err(|error| unusable_identity(&error, cert, key, &secret))?
            }
            _ => return Err(invalid("a client certificate requires both cert_file and key_file")),
        };
        let server_name = config.server_name.clone().map(ServerName::try_from).transpose().map_err(invalid)?;
        Ok(Self {
            sessions: Arc::new(config_of_session),
            #[cfg(feature = "quic")]
            over_quic: config.quic,
            server_name,
        })
    }

    pub(super) async fn connect(&self, host: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        TlsConnector::from(Arc::clone(&self.sessions)).connect(self.name_of(host)?, stream).await
    }

    /// What the certificate of a broker at this host must be for.
    pub(super) fn name_of(&self, host: &str) -> io::Result<ServerName<'static>> {
        match &self.server_name {
            Some(name) => Ok(name.clone()),
            None => ServerName::try_from(host.to_owned()).map_err(io::Error::other),
        }
    }
}

impl TlsConfig {
    /// The same configuration for an HTTP client of the command line.
    #[doc(hidden)]
    pub fn to_rustls(&self) -> Result<ClientConfig, ClientError> {
        Tls::new(self).map(|tls| Arc::unwrap_or_clone(tls.sessions))
    }
}

/// Starts TLS with a server that is not a broker, for the command line.
pub async fn connect_tls(
    config: &TlsConfig,
    host: &str,
    stream: TcpStream,
) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + use<>> {
    let tls = Tls::new(config).map_err(|error| io::Error::other(error.to_string()))?;
    tls.connect(host, stream).await
}

/// An error of a connection, in words that say what to do if it is about TLS.
pub(super) fn explained(error: &io::Error) -> String {
    #[cfg(feature = "quic")]
    if let Some(reason) = super::quic::explained(error) {
        return reason;
    }
    match error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) {
        Some(cause) => in_words(cause),
        None => error.to_string(),
    }
}

/// What went wrong with TLS, and what to do.
pub(super) fn in_words(error: &Error) -> String {
    let explanation: String = match error {
        Error::InvalidMessage(_) => "it does not use TLS; connect without TLS, or to a TLS port".into(),
        // The second: an authority of the same name, with another key.
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "its certificate is not signed by a trusted CA; specify the CA (ca_file, --tls-ca)".into()
        }
        Error::InvalidCertificate(why @ CertificateError::NotValidForNameContext { .. }) => {
            format!("{why}; connect to that name, or set the expected name (server_name, --tls-server-name)")
        }
        Error::InvalidCertificate(CertificateError::ExpiredContext { time, not_after }) => {
            let hours = time.as_secs().saturating_sub(not_after.as_secs()) / 3600;
            format!("its certificate expired {hours} hours ago; the broker needs a new one")
        }
        // rustls has no variant for this error of its verifier.
        Error::InvalidCertificate(CertificateError::Other(cause))
            if format!("{cause:?}").contains("CaUsedAsEndEntity") =>
        {
            "its certificate is a CA certificate, which cannot identify a server; issue the broker one with CA:FALSE \
             (openssl req -x509 -addext basicConstraints=critical,CA:FALSE)"
                .into()
        }
        Error::InvalidCertificate(why) => format!("its certificate was rejected: {why}"),
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "it requires a client certificate (cert_file and key_file, --tls-cert and --tls-key)".into()
        }
        Error::AlertReceived(alert) => {
            format!("it closed the TLS connection with alert {alert:?}; see its log for details")
        }
        Error::NoCertificatesPresented => format!("TLS: {error}"),
        other => return format!("TLS: {other}"),
    };
    tls_mismatch(&explanation)
}

/// *ring*, as in the broker.
#[expect(deprecated, reason = "it lacks post-quantum key exchange; see docs/internals/architecture.md")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, ClientError> {
    let pem = read_pem(file)?;
    let found = CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>();
    found.ok().filter(|found| !found.is_empty()).ok_or_else(|| wrong(file, explain_certificates(&pem, file)))
}

/// Why rustls has refused a client certificate with its key.
fn unusable_identity(error: &Error, cert: &Path, key: &Path, secret: &PrivateKeyDer<'_>) -> ClientError {
    match error {
        Error::General(_) => wrong(key, explain_unsupported_key(secret.secret_der(), key)),
        Error::InconsistentKeys(_) => wrong(cert, "its first certificate does not match the private key"),
        // rustls has no variant for this error of its parser.
        _ if format!("{error:?}").contains("UnsupportedCertVersion") => wrong(
            cert,
            "the certificate has X.509 version 1, but version 3 is required; sign it again, adding `-extfile <(echo \
             basicConstraints=CA:FALSE)` to `openssl x509 -req`",
        ),
        _ => wrong(cert, error),
    }
}

fn read_pem(file: &Path) -> Result<Vec<u8>, ClientError> {
    let pem = File::open(file).and_then(|opened| lockgate_wire::text::read_pem(opened, MAX_PEM_BYTES));
    pem.map_err(|error| wrong(file, error))
}

fn wrong(file: &Path, problem: impl fmt::Display) -> ClientError {
    invalid(format!("{}: {problem}", file.to_string_lossy().escape_debug()))
}

fn invalid(problem: impl fmt::Display) -> ClientError {
    ClientError::InvalidArgument(format!("TLS cannot be used: {problem}"))
}
