//! Connects `jsonwebtoken` to *ring*, which the broker already uses. Its own backends would add a second library.
//!
//! There is no HMAC: a provider's keys are public, so anyone could sign with one that is taken for a shared secret.

use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{ErrorKind, Result};
use jsonwebtoken::signature::{Error, Signer, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, EncodingKey};
use ring::signature::{self as algorithms, Ed25519KeyPair, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey};

static PROVIDER: CryptoProvider =
    CryptoProvider { signer_factory: signer, verifier_factory: verifier, key_utils: KeyUtils::new_unimplemented() };

/// Must precede signing and verifying.
pub(super) fn install() {
    // Fails only if it is installed already.
    let _ = PROVIDER.install_default();
}

struct Ed25519Signer(Ed25519KeyPair);

/// The key's bytes are an Ed25519 seed.
fn signer(_: &Algorithm, key: &EncodingKey) -> Result<Box<dyn JwtSigner>> {
    let pair = Ed25519KeyPair::from_seed_unchecked(key.as_bytes()).map_err(|_| ErrorKind::InvalidKeyFormat)?;
    Ok(Box::new(Ed25519Signer(pair)))
}

impl Signer<Vec<u8>> for Ed25519Signer {
    fn try_sign(&self, message: &[u8]) -> std::result::Result<Vec<u8>, Error> {
        Ok(self.0.sign(message).as_ref().to_vec())
    }
}

impl JwtSigner for Ed25519Signer {
    fn algorithm(&self) -> Algorithm {
        Algorithm::EdDSA
    }
}

enum PublicKey {
    Rsa(RsaPublicKeyComponents<Vec<u8>>, &'static RsaParameters),
    Curve(UnparsedPublicKey<Vec<u8>>),
}

struct PublicVerifier(Algorithm, PublicKey);

fn verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>> {
    if !key.family().algorithms().contains(algorithm) {
        return Err(ErrorKind::InvalidAlgorithm.into());
    }
    let key = match key.kind() {
        DecodingKeyKind::RsaModulusExponent { n, e } => {
            let parameters = match algorithm {
                Algorithm::RS256 => &algorithms::RSA_PKCS1_2048_8192_SHA256,
                Algorithm::RS384 => &algorithms::RSA_PKCS1_2048_8192_SHA384,
                Algorithm::RS512 => &algorithms::RSA_PKCS1_2048_8192_SHA512,
                Algorithm::PS256 => &algorithms::RSA_PSS_2048_8192_SHA256,
                Algorithm::PS384 => &algorithms::RSA_PSS_2048_8192_SHA384,
                Algorithm::PS512 => &algorithms::RSA_PSS_2048_8192_SHA512,
                _ => return Err(ErrorKind::InvalidAlgorithm.into()),
            };
            // Some providers publish the modulus with a sign byte.
            let n = n.strip_prefix(&[0]).unwrap_or(n).to_vec();
            PublicKey::Rsa(RsaPublicKeyComponents { n, e: e.clone() }, parameters)
        }
        DecodingKeyKind::SecretOrDer(point) => PublicKey::Curve(match algorithm {
            Algorithm::ES256 => UnparsedPublicKey::new(&algorithms::ECDSA_P256_SHA256_FIXED, point.clone()),
            Algorithm::ES384 => UnparsedPublicKey::new(&algorithms::ECDSA_P384_SHA384_FIXED, point.clone()),
            Algorithm::EdDSA => UnparsedPublicKey::new(&algorithms::ED25519, point.clone()),
            _ => return Err(ErrorKind::InvalidAlgorithm.into()),
        }),
    };
    Ok(Box::new(PublicVerifier(*algorithm, key)))
}

impl Verifier<Vec<u8>> for PublicVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> std::result::Result<(), Error> {
        let verified = match &self.1 {
            PublicKey::Rsa(key, parameters) => key.verify(parameters, message, signature),
            PublicKey::Curve(key) => key.verify(message, signature),
        };
        verified.map_err(|_| Error::new())
    }
}

impl JwtVerifier for PublicVerifier {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}
