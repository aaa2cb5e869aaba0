//! Certificates for tests: an authority of their own, and what it signs.

use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

/// Signs certificates; its own is in a file.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    directory: PathBuf,
    /// Its certificate.
    pub(crate) file: String,
}

/// A certificate and its key, as files.
pub(crate) struct Signed {
    pub(crate) cert: String,
    pub(crate) key: String,
}

impl Authority {
    /// One with this name, and its file in this directory.
    pub(crate) fn new(directory: &Path, name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let file = directory.join(format!("{name}.pem"));
        fs::write(&file, params.self_signed(&key).unwrap().pem()).unwrap();
        Self { issuer: Issuer::new(params, key), directory: directory.into(), file: file.display().to_string() }
    }

    /// A certificate for a name or address.
    pub(crate) fn sign(&self, file: &str, name: &str) -> Signed {
        self.sign_until(file, name, 4000)
    }

    /// The same, valid until this year.
    pub(crate) fn sign_until(&self, file: &str, name: &str, year: i32) -> Signed {
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.not_before = date_time_ymd(2000, 1, 1);
        params.not_after = date_time_ymd(year, 1, 1);
        self.issue(file, &params)
    }

    /// One without clientAuth, as public CAs issue them.
    pub(crate) fn sign_for_servers(&self, file: &str, name: &str) -> Signed {
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
        self.issue(file, &params)
    }

    fn issue(&self, file: &str, params: &CertificateParams) -> Signed {
        let key = KeyPair::generate().unwrap();
        let path = |end: &str| self.directory.join(format!("{file}.{end}")).display().to_string();
        let signed = Signed { cert: path("cert.pem"), key: path("key.pem") };
        fs::write(&signed.cert, params.signed_by(&key, &self.issuer).unwrap().pem()).unwrap();
        fs::write(&signed.key, key.serialize_pem()).unwrap();
        signed
    }
}
