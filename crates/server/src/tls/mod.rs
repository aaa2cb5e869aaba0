//! The broker's TLS certificates for clients and peers: loaded from files, validated before use, and reloaded when the
//! files change.
//!
//! All shards share them, and use the current one for each new connection. The admin thread polls the files.

mod chain;
mod names;
mod validity;

use std::fmt;
use std::fs::File;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use lockgate_wire::pem::{explain_certificates, explain_key, explain_skipped};
use lockgate_wire::proto::Severity;
use ring::digest::{SHA256, digest};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};

use self::chain::{Chain, unsupported_authority};
pub(crate) use self::names::client_names;
use self::validity::Validity;

/// The maximum file size; a certificate chain has a few KiB.
const MAX_FILE_BYTES: u64 = 1024 * 1024;
/// How often the files are polled. A change is applied once two polls agree, because a renewal writes the files one
/// after another.
pub(crate) const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

const FOREIGN: &str = "is not signed by a CA in peer.tls.ca_file; add its CA to that file on every node, or append \
                       its intermediate certificates to peer.tls.cert_file";

/// The PEM files of a certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsFiles {
    /// The broker's certificate chain.
    pub cert: TlsFile,
    /// Its private key.
    pub key: TlsFile,
    /// The CAs for the remote side. If set, it must present a certificate.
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
    /// The offending file.
    pub file: TlsFile,
    /// The problem.
    pub problem: String,
}

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TlsFile { setting, path } = &self.file;
        write!(f, "cannot enable TLS with {setting} = \"{}\": {}", path.display(), self.problem)
    }
}
impl std::error::Error for TlsError {}

/// The certificates of a node, if it has any.
#[derive(Clone, Default, Debug)]
pub(crate) struct Certificates {
    /// The certificate presented to clients.
    pub(crate) clients: Option<Arc<Certificate>>,
    /// The certificate presented to peers.
    pub(crate) nodes: Option<Arc<Certificate>>,
    /// The admin port's.
    pub(crate) admin: Option<Arc<Certificate>>,
}

impl Certificates {
    fn all(&self) -> impl Iterator<Item = &Arc<Certificate>> {
        [&self.clients, &self.nodes, &self.admin].into_iter().flatten()
    }

    /// What needs an operator's attention.
    pub(crate) fn problems(&self) -> Vec<(Severity, String)> {
        self.all().flat_map(|one| one.problems()).collect()
    }

    /// The problems, and what only some remote sides reject. For the log and `config check`.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.all().flat_map(|one| one.warnings()).collect()
    }

    /// The certificates that have been unusable since the start, at which a rollout has to stop. One that expires later
    /// does so on all brokers together, whose open connections a load balancer should keep.
    pub(crate) fn unreadiness(&self) -> impl Iterator<Item = String> {
        let unusable = self.all().filter(|one| !one.was_usable.load(Ordering::Relaxed));
        unusable.filter_map(|one| Some(one.describe(&one.current.load().rejection()?)))
    }
}

/// A certificate that can be reloaded from its files.
#[derive(Debug)]
pub(crate) struct Certificate {
    files: TlsFiles,
    peer_host: Option<String>,
    was_usable: AtomicBool,
    current: ArcSwap<Current>,
    seen: Mutex<Seen>,
}

/// The TLS configurations built from the files.
#[derive(Debug)]
struct Current {
    accepting: Arc<ServerConfig>,
    dialling: Arc<ClientConfig>,
    validity: Validity,
    /// A peer certificate is not signed by a CA that this node trusts. The other nodes usually trust the same ones.
    is_foreign: bool,
    /// Why some remote sides reject the certificate itself. Health omits that, since the broker's clients may accept it.
    flaws: Vec<String>,
    /// The same about its issuers and the CA file, as whole messages.
    issuer_warnings: Vec<String>,
    reissue_command: String,
}

impl Current {
    /// Why the remote side rejects it now.
    fn rejection(&self) -> Option<String> {
        self.validity
            .problem(unix_seconds())
            .filter(|(severity, _)| *severity == Severity::Critical)
            .map(|(_, why)| why)
    }
}

/// The files' contents at the last poll, as a digest because they include the private key.
#[derive(Debug)]
struct Seen {
    digest: Vec<u8>,
    is_applied: bool,
    /// Why they were rejected.
    failure: Option<TlsError>,
}

impl Certificate {
    #[cfg(test)]
    pub(crate) fn load(files: &TlsFiles) -> Result<Self, TlsError> {
        Self::load_for(files, None)
    }

