//! Whether the remote side can accept a certificate of this broker, now and in the near future.

use jiff::Timestamp;
use lockgate_wire::proto::Severity;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_parser::parse_x509_certificate;

/// How long before its expiry a certificate causes a warning…
const WARNING_SECONDS: i64 = 14 * 86_400;
/// …but at most this part of its lifetime, because short-lived ones are routinely renewed with a third remaining.
const WARNING_PART: i64 = 4;

/// A certificate's validity period, as Unix times in seconds.
#[derive(Clone, Copy, Debug)]
struct Period {
    start: i64,
    end: i64,
}

/// What a chain allows.
#[derive(Debug)]
pub(super) struct Validity {
    /// In the order of the chain, which starts with the broker's own certificate.
    periods: Vec<Period>,
    /// Why it is never accepted.
    defect: Option<String>,
}

impl Validity {
    /// `peer_host` is the host at which other nodes dial this one, if the chain is for them.
    pub(super) fn of(chain: &[CertificateDer<'_>], peer_host: Option<&str>) -> Self {
        let periods = chain.iter().map_while(|one| parse_x509_certificate(one).ok()).map(|(_, one)| Period {
            start: one.validity().not_before.timestamp(),
            end: one.validity().not_after.timestamp(),
        });
        Self { periods: periods.collect(), defect: chain.first().and_then(|own| defect(own, peer_host)) }
    }

    /// The earliest expiry in the chain.
    pub(super) fn expires_at(&self) -> u64 {
        self.periods.iter().map(|period| period.end.max(0).cast_unsigned()).min().unwrap_or(u64::MAX)
    }

    /// A critical problem fails every handshake. An issuer's expiry may not, since the remote side may know another path.
    pub(super) fn problem(&self, now: i64) -> Option<(Severity, String)> {
        let own = self.periods.first()?;
        let rejection = if now > own.end {
            Some(format!("expired at {}; renew it", date(own.end)))
        } else if now < own.start {
            Some(format!("is not valid until {}; check this machine's clock", date(own.start)))
        } else {
            self.defect.clone()
        };
        rejection.map(|why| (Severity::Critical, why)).or_else(|| {
            let is_ending = |one: &Period| one.end - now < WARNING_SECONDS.min((one.end - one.start) / WARNING_PART);
            let at = self.periods.iter().position(is_ending)?;
            let subject = if at == 0 { "expires" } else { "has an issuer whose validity ends" };
            Some((Severity::Warning, format!("{subject} at {}; renew it", date(self.periods[at].end))))
        })
    }
}

fn defect(own: &CertificateDer<'_>, peer_host: Option<&str>) -> Option<String> {
    let (_, parsed) = parse_x509_certificate(own).ok()?;
    if let Ok(Some(usage)) = parsed.extended_key_usage() {
        if !usage.value.server_auth && !usage.value.any {
            return Some("lacks the extended key usage serverAuth; issue one that has it".into());
        }
        if peer_host.is_some() && !usage.value.client_auth {
            return Some("lacks the extended key usage clientAuth, which nodes need to dial each other; issue one from a private CA".into());
        }
    }
    let host = peer_host?;
    let verified = verify_server_name(&ParsedCertificate::try_from(own).ok()?, &ServerName::try_from(host).ok()?);
    verified
        .is_err()
        .then(|| format!("is not valid for {host}, the host of this node's peer address; issue one with that name"))
}

fn date(seconds: i64) -> String {
    Timestamp::from_second(seconds).map_or_else(|_| seconds.to_string(), |time| time.to_string())
}

#[cfg(test)]
mod tests {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn warns_in_proportion_to_the_lifetime() {
        let severity = |ends: &[i64], day: i64| {
            let periods = ends.iter().map(|end| Period { start: 0, end: end * 86_400 }).collect();
            Validity { periods, defect: None }.problem(day * 86_400).map(|(severity, _)| severity)
        };
        let (warning, critical) = (Some(Severity::Warning), Some(Severity::Critical));
        assert_eq!([-1, 76, 77, 91].map(|day| severity(&[90], day)), [critical, None, warning, critical]);
        assert_eq!([4, 5].map(|day| severity(&[6], day)), [None, warning]);
        assert_eq!(severity(&[90, 10], 20), warning);
    }

    #[test]
    fn a_peer_certificate_needs_both_usages_and_its_host() {
        let check = |usages: &[_], host| {
            let mut params = CertificateParams::new(vec!["n1".to_owned()]).unwrap();
            params.extended_key_usages = usages.to_vec();
            defect(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der(), host)
        };
        assert_eq!(check(&[], Some("n1")), None);
        assert_eq!(check(&[ServerAuth], None), None);
        assert!(check(&[ServerAuth], Some("n1")).unwrap().contains("clientAuth"));
        assert!(check(&[ClientAuth], None).unwrap().contains("serverAuth"));
        assert!(check(&[ServerAuth, ClientAuth], Some("n2")).unwrap().contains("not valid for n2"));
    }
}
