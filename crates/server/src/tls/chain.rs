//! Diagnoses a certificate chain: why rustls refuses to serve it, or why a remote side may reject one that it serves.

use std::net::IpAddr;

use lockgate_wire::pem::{self, new_file, shell_path, shell_word};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

use super::{TlsError, TlsFile, TlsFiles, invalid, provider};

const RSA: &str = "1.2.840.113549.1.1.1";
const EC: &str = "1.2.840.10045.2.1";
const ED25519: &str = "1.3.101.112";
/// P-256 and P-384.
const CURVES: [&str; 2] = ["1.2.840.10045.3.1.7", "1.3.132.0.34"];
/// The first byte of an uncompressed EC public key.
const UNCOMPRESSED: u8 = 4;
/// The signatures that *ring* verifies: RSA-PSS, RSA with SHA-256 to SHA-512, ECDSA with SHA-256 or SHA-384, Ed25519.
const SIGNATURES: [&str; 7] = [
    "1.2.840.113549.1.1.10",
    "1.2.840.113549.1.1.11",
    "1.2.840.113549.1.1.12",
    "1.2.840.113549.1.1.13",
    "1.2.840.10045.4.3.2",
    "1.2.840.10045.4.3.3",
    ED25519,
];
const REJECTED: &str = "so Lockgate's clients and nodes reject it";

/// A chain with its files. It starts with the broker's own certificate.
pub(super) struct Chain<'a> {
    pub(super) files: &'a TlsFiles,
    pub(super) der: &'a [CertificateDer<'static>],
    /// The host at which other nodes dial this one, if the chain is for them.
    pub(super) peer_host: Option<&'a str>,
}

impl Chain<'_> {
    /// The cause of an `error` from pairing the chain with its key. rustls reports only the first symptom.
    pub(super) fn explain(&self, key: &PrivateKeyDer<'static>, error: &rustls::Error) -> TlsError {
        let TlsFiles { cert: cert_file, key: key_file, .. } = self.files;
        let Ok(signer) = provider().key_provider.load_private_key(key.clone_key()) else {
            return invalid(key_file, pem::explain_unsupported_key(key.secret_der(), &key_file.path));
        };
        let Some(own) = self.own() else {
            return invalid(cert_file, "its first certificate is damaged; copy the file again");
        };
        let public: Vec<u8> = signer.public_key().map(|public| public.to_vec()).unwrap_or_default();
        let has_key = |one: X509Certificate<'_>| one.public_key().raw == public.as_slice();
        let reissue = self.reissue_command();
        let problem = match self.der.iter().position(|der| parsed(der).is_some_and(has_key)) {
            None => {
                let form = ", whose public key has an unsupported type or form, such as explicit curve parameters";
                let problem = format!(
                    "the key does not match the certificate in {}{}; use the files that belong together, or issue a \
                     certificate for this key with `{reissue}`",
                    cert_file.path.display(),
                    if has_supported_key(&own) { "" } else { form }
                );
                return invalid(key_file, problem);
            }
            Some(0) if own.version() == X509Version::V1 => format!(
                "the certificate has X.509 version 1, which `openssl x509 -req` writes without extensions, but version \
                 3 is required; reissue it with `{reissue}`"
            ),
            Some(0) => format!("the certificate is not supported ({error}); reissue it with `{reissue}`"),
            Some(at) => format!(
                "the chain is in the wrong order: the key's certificate is number {}, but must be the first; reorder it \
                 with `openssl pkcs12 -export -in {} -inkey {} -passout pass: | openssl pkcs12 -nokeys -passin pass: \
                 -out {}`",
                at + 1,
                shell_path(&cert_file.path),
                shell_path(&key_file.path),
                new_file(&cert_file.path)
            ),
        };
        invalid(cert_file, problem)
    }

    /// Why some remote sides reject the broker's own certificate. Others, such as OpenSSL, may accept it.
    pub(super) fn flaws(&self) -> Vec<String> {
        let Some(own) = self.own() else { return Vec::new() };
        let mut flaws = Vec::new();
        if own.is_ca() {
            flaws.push(format!("is a CA certificate (CA:TRUE), {REJECTED}"));
        }
        // A peer certificate is checked against its host.
        if self.peer_host.is_none() && alternative_names(&own).is_empty() {
            flaws.push(format!("has no host among its subject alternative names, {REJECTED}"));
        }
        flaws.extend(unsupported_signature(&own).map(|algorithm| format!("is signed with {algorithm}, {REJECTED}")));
        flaws
    }

    /// The same for the certificates of its issuers. Nobody verifies a root's signature.
    pub(super) fn issuer_warnings(&self) -> Vec<String> {
        let issuers = self.der.get(1..).unwrap_or_default();
        let signatures = issuers.iter().filter_map(parsed).filter(|one| !is_self_signed(one)).filter_map(|one| {
            let algorithm = unsupported_signature(&one)?;
            Some(format!(
                "{}: the issuer {:?} is signed with {algorithm}, {REJECTED}; have it signed again with `-sha256`",
                self.files.cert.setting,
                one.subject().to_string()
            ))
        });
        signatures.chain(unsupported_authority(&self.files.cert, issuers)).collect()
    }

    /// The command that issues a usable certificate for the same key and hosts.
    pub(super) fn reissue_command(&self) -> String {
        let own = self.own();
        let mut names = own.as_ref().map(alternative_names).unwrap_or_default();
        if let Some(name) = self.peer_host.map(name_of_host).filter(|name| !names.contains(name)) {
            names.push(name);
        }
        if names.is_empty() {
            let host = own.as_ref().and_then(common_name).filter(|name| ServerName::try_from(name.as_str()).is_ok());
            names.push(name_of_host(host.as_deref().unwrap_or("HOST")));
        }
        let has_issuer = self.peer_host.is_some() || !own.as_ref().is_some_and(is_self_signed);
        format!(
            "openssl req -x509 -key {}{} -days 365 -subj /CN=broker -addext {} -addext \
             basicConstraints=critical,CA:FALSE -out {}",
            shell_path(&self.files.key.path),
            if has_issuer { " -CA CA_CERT -CAkey CA_KEY" } else { "" },
            shell_word(&format!("subjectAltName={}", names.join(","))),
            new_file(&self.files.cert.path)
        )
    }

    fn own(&self) -> Option<X509Certificate<'_>> {
        parsed(self.der.first()?)
    }
}

