//! The certificates by which clients and other nodes know this broker: read from files, checked before they are used, and taken
//! anew when the files change.
//!
//! Shared by all shards, which take what is current for each new connection. The admin thread looks at the files.

use std::fmt;
use std::fs::File;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use ring::digest::{SHA256, digest};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};

/// Largest file that is read; a chain of certificates has a few KiB.
const MAX_FILE_BYTES: u64 = 1024 * 1024;
/// How often the files are looked at. What has changed is taken when it was the same twice: whoever renews writes one file
/// after the other.
pub(crate) const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Where a certificate and what belongs to it are, all in PEM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsFiles {
    /// The broker's certificate, and those that lead from it to an authority.
    pub cert: TlsFile,
    /// Its private key.
    pub key: TlsFile,
    /// The authorities of the other side, which then must show a certificate.
    pub ca: Option<TlsFile>,
}

/// A file that a setting names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsFile {
    /// The setting.
    pub setting: &'static str,
    /// The file.
    pub path: PathBuf,
}

/// Why a certificate cannot be used.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsError {
    /// The file that is to be looked at.
    pub file: TlsFile,
    /// What is wrong with it.
    pub problem: String,
}

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TlsFile { setting, path } = &self.file;
        write!(f, "cannot enable TLS with {setting} = {}: {}", path.display(), self.problem)
    }
}
impl std::error::Error for TlsError {}

/// The certificates of a node, if it has any.
#[derive(Clone, Default, Debug)]
pub(crate) struct Certificates {
    /// What clients are shown.
    pub(crate) clients: Option<Arc<Certificate>>,
    /// What other nodes are shown.
    pub(crate) nodes: Option<Arc<Certificate>>,
    /// The admin port's.
    pub(crate) admin: Option<Arc<Certificate>>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Certificate {
    files: TlsFiles,
    current: ArcSwap<Current>,
    seen: Mutex<Seen>,
}

/// What the files have come to.
#[derive(Debug)]
struct Current {
    accepting: Arc<ServerConfig>,
    dialling: Arc<ClientConfig>,
    /// When the first certificate of the chain expires, in seconds since 1970.
    expires_at: u64,
}

/// What the files held when they were last looked at: a digest, as one of them is a secret.
#[derive(Debug)]
struct Seen {
    digest: Vec<u8>,
    /// It was used, or refused and told of.
    judged: bool,
}

impl Certificate {
    pub(crate) fn load(files: &TlsFiles) -> Result<Self, TlsError> {
        let contents = Contents::read(files);
        let seen = Seen { digest: digest_of(&contents), judged: true };
        let current = contents?.understood(files)?;
        Ok(Self { files: files.clone(), current: ArcSwap::from_pointee(current), seen: Mutex::new(seen) })
    }

    /// What a new connection is to be served with.
    pub(crate) fn current(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.load().accepting)
    }

    /// What a connection is opened with. The other side's certificate must be of the same authorities as one that comes here; where
    /// none are named, nobody is trusted.
    pub(crate) fn for_dialling(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.current.load().dialling)
    }

    /// When others will begin to refuse it, in seconds since 1970.
    pub(crate) fn expires_at(&self) -> u64 {
        self.current.load().expires_at
    }

    /// Looks whether the files have changed. What is no good is told once, and what is in use stays.
    pub(crate) fn look(&self) {
        let contents = Contents::read(&self.files);
        let digest = digest_of(&contents);
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.digest != digest {
            *seen = Seen { digest, judged: false };
            return;
        }
        if std::mem::replace(&mut seen.judged, true) {
            return;
        }
        match contents.and_then(|contents| contents.understood(&self.files)) {
            Ok(current) => {
                self.current.store(Arc::new(current));
                tracing::info!(
                    "reloaded the certificate in {}; new connections use it",
                    self.files.cert.path.display()
                );
            }
            Err(error) => tracing::error!("{error}; the previous certificate stays in use"),
        }
    }
}

/// The files' bytes.
struct Contents {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca: Option<Vec<u8>>,
}

