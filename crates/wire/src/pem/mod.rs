//! Explains why a file yields no usable certificate or private key, and gives the OpenSSL command that converts it.
//!
//! The TLS library decides what is usable, and these functions run once it has rejected a file. They never quote the
//! contents, which may be a key. Every command writes `FILE.new`, and leaves the original alone.

mod der;
mod key;

use std::path::Path;

use self::der::{BIT_STRING, Element, INTEGER, OBJECT_ID, OCTET_STRING, SEQUENCE};
pub use self::key::explain_unsupported_key;

const BEGIN: &str = "-----BEGIN ";
/// The header of a key in OpenSSL's traditional encryption.
const ENCRYPTED_HEADER: &str = "Proc-Type: 4,ENCRYPTED";
const DAMAGED: &str = "a PEM section is damaged or incomplete: it needs unindented BEGIN and END lines, each on a line \
                       of its own, with only Base64 between them; copy the file again";

/// What a PEM section or a DER file holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Certificate,
    TrustedCertificate,
    Request,
    Key,
    EncryptedKey,
    DsaKey,
    SshKey,
    PublicKey,
    Parameters,
    Pkcs7,
    Pkcs12,
}

impl Kind {
    /// `section` starts at its label.
    fn of_section(section: &str) -> Option<Self> {
        Some(match section.split("-----").next()? {
            "CERTIFICATE" => Self::Certificate,
            "TRUSTED CERTIFICATE" | "X509 CERTIFICATE" => Self::TrustedCertificate,
            "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => Self::Request,
            "DSA PRIVATE KEY" => Self::DsaKey,
            "OPENSSH PRIVATE KEY" => Self::SshKey,
            "ENCRYPTED PRIVATE KEY" => Self::EncryptedKey,
            "RSA PRIVATE KEY" | "EC PRIVATE KEY" if section.contains(ENCRYPTED_HEADER) => Self::EncryptedKey,
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => Self::Key,
            "PUBLIC KEY" | "RSA PUBLIC KEY" => Self::PublicKey,
            "EC PARAMETERS" | "DH PARAMETERS" | "DSA PARAMETERS" => Self::Parameters,
            "PKCS7" => Self::Pkcs7,
            _ => return None,
        })
    }

    fn of_der(bytes: &[u8]) -> Option<Self> {
        let fields = der::fields(bytes);
        Some(match (*fields.first()?, fields.get(1)?.tag) {
            (Element { tag: INTEGER, body: [3] }, SEQUENCE) => Self::Pkcs12,
            (Element { tag: INTEGER, body: [0 | 1] }, _) => Self::Key,
            (Element { tag: OBJECT_ID, .. }, _) => Self::Pkcs7,
            (Element { tag: SEQUENCE, .. }, OCTET_STRING) => Self::EncryptedKey,
            (Element { tag: SEQUENCE, .. }, BIT_STRING) => Self::PublicKey,
            (Element { tag: SEQUENCE, body: [INTEGER, 1, 0, ..] }, SEQUENCE) => Self::Request,
            (Element { tag: SEQUENCE, .. }, SEQUENCE) => Self::Certificate,
            _ => return None,
        })
    }
}

/// What a file holds.
struct Found {
    kinds: Vec<Kind>,
    is_der: bool,
}

impl Found {
    fn of(contents: &[u8]) -> Self {
        let text = String::from_utf8_lossy(contents);
        if text.contains(BEGIN) {
            return Self { kinds: text.split(BEGIN).skip(1).filter_map(Kind::of_section).collect(), is_der: false };
        }
        let kind = Kind::of_der(contents);
        Self { kinds: kind.into_iter().collect(), is_der: kind.is_some() }
    }

    /// The first of these kinds that the file has.
    fn first_of(&self, wanted: &[Kind]) -> Option<Kind> {
        wanted.iter().copied().find(|kind| self.kinds.contains(kind))
    }

    /// The option with which OpenSSL reads the file.
    fn input(&self, file: &Path) -> String {
        format!("{}-in {}", if self.is_der { "-inform DER " } else { "" }, shell_path(file))
    }
}

/// Whether a file is a binary key, certificate or container, which must not be decoded as text.
pub(crate) fn is_der(contents: &[u8]) -> bool {
    Found::of(contents).is_der
}