/// A warning about the first of these CAs whose signatures cannot be verified.
pub(super) fn unsupported_authority(file: &TlsFile, authorities: &[CertificateDer<'_>]) -> Option<String> {
    let authority = authorities.iter().filter_map(parsed).find(|one| !has_supported_key(one))?;
    Some(format!(
        "{}: Lockgate rejects certificates from the CA {:?}, because its key is not RSA with 2048 to 8192 bits, ECDSA \
         on the named curve P-256 or P-384, or Ed25519; create a CA with `openssl req -x509 -newkey ec -pkeyopt \
         ec_paramgen_curve:P-256 -nodes -days 3650 -subj /CN=lockgate-ca -keyout CA_KEY -out CA_CERT`",
        file.setting,
        authority.subject().to_string()
    ))
}

fn parsed<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

fn is_self_signed(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
}

/// Whether *ring* verifies signatures with the certificate's key.
fn has_supported_key(certificate: &X509Certificate<'_>) -> bool {
    let key = certificate.public_key();
    match key.algorithm.algorithm.to_id_string().as_str() {
        RSA => key.parsed().is_ok_and(|rsa| (2048..=8192).contains(&rsa.key_size())),
        EC => {
            let curve = key.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
            let is_named = curve.is_some_and(|curve| CURVES.contains(&curve.to_id_string().as_str()));
            is_named && key.subject_public_key.data.first() == Some(&UNCOMPRESSED)
        }
        other => other == ED25519,
    }
}

/// The name of the certificate's signature algorithm, if *ring* does not verify it.
fn unsupported_signature(certificate: &X509Certificate<'_>) -> Option<String> {
    let id = certificate.signature_algorithm.algorithm.to_id_string();
    let name = match id.as_str() {
        known if SIGNATURES.contains(&known) => return None,
        "1.2.840.113549.1.1.4" => "MD5",
        "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" => "SHA-1",
        "1.2.840.113549.1.1.14" | "1.2.840.10045.4.3.1" => "SHA-224",
        "1.2.840.10045.4.3.4" => "ECDSA and SHA-512",
        "1.3.101.113" => "Ed448",
        other => return Some(format!("the algorithm {other}")),
    };
    Some(name.to_owned())
}

fn common_name(certificate: &X509Certificate<'_>) -> Option<String> {
    let name = certificate.subject().iter_common_name().next()?;
    name.as_str().ok().map(String::from)
}

/// The certificate's hosts, in the syntax of OpenSSL's `subjectAltName`.
fn alternative_names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let Ok(Some(extension)) = certificate.subject_alternative_name() else { return Vec::new() };
    let names = extension.value.general_names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(format!("DNS:{}", name.escape_debug())),
        GeneralName::IPAddress(bytes) => ip_address(bytes).map(|address| format!("IP:{address}")),
        _ => None,
    });
    names.collect()
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let version_4 = <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from);
    version_4.or_else(|| <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from))
}

fn name_of_host(host: &str) -> String {
    format!("{}:{host}", if host.parse::<IpAddr>().is_ok() { "IP" } else { "DNS" })
}