impl Contents {
    fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        Ok(Self { cert: read(&files.cert)?, key: read(&files.key)?, ca: files.ca.as_ref().map(read).transpose()? })
    }

    fn understood(&self, files: &TlsFiles) -> Result<Current, TlsError> {
        let chain = certificates(&files.cert, &self.cert)?;
        let expires_at = chain.iter().filter_map(expiry).min().unwrap_or(u64::MAX);
        let key = PrivateKeyDer::from_pem_slice(&self.key)
            .map_err(|error| wrong(&files.key, format!("it contains no PEM private key ({error})")))?;
        let authorities = Arc::new(self.authorities(files)?);
        let verifier = match &files.ca {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(file) => WebPkiClientVerifier::builder_with_provider(authorities.clone(), provider())
                .build()
                .map_err(|error| wrong(file, error))?,
        };
        let unusable = |error: rustls::Error| match error {
            rustls::Error::InconsistentKeys(_) => {
                wrong(&files.key, format!("the key does not match the certificate in {}", files.cert.path.display()))
            }
            error => wrong(&files.cert, error),
        };
        let mut accepting = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .and_then(|builder| {
                builder.with_client_cert_verifier(verifier).with_single_cert(chain.clone(), key.clone_key())
            })
            .map_err(unusable)?;
        // Whoever goes on with a session shows no certificate, and his may have expired since.
        if files.ca.is_some() {
            accepting.session_storage = Arc::new(NoServerSessionStorage {});
        }
        let mut dialling = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_root_certificates(authorities).with_client_auth_cert(chain, key))
            .map_err(unusable)?;
        // Whoever is dialled again is looked at again.
        dialling.resumption = Resumption::disabled();
        Ok(Current { accepting: Arc::new(accepting), dialling: Arc::new(dialling), expires_at })
    }

    fn authorities(&self, files: &TlsFiles) -> Result<RootCertStore, TlsError> {
        let mut authorities = RootCertStore::empty();
        if let Some((file, pem)) = files.ca.as_ref().zip(self.ca.as_deref()) {
            for authority in certificates(file, pem)? {
                authorities.add(authority).map_err(|error| wrong(file, error))?;
            }
        }
        Ok(authorities)
    }
}

/// When a certificate expires, in seconds since 1970. It is asked to hold at the end of time, and says until when it does.
fn expiry(certificate: &CertificateDer<'_>) -> Option<u64> {
    let certificate = ParsedCertificate::try_from(certificate).ok()?;
    let end_of_time = UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX));
    let nobody = RootCertStore::empty();
    match verify_server_cert_signed_by_trust_anchor(&certificate, &nobody, &[], end_of_time, &[]) {
        Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Some(not_after.as_secs())
        }
        _ => None,
    }
}

/// *ring*, which builds in seconds with nothing but a C compiler. What it lacks is a key exchange against quantum computers:
/// docs/internals/architecture.md names the alternative.
#[expect(deprecated, reason = "for that lack")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn certificates(file: &TlsFile, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match found {
        Ok(found) if found.is_empty() => Err(wrong(file, "it contains no PEM certificate")),
        Ok(found) => Ok(found),
        Err(error) => Err(wrong(file, error)),
    }
}

fn read(file: &TlsFile) -> Result<Vec<u8>, TlsError> {
    let pem = File::open(&file.path).and_then(|opened| lockgate_wire::text::read_pem(opened, MAX_FILE_BYTES));
    pem.map_err(|error| wrong(file, error))
}

fn digest_of(contents: &Result<Contents, TlsError>) -> Vec<u8> {
    let parts = match contents {
        Ok(Contents { cert, key, ca }) => [cert, key, ca.as_deref().unwrap_or_default()].concat(),
        Err(error) => error.to_string().into_bytes(),
    };
    digest(&SHA256, &parts).as_ref().to_vec()
}

fn wrong(file: &TlsFile, problem: impl fmt::Display) -> TlsError {
    TlsError { file: file.clone(), problem: problem.to_string() }
}