    /// `peer_host` is the host at which other nodes dial this one, if the certificate is for them.
    pub(crate) fn load_for(files: &TlsFiles, peer_host: Option<&str>) -> Result<Self, TlsError> {
        let contents = Contents::read(files);
        let digest = digest_of(&contents);
        let current = contents?.parse(files, peer_host)?;
        let seen = Seen { digest, is_applied: true, failure: None };
        Ok(Self {
            files: files.clone(),
            peer_host: peer_host.map(String::from),
            was_usable: AtomicBool::new(current.rejection().is_none()),
            current: ArcSwap::from_pointee(current),
            seen: Mutex::new(seen),
        })
    }

    fn describe(&self, problem: &str) -> String {
        format!("the certificate in {} {problem}", self.files.cert.setting)
    }

    pub(crate) fn problems(&self) -> impl Iterator<Item = (Severity, String)> {
        let own = self.current.load().validity.problem(unix_seconds());
        let failure =
            self.seen().failure.clone().map(|error| {
                (Severity::Warning, format!("was not reloaded, and a restart would not recover: {error}"))
            });
        let foreign = self.current.load().is_foreign.then(|| (Severity::Notice, FOREIGN.to_owned()));
        own.into_iter().chain(foreign).chain(failure).map(|(severity, problem)| (severity, self.describe(&problem)))
    }

    fn warnings(&self) -> Vec<String> {
        let current = self.current.load_full();
        let mut warnings: Vec<String> = self.problems().map(|(_, message)| message).collect();
        warnings.extend(current.flaws.iter().map(|flaw| self.describe(flaw)));
        if current.rejection().is_some() || !current.flaws.is_empty() {
            warnings.push(self.describe(&format!("can be reissued with `{}`", current.reissue_command)));
        }
        warnings.extend_from_slice(&current.issuer_warnings);
        warnings
    }

