//! The names in a client's certificate, in the form of certificate rules.

use std::fmt::Write;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// Further names of a certificate are ignored.
const MAX_NAMES: usize = 100;
/// The attribute types that RFC 2253 names, by their object identifiers.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// The subject alternative names, the common names and then the subject of a verified chain's first certificate.
pub(crate) fn client_names(chain: &[CertificateDer<'_>]) -> Option<Arc<[String]>> {
    let (_, certificate) = parse_x509_certificate(chain.first()?).ok()?;
    let extension = certificate.subject_alternative_name().ok()?;
    let alternatives = extension.iter().flat_map(|extension| &extension.value.general_names);
    let alternatives = alternatives.filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(format!("dns:{name}")),
        GeneralName::URI(name) => Some(format!("uri:{name}")),
        GeneralName::RFC822Name(name) => Some(format!("email:{name}")),
        _ => None,
    });
    let common =
        certificate.subject().iter_common_name().filter_map(|name| Some(format!("cn:{}", name.as_str().ok()?)));
    let subject = distinguished_name(certificate.subject()).map(|name| format!("subject:{name}"));
    Some(alternatives.chain(common).take(MAX_NAMES).chain(subject).collect())
}

/// The form of RFC 2253, by which Kafka names a certificate's principal.
fn distinguished_name(name: &X509Name<'_>) -> Option<String> {
    let mut parts = Vec::new();
    for part in name.iter() {
        parts.push(part.iter().map(attribute).collect::<Option<Vec<String>>>()?.join("+"));
    }
    parts.reverse();
    Some(parts.join(","))
}

/// `None` if it is too long for a user's name, or in an obsolete encoding.
fn attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let (id, value) = (attribute.attr_type().to_id_string(), attribute.as_str().ok()?);
    let Some((_, keyword)) = KEYWORDS.into_iter().find(|(known, _)| *known == id.as_str()) else {
        // Other types are written as their DER encoding, whose length has one byte up to 127.
        let length = i8::try_from(value.len()).ok()?;
        let mut text = format!("{id}=#{:02x}{length:02x}", attribute.attr_value().tag().0);
        value.bytes().for_each(|byte| _ = write!(text, "{byte:02x}"));
        return Some(text);
    };
    let unpadded = value.len() - value.trim_start_matches(' ').len()..value.trim_end_matches(' ').len();
    let mut text = format!("{keyword}=");
    for (at, character) in value.char_indices() {
        if ",=+<>#;\"\\".contains(character) || !unpadded.contains(&at) {
            text.push('\\');
        }
        text.push(character);
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, SanType};

    use super::*;

    #[test]
    fn alternative_names_precede_the_common_name() {
        let mut params = CertificateParams::new(vec!["shop.example".to_owned(), "127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, "The Shop");
        params.subject_alt_names.push(SanType::URI("spiffe://example/shop".try_into().unwrap()));
        params.subject_alt_names.push(SanType::Rfc822Name("shop@example.com".try_into().unwrap()));
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        assert_eq!(
            *client_names(&[certificate.der().clone()]).unwrap(),
            [
                "dns:shop.example",
                "uri:spiffe://example/shop",
                "email:shop@example.com",
                "cn:The Shop",
                "subject:CN=The Shop"
            ]
        );
    }

    #[test]
    fn a_subject_is_reversed_and_escaped() {
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, "a,O=b");
        params.distinguished_name.push(DnType::OrganizationName, "acme ");
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let names = client_names(&[certificate.der().clone()]).unwrap();
        assert_eq!(names.last().unwrap(), r"subject:O=acme\ ,CN=a\,O\=b");
    }

    #[test]
    fn a_malformed_or_missing_certificate_has_no_names() {
        assert_eq!(client_names(&[CertificateDer::from(vec![0x30, 0x03, 1])]), None);
        assert_eq!(client_names(&[]), None);
    }
}
