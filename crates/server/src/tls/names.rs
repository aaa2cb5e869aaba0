//! The names in a client's certificate, in the form of certificate rules.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

/// Further names of a certificate are ignored.
const MAX_NAMES: usize = 100;

/// The subject alternative names and then the common names of a verified chain's first certificate.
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
    Some(alternatives.chain(common).take(MAX_NAMES).collect())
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
            ["dns:shop.example", "uri:spiffe://example/shop", "email:shop@example.com", "cn:The Shop"]
        );
    }

    #[test]
    fn a_malformed_or_missing_certificate_has_no_names() {
        assert_eq!(client_names(&[CertificateDer::from(vec![0x30, 0x03, 1])]), None);
        assert_eq!(client_names(&[]), None);
    }
}