    /// Shards read it, so it is never held during I/O or parsing.
    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The server configuration for a new connection.
    pub(crate) fn current(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.load().accepting)
    }

    /// The client configuration for dialling a peer. It trusts the same CAs as the server side; without any, no peer is
    /// trusted.
    pub(crate) fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.current.load().dialling)
    }

    /// The earliest expiry in the chain, as Unix time in seconds.
    pub(crate) fn expires_at(&self) -> u64 {
        self.current.load().validity.expires_at()
    }

    /// Reloads the files if they have changed. Invalid contents are logged once, and the previous certificate stays in
    /// use.
    pub(crate) fn reload_if_changed(&self) {
        let contents = Contents::read(&self.files);
        let digest = digest_of(&contents);
        let is_usable = self.current.load().rejection().is_none();
        self.was_usable.fetch_or(is_usable, Ordering::Relaxed);
        if self.seen().digest != digest {
            *self.seen() = Seen { digest, is_applied: false, failure: None };
            return;
        }
        if self.seen().is_applied {
            return;
        }
        // Rejected contents are checked again, because their validity may be about to start.
        let parsed = contents.and_then(|contents| contents.parse(&self.files, self.peer_host.as_deref()));
        let checked = parsed.and_then(|next| match next.rejection().filter(|_| is_usable) {
            Some(why) => Err(invalid(&self.files.cert, format!("the certificate {why}"))),
            None if next.is_foreign && !self.current.load().is_foreign => {
                Err(invalid(&self.files.cert, format!("the certificate {FOREIGN}")))
            }
            None => Ok(next),
        });
        match checked {
            Ok(next) => {
                self.current.store(Arc::new(next));
                *self.seen() = Seen { digest, is_applied: true, failure: None };
                tracing::info!(
                    "reloaded the certificate in {}; new connections use it",
                    self.files.cert.path.display()
                );
                self.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
            }
            Err(error) => {
                let is_new = self.seen().failure.replace(error.clone()).is_none();
                if is_new {
                    tracing::error!("{error}; the previous certificate stays in use");
                }
            }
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

    fn parse(&self, files: &TlsFiles, peer_host: Option<&str>) -> Result<Current, TlsError> {
        let chain = certificates(&files.cert, &self.cert)?;
        let validity = Validity::of(&chain, peer_host);
        let key = PrivateKeyDer::from_pem_slice(&self.key)
            .map_err(|_| invalid(&files.key, explain_key(&self.key, &files.key.path)))?;
        let diagnosis = Chain { files, der: &chain, peer_host };
        let flaws = diagnosis.flaws();
        let mut issuer_warnings = diagnosis.issuer_warnings();
        issuer_warnings.extend(skipped(&files.cert, &self.cert));
        let authorities = Arc::new(self.authorities(files, &mut issuer_warnings)?);
        let rejection = peer_host.and_then(|_| verify(&chain, &authorities).err());
        let is_foreign = rejection.as_ref().is_some_and(is_unknown_issuer);
        let is_explained = is_foreign || !flaws.is_empty() || validity.problem(unix_seconds()).is_some();
        if let Some(error) = rejection.filter(|_| !is_explained && issuer_warnings.is_empty()) {
            issuer_warnings.push(format!(
                "peer.tls.ca_file does not verify the chain in peer.tls.cert_file ({error}), so other nodes reject it; \
                 have it issued by a CA in that file"
            ));
        }
        let verifier = match &files.ca {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(file) => WebPkiClientVerifier::builder_with_provider(authorities.clone(), provider())
                .build()
                .map_err(|error| invalid(file, error))?,
        };
        let unusable = |error: rustls::Error| diagnosis.explain(&key, &error);
        let mut accepting = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .and_then(|builder| {
                builder.with_client_cert_verifier(verifier).with_single_cert(chain.clone(), key.clone_key())
            })
            .map_err(unusable)?;
        // A resumed session presents no certificate, and the client's may have expired since.
        if files.ca.is_some() {
            accepting.session_storage = Arc::new(NoServerSessionStorage {});
        }
        let mut dialling = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .and_then(|builder| {
                builder.with_root_certificates(authorities).with_client_auth_cert(chain.clone(), key.clone_key())
            })
            .map_err(unusable)?;
        // Verify the peer's certificate on every dial.
        dialling.resumption = Resumption::disabled();
        Ok(Current {
            accepting: Arc::new(accepting),
            dialling: Arc::new(dialling),
            validity,
            is_foreign,
            flaws,
            issuer_warnings,
            reissue_command: diagnosis.reissue_command(),
        })
    }

    /// Adds a warning for CAs that have no effect.
    fn authorities(&self, files: &TlsFiles, warnings: &mut Vec<String>) -> Result<RootCertStore, TlsError> {
        let mut authorities = RootCertStore::empty();
        if let Some((file, pem)) = files.ca.as_ref().zip(self.ca.as_deref()) {
            let found = certificates(file, pem)?;
            warnings.extend(skipped(file, pem).into_iter().chain(unsupported_authority(file, &found)));
            for (at, authority) in found.into_iter().enumerate() {
                authorities.add(authority).map_err(|error| {
                    invalid(file, format!("certificate number {} is unusable ({error}); remove or replace it", at + 1))
                })?;
            }
        }
        Ok(authorities)
    }
}

/// Verifies a chain as a node with these CAs would.
fn verify(chain: &[CertificateDer<'_>], authorities: &RootCertStore) -> Result<(), rustls::Error> {
    let algorithms = provider().signature_verification_algorithms.all;
    let own = ParsedCertificate::try_from(&chain[0])?;
    verify_server_cert_signed_by_trust_anchor(&own, authorities, &chain[1..], UnixTime::now(), algorithms)
}

fn is_unknown_issuer(error: &rustls::Error) -> bool {
    matches!(error, rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature))
}

fn unix_seconds() -> i64 {
    UnixTime::now().as_secs().cast_signed()
}

/// The *ring* provider, which builds in seconds with only a C compiler. It lacks post-quantum key exchange;
/// docs/internals/architecture.md names the alternative.
#[expect(deprecated, reason = "ring has no post-quantum key exchange")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Makes that provider the process's default, for libraries that accept no other. It may have one already.
pub(crate) fn install_default_provider() {
    drop(Arc::unwrap_or_clone(provider()).install_default());
}

fn certificates(file: &TlsFile, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    found.ok().filter(|found| !found.is_empty()).ok_or_else(|| invalid(file, explain_certificates(pem, &file.path)))
}

fn skipped(file: &TlsFile, pem: &[u8]) -> Option<String> {
    explain_skipped(pem, &file.path).map(|problem| format!("{}: {problem}", file.setting))
}

fn read(file: &TlsFile) -> Result<Vec<u8>, TlsError> {
    let pem = File::open(&file.path).and_then(|opened| lockgate_wire::text::read_pem(opened, MAX_FILE_BYTES));
    pem.map_err(|error| invalid(file, error))
}

fn digest_of(contents: &Result<Contents, TlsError>) -> Vec<u8> {
    let parts = match contents {
        Ok(Contents { cert, key, ca }) => [cert, key, ca.as_deref().unwrap_or_default()].concat(),
        Err(error) => error.to_string().into_bytes(),
    };
    digest(&SHA256, &parts).as_ref().to_vec()
}

fn invalid(file: &TlsFile, problem: impl fmt::Display) -> TlsError {
    TlsError { file: file.clone(), problem: problem.to_string() }
}
