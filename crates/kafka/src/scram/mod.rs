//! SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802 and RFC 7677), without channel binding: the keys, and both sides of the
//! exchange. The caller supplies the random bytes and carries the messages. As in Kafka, names and passwords are used
//! as they are, without SASLprep.
//!
//! No SASL crate fits. `rsasl` draws its own nonces, so an exchange would not follow from the connection's seed, and it
//! rejects the nonce of older librdkafka versions. `postgres-protocol`, `sasl` and `scram` lack SHA-512. All
//! cryptographic primitives come from `ring`.

mod client;
mod server;

use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lockgate_catalog::access::{ScramMechanism, ScramVerifier};
use ring::{digest, hmac, pbkdf2};

pub use client::{Client, ServerSignature};
pub(crate) use server::{ClientFirst, Rejection, Server, decoy_verifier};

/// Computes what a server keeps of a password. It is deliberately slow.
pub fn verifier(mechanism: ScramMechanism, password: &[u8], salt: Vec<u8>, iterations: NonZeroU32) -> ScramVerifier {
    let keys = Keys::from_password(mechanism, password, &salt, iterations);
    ScramVerifier { iterations: iterations.get(), salt, stored_key: keys.stored, server_key: keys.server }
}

/// Turns random bytes into a nonce, which must be printable and have no comma.
pub fn nonce(random: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(random)
}

/// The keys of a password (RFC 5802, section 3).
pub(crate) struct Keys {
    /// It is enough to log in, so it never leaves this module.
    client: Vec<u8>,
    /// The hash of the client's key.
    pub(crate) stored: Vec<u8>,
    /// The key with which the server proves itself.
    pub(crate) server: Vec<u8>,
}

impl Keys {
    fn from_password(mechanism: ScramMechanism, password: &[u8], salt: &[u8], iterations: NonZeroU32) -> Self {
        let algorithm = match mechanism {
            ScramMechanism::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            ScramMechanism::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let mut salted_password = vec![0; mechanism.key_bytes()];
        pbkdf2::derive(algorithm, iterations, salt, password, &mut salted_password);
        Self::from_salted_password(mechanism, &salted_password)
    }

    pub(crate) fn from_salted_password(mechanism: ScramMechanism, salted_password: &[u8]) -> Self {
        let client = sign(mechanism, salted_password, "Client Key");
        Self { stored: hash(mechanism, &client), server: sign(mechanism, salted_password, "Server Key"), client }
    }
}

fn hmac_algorithm(mechanism: ScramMechanism) -> hmac::Algorithm {
    match mechanism {
        ScramMechanism::Sha256 => hmac::HMAC_SHA256,
        ScramMechanism::Sha512 => hmac::HMAC_SHA512,
    }
}

fn sign(mechanism: ScramMechanism, key: &[u8], message: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac_algorithm(mechanism), key), message.as_bytes()).as_ref().to_vec()
}

fn hash(mechanism: ScramMechanism, bytes: &[u8]) -> Vec<u8> {
    digest::digest(hmac_algorithm(mechanism).digest_algorithm(), bytes).as_ref().to_vec()
}

/// With the client's signature, this turns the client's key into its proof, and the proof back into the key.
fn xor(bytes: &[u8], signature: &[u8]) -> Vec<u8> {
    bytes.iter().zip(signature).map(|(byte, mask)| byte ^ mask).collect()
}

/// The value of the first attribute with this name. Attributes that nobody asks for, such as extensions, are ignored.
fn attribute<'a>(message: &'a str, name: &str) -> Option<&'a str> {
    message.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests;