/// The cause and the remedy for a `file` from whose `contents` the TLS library reads no certificate.
pub fn explain_certificates(contents: &[u8], file: &Path) -> String {
    use Kind::{Certificate, EncryptedKey, Key, Pkcs7, Pkcs12, PublicKey, Request, TrustedCertificate};
    let found = Found::of(contents);
    let input = found.input(file);
    let new = new_file(file);
    let wanted = [Certificate, TrustedCertificate, Pkcs7, Pkcs12, Request, Key, EncryptedKey, PublicKey];
    let instead = match found.first_of(&wanted) {
        Some(Certificate) if found.is_der => {
            format!("one in DER; convert it with `openssl x509 {input} -out {new}`")
        }
        Some(Certificate) if String::from_utf8_lossy(contents).contains(ENCRYPTED_HEADER) => {
            return format!("it also contains an encrypted key; extract the certificates with `{}`", extraction(file));
        }
        Some(Certificate) => return DAMAGED.into(),
        Some(TrustedCertificate) => format!("a TRUSTED CERTIFICATE; convert it with `{}`", extraction(file)),
        Some(Pkcs7) => format!("a PKCS#7 bundle; convert it with `openssl pkcs7 {input} -print_certs -out {new}`"),
        Some(Pkcs12) => format!(
            "a PKCS#12 archive; extract the certificates with `openssl pkcs12 -in {} -nokeys -out {new}`",
            shell_path(file)
        ),
        Some(Request) => format!(
            "a certificate signing request; use the certificate that the CA issued for it, or sign it with `openssl \
             x509 -req {input} -CA CA_CERT -CAkey CA_KEY -days 365 -copy_extensions copy -out {new}`"
        ),
        Some(Key | EncryptedKey) => "a private key; check whether the certificate and key files are swapped".into(),
        Some(PublicKey) => "a public key; use the certificate that was issued for that key".into(),
        _ => return "it contains no PEM certificate".into(),
    };
    format!("it contains no PEM certificate, but {instead}")
}

/// The cause and the remedy for a `file` from whose `contents` the TLS library reads no private key.
pub fn explain_key(contents: &[u8], file: &Path) -> String {
    use Kind::{Certificate, DsaKey, EncryptedKey, Key, Parameters, Pkcs7, Pkcs12, PublicKey, Request, SshKey};
    let found = Found::of(contents);
    let input = found.input(file);
    let new = new_file(file);
    let wanted = [EncryptedKey, Key, DsaKey, SshKey, Pkcs12, Certificate, Pkcs7, Request, PublicKey, Parameters];
    let instead = match found.first_of(&wanted) {
        Some(EncryptedKey) => {
            return format!("its private key is encrypted; decrypt it with `openssl pkey {input} -out {new}`");
        }
        Some(Key) if found.is_der => format!("one in DER; convert it with `openssl pkey {input} -out {new}`"),
        Some(Key) => return DAMAGED.into(),
        Some(DsaKey) => return key::unsupported("a DSA key", file),
        Some(SshKey) => "an OpenSSH key; use the key for which the certificate was issued".into(),
        Some(Pkcs12) => format!(
            "a PKCS#12 archive; extract the key with `openssl pkcs12 -in {} -nocerts -nodes -out {new}`",
            shell_path(file)
        ),
        Some(Certificate | Pkcs7) => "a certificate; check whether the certificate and key files are swapped".into(),
        Some(Request) => "a certificate signing request; use the key with which it was created".into(),
        Some(PublicKey) => "a public key; use the private key from which it was derived".into(),
        Some(Parameters) => "only key parameters; use the key for which the certificate was issued".into(),
        _ => return "it contains no PEM private key".into(),
    };
    format!("it contains no PEM private key, but {instead}")
}

/// The cause and the remedy if the TLS library silently skips some of the certificates in `file`.
pub fn explain_skipped(contents: &[u8], file: &Path) -> Option<String> {
    if String::from_utf8_lossy(contents).contains("----------BEGIN CERTIFICATE") {
        return Some("a certificate is ignored, because it begins on the previous END line; add a line break".into());
    }
    let has_trusted = Found::of(contents).kinds.contains(&Kind::TrustedCertificate);
    has_trusted.then(|| format!("a TRUSTED CERTIFICATE is ignored; convert the file with `{}`", extraction(file)))
}

/// The command that rewrites all of a file's certificates; `openssl x509` would keep only the first.
fn extraction(file: &Path) -> String {
    format!(
        "openssl crl2pkcs7 -nocrl -certfile {} | openssl pkcs7 -print_certs -out {}",
        shell_path(file),
        new_file(file)
    )
}

/// The text as one word of a shell command.
pub fn shell_word(text: &str) -> String {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+=:,@".contains(c));
    if is_plain { text.into() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// The path as one word of a shell command.
pub fn shell_path(file: &Path) -> String {
    shell_word(&file.to_string_lossy())
}

/// The output file of a command that converts `file`, as one word.
pub fn new_file(file: &Path) -> String {
    shell_word(&format!("{}.new", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_quote_their_paths() {
        let explanation = explain_key(b"-----BEGIN ENCRYPTED PRIVATE KEY-----\n", Path::new("ann's key"));
        assert!(explanation.ends_with(r"-in 'ann'\''s key' -out 'ann'\''s key.new'`"), "{explanation}");
    }

    #[test]
    fn malformed_der_is_explained_without_a_panic() {
        // PKCS#8 around an RSA key with an 8-bit modulus.
        let key = b"\x30\x1d\x02\x01\x00\x30\x0d\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00\
                    \x04\x09\x30\x07\x02\x01\x00\x02\x02\x00\xc1";
        let file = Path::new("key");
        assert!(explain_unsupported_key(key, file).contains("an RSA key with 8 bits"));
        for at in 0..key.len() {
            assert!(explain_unsupported_key(&key[..at], file).contains("damaged"));
            for byte in 0..=u8::MAX {
                let mut changed = key.to_vec();
                changed[at] = byte;
                assert!(!explain_unsupported_key(&changed, file).is_empty());
                assert!(explain_certificates(&changed, file).starts_with("it contains no PEM certificate"));
            }
        }
    }
}
