//! Verifies the server's certificate against `sslrootcert`.
//!
//! rustls validates chains and signatures. Like libpq, this also accepts a self-signed certificate that is itself in
//! the file, and a common name in place of subject alternative names. The PostgreSQL manual's commands produce both.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme};
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

#[derive(Debug)]
pub(super) struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

/// A reason to reject a certificate that rustls' errors would not convey.
#[derive(Debug)]
pub(super) enum Rejection {
    /// rustls cannot validate such a certificate.
    Version1 { host: String },
    /// It has no alternative names, and its common name does not count or differs.
    Name { host: String, common_name: String },
    /// It is in the file, but outside its validity period.
    Period { from: String, until: String },
}

impl Verifier {
    /// `None` if no certificate is usable.
    pub(super) fn new(trusted: Vec<CertificateDer<'static>>, provider: &CryptoProvider) -> Option<Self> {
        let mut roots = RootCertStore::empty();
        let (usable, _) = roots.add_parsable_certificates(trusted.iter().cloned());
        (usable > 0).then_some(Self { trusted, roots, algorithms: provider.signature_verification_algorithms })
    }

    /// rustls applies name constraints only to alternative names, so a common name would escape them.
    fn has_name_constraints(&self, intermediates: &[CertificateDer<'_>]) -> bool {
        let is_unconstrained = |der: &CertificateDer<'_>| {
            parse_x509_certificate(der).is_ok_and(|(_, parsed)| matches!(parsed.name_constraints(), Ok(None)))
        };
        self.roots.roots.iter().any(|root| root.name_constraints.is_some())
            || !intermediates.iter().all(is_unconstrained)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let host = server_name.to_str().into_owned();
        let fields = parse_x509_certificate(end_entity).ok().map(|(_, fields)| fields);
        if fields.as_ref().is_some_and(|fields| fields.version() == X509Version::V1) {
            return Err(Rejection::Version1 { host }.into());
        }
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let is_pinned = self.trusted.iter().any(|trusted| trusted.as_ref() == end_entity.as_ref());
        match fields.as_ref().filter(|fields| is_pinned && fields.subject() == fields.issuer()) {
            Some(fields) => check_period(fields, now)?,
            None => {
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &self.roots,
                    intermediates,
                    now,
                    self.algorithms.all,
                )?;
            }
        }
        match fields.as_ref().filter(|fields| matches!(fields.subject_alternative_name(), Ok(None))) {
            Some(fields) => {
                let first = fields.subject().iter_common_name().next();
                let common_name = first.and_then(|name| name.as_str().ok()).unwrap_or_default().to_owned();
                if !is_named(&common_name, &host) || self.has_name_constraints(intermediates) {
                    return Err(Rejection::Name { host, common_name }.into());
                }
            }
            None => verify_server_name(&parsed, server_name)?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn check_period(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Rejection> {
    let (from, until) = (certificate.validity().not_before, certificate.validity().not_after);
    if (from.timestamp()..=until.timestamp()).contains(&now.as_secs().cast_signed()) {
        return Ok(());
    }
    Err(Rejection::Period { from: from.to_string(), until: until.to_string() })
}

/// A leading `*.` matches one label of a host name.
fn is_named(common_name: &str, host: &str) -> bool {
    match common_name.strip_prefix("*.").filter(|_| host.parse::<IpAddr>().is_err()) {
        Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        None => common_name.eq_ignore_ascii_case(host),
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        CertificateError::Other(OtherError(Arc::new(rejection))).into()
    }
}

impl std::error::Error for Rejection {}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reissue = |host: &str| {
            let kind = if host.parse::<IpAddr>().is_ok() { "IP" } else { "DNS" };
            format!("sign it again, adding `-extfile <(echo subjectAltName={kind}:{host})` to `openssl x509 -req`")
        };
        match self {
            Self::Version1 { host } => write!(
                f,
                "the server's certificate has X.509 version 1, which is not supported, and no subject alternative \
                 name; {}",
                reissue(host)
            ),
            Self::Name { host, common_name } => write!(
                f,
                "the server's certificate has no subject alternative name, and its common name {common_name:?} is not \
                 valid for {host}; correct the URL's host, or {}",
                reissue(host)
            ),
            Self::Period { from, until } => write!(
                f,
                "the server's certificate is valid only from {from} until {until}; renew it, or correct this machine's \
                 clock"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_common_name_matches_the_host_or_one_label_of_it() {
        for (common_name, host, expected) in [
            ("DB.example", "db.example", true),
            ("127.0.0.1", "127.0.0.1", true),
            ("*.example", "db.example", true),
            ("*.example", "a.db.example", false),
            ("*.example", "example", false),
            ("*.0.0.1", "127.0.0.1", false),
            ("db.example\0.other", "db.example", false),
            ("", "db.example", false),
        ] {
            assert_eq!(is_named(common_name, host), expected, "{common_name} {host}");
        }
    }
}
