//! Names the type of a private key that the TLS library has rejected.

use std::path::Path;

use super::der::{Element, INTEGER, OBJECT_ID, OCTET_STRING, SEQUENCE, TAGGED_0, elements, fields};
use super::{new_file, shell_path};

/// The keys that *ring* signs with.
const SUPPORTED: &str = "RSA with 2048, 3072 or 4096 bits, ECDSA on P-256 or P-384, and Ed25519";
const RSA_BITS: [usize; 3] = [2048, 3072, 4096];

/// Object identifiers, in DER.
const RSA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01";
const EC: &[u8] = b"\x2a\x86\x48\xce\x3d\x02\x01";
const SUPPORTED_CURVES: [&[u8]; 2] = [b"\x2a\x86\x48\xce\x3d\x03\x01\x07", b"\x2b\x81\x04\x00\x22"];
/// The common algorithms and curves that are not supported.
const UNSUPPORTED: [(&[u8], &str); 7] = [
    (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a", "an RSA-PSS key"),
    (b"\x2a\x86\x48\xce\x38\x04\x01", "a DSA key"),
    (b"\x2b\x65\x6e", "an X25519 key"),
    (b"\x2b\x65\x6f", "an X448 key"),
    (b"\x2b\x65\x71", "an Ed448 key"),
    (b"\x2b\x81\x04\x00\x23", "an EC key on the curve P-521"),
    (b"\x2b\x81\x04\x00\x0a", "an EC key on the curve secp256k1"),
];

enum Defect {
    /// Only another key helps.
    Type(String),
    /// It is an EC key in an encoding that can be converted.
    Encoding(&'static str),
}

/// The cause and the remedy for a PKCS#1, PKCS#8 or SEC1 key from `file` that the TLS library has rejected.
pub fn explain_unsupported_key(der: &[u8], file: &Path) -> String {
    match defect(der) {
        Some(Defect::Type(what)) => unsupported(&what, file),
        Some(Defect::Encoding(what)) => format!(
            "it contains an EC key {what}; convert it with `openssl ec -in {} -param_enc named_curve -conv_form \
             uncompressed -out {}`",
            shell_path(file),
            new_file(file)
        ),
        None => "its private key is damaged; copy the file again".into(),
    }
}

pub(super) fn unsupported(what: &str, file: &Path) -> String {
    format!(
        "it contains {what}, but only {SUPPORTED} are supported; create a key with `openssl genpkey -algorithm EC \
         -pkeyopt ec_paramgen_curve:P-256 -out {}`, and issue a certificate for it",
        new_file(file)
    )
}

fn defect(der: &[u8]) -> Option<Defect> {
    let key = fields(der);
    // After the version, PKCS#1 has the modulus, SEC1 the secret, and PKCS#8 the algorithm.
    let second = key.get(1)?;
    match second.tag {
        INTEGER => rsa_defect(der),
        OCTET_STRING => {
            let parameters = key.get(2).filter(|field| field.tag == TAGGED_0)?;
            Some(curve_defect(*elements(parameters.body).first()?))
        }
        SEQUENCE => {
            let algorithm = elements(second.body);
            match algorithm.first()?.body {
                RSA => rsa_defect(key.get(2)?.body),
                EC => Some(curve_defect(*algorithm.get(1)?)),
                other => Some(named(other, "a key of an unknown type")),
            }
        }
        _ => None,
    }
}

fn rsa_defect(pkcs1: &[u8]) -> Option<Defect> {
    let modulus = fields(pkcs1).get(1)?.body;
    let bits = modulus.len() * 8 - modulus.first()?.leading_zeros() as usize;
    Some(Defect::Type(if RSA_BITS.contains(&bits) {
        "an RSA key that has more than two primes, has a public exponent below 65537 or is damaged".into()
    } else {
        format!("an RSA key with {bits} bits")
    }))
}

fn curve_defect(curve: Element<'_>) -> Defect {
    if curve.tag != OBJECT_ID {
        Defect::Encoding("with explicit curve parameters")
    } else if SUPPORTED_CURVES.contains(&curve.body) {
        Defect::Encoding("whose public key is compressed, missing or damaged")
    } else {
        named(curve.body, "an EC key on another curve")
    }
}

fn named(id: &[u8], otherwise: &'static str) -> Defect {
    let found = UNSUPPORTED.into_iter().find(|(known, _)| *known == id);
    Defect::Type(found.map_or(otherwise, |(_, name)| name).to_owned())
}
