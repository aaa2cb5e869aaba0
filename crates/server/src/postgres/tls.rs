//! TLS to the database: the trusted certificates, the client's certificate, and explanations of failed handshakes.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use lockgate_wire::pem::{explain_certificates, explain_key, explain_unsupported_key};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{AlertDescription, CertificateError, ClientConfig, RootCertStore};
use tokio_postgres::config::SslMode;
use tokio_postgres_rustls::MakeRustlsConnect;
use x509_parser::parse_x509_certificate;

use super::verifier::{Rejection, Verifier};
use crate::config::postgres_url::{ClientFiles, Url};

const MAX_PEM_BYTES: u64 = 4 << 20;

/// Reads the URL's files. That happens for every connection, so renewed certificates need no restart.
pub(super) fn client(url: &Url) -> Result<MakeRustlsConnect, String> {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange; see the server's provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let is_enabled = url.config.get_ssl_mode() != SslMode::Disable;
    let builder = ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    let builder = match &url.ca_file {
        _ if !is_enabled => builder.with_root_certificates(RootCertStore::empty()),
        None => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            builder.with_root_certificates(roots)
        }
        Some(path) => {
            let verifier = Verifier::new(certificates("sslrootcert", path)?, &provider);
            let verifier =
                verifier.ok_or_else(|| format!("sslrootcert {} has no valid certificate", path.display()))?;
            builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
        }
    };
    Ok(MakeRustlsConnect::new(match url.client_files.as_ref().filter(|_| is_enabled) {
        Some(files) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity(files, &provider)?))),
        None => builder.with_no_client_auth(),
    }))
}

/// rustls' own comparison of the key with the certificate rejects X.509 version 1, which PostgreSQL accepts.
fn identity(files: &ClientFiles, provider: &CryptoProvider) -> Result<CertifiedKey, String> {
    let (cert_file, key_file) = (files.cert.display(), files.key.display());
    let chain = certificates("sslcert", &files.cert)?;
    let pem = read("sslkey", &files.key)?;
    let der = PrivateKeyDer::from_pem_slice(&pem)
        .map_err(|_| format!("sslkey {key_file}: {}", explain_key(&pem, &files.key)))?;
    let key = provider.key_provider.load_private_key(der.clone_key());
    let key =
        key.map_err(|_| format!("sslkey {key_file}: {}", explain_unsupported_key(der.secret_der(), &files.key)))?;
    let own = chain.first().and_then(|own| parse_x509_certificate(own).ok());
    let (_, own) = own.ok_or_else(|| format!("sslcert {cert_file} has no valid certificate"))?;
    if key.public_key().is_some_and(|public| public.as_ref() != own.public_key().raw) {
        return Err(format!("sslkey {key_file} does not match the first certificate in sslcert {cert_file}"));
    }
    Ok(CertifiedKey::new(chain, key))
}

fn certificates(parameter: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = read(parameter, path)?;
    let found: Vec<_> = CertificateDer::pem_slice_iter(&pem).flatten().collect();
    if found.is_empty() {
        return Err(format!("{parameter} {}: {}", path.display(), explain_certificates(&pem, path)));
    }
    Ok(found)
}

fn read(parameter: &str, path: &Path) -> Result<Vec<u8>, String> {
    let pem = File::open(path).and_then(|file| lockgate_wire::text::read_pem(file, MAX_PEM_BYTES));
    pem.map_err(|error| format!("{parameter} {} cannot be read: {error}", path.display()))
}

/// The cause and the remedy, if either side has rejected the other's certificate.
pub(super) fn explain(error: &rustls::Error) -> Option<String> {
    use AlertDescription::{BadCertificate, CertificateExpired, CertificateRequired, CertificateRevoked, UnknownCA};
    use CertificateError::{ExpiredContext, NotValidYetContext, Other};
    let remedy = match error {
        rustls::Error::InvalidCertificate(Other(other)) if other.0.is::<Rejection>() => {
            return Some(other.0.to_string());
        }
        rustls::Error::InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. }) => {
            "renew the server's certificate, or correct this machine's clock"
        }
        rustls::Error::InvalidCertificate(_) => {
            "the server's certificate must name the URL's host; set sslrootcert to its CA's file"
        }
        rustls::Error::AlertReceived(
            BadCertificate | CertificateExpired | CertificateRequired | CertificateRevoked | UnknownCA,
        ) => "set sslcert and sslkey in the URL to a valid client certificate from a CA in the server's ssl_ca_file",
        _ => return None,
    };
    Some(format!("the TLS handshake failed: {error}; {remedy}"))
}
