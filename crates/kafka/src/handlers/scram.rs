//! The server's side of SCRAM (RFC 5802), without channel binding.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use lockgate_catalog::access::{Credential, Principal, PrincipalKind, ScramMechanism, ScramVerifier};
use lockgate_catalog::defaults::scram_iterations;
use ring::{digest, hmac};
use subtle::ConstantTimeEq;

use super::sasl::rejected;
use crate::context::Cx;
use crate::errors::Outcome;

#[derive(Clone, Copy)]
pub(super) enum Hash {
    Sha256,
    Sha512,
}

impl Hash {
    fn algorithm(self) -> hmac::Algorithm {
        match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn sign(self, key: &[u8], message: &str) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(self.algorithm(), key), message.as_bytes())
    }

    /// The stored key and the server key of a salted password (RFC 5802, section 3).
    pub(super) fn keys(self, salted_password: &[u8]) -> (Bytes, Bytes) {
        let client_key = self.sign(salted_password, "Client Key");
        let stored_key = digest::digest(self.algorithm().digest_algorithm(), client_key.as_ref());
        let server_key = self.sign(salted_password, "Server Key");
        (Bytes::copy_from_slice(stored_key.as_ref()), Bytes::copy_from_slice(server_key.as_ref()))
    }
}

/// An exchange that waits for the client's proof.
pub(super) struct Exchange {
    hash: Hash,
    name: String,
    /// Absent if the user does not exist or has no verifier. The exchange looks the same, and fails at its end.
    user: Option<Arc<Principal>>,
    verifier: ScramVerifier,
    header: String,
    nonce: String,
    /// The first two messages, as the proof covers them.
    transcript: String,
}

fn attribute<'a>(message: &'a str, name: &str) -> Option<&'a str> {
    message.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

impl Exchange {
    /// Reads the client's first message, and returns the server's. `user_of` turns the login name into a user's.
    pub(super) fn start(
        cx: &Cx,
        hash: Hash,
        message: &str,
        user_of: impl Fn(&str) -> Outcome<String>,
    ) -> Outcome<(Self, String)> {
        let malformed = || rejected("the first SCRAM message is malformed, or asks for channel binding");
        let ["n" | "y", acts_as, bare] = message.splitn(3, ',').collect::<Vec<_>>()[..] else {
            return Err(malformed());
        };
        let (login, client_nonce) = attribute(bare, "n").zip(attribute(bare, "r")).ok_or_else(malformed)?;
        if !acts_as.is_empty() && attribute(acts_as, "a") != Some(login) {
            return Err(rejected("a user cannot act as another one"));
        }
        // No valid name has a character that SCRAM escapes.
        let name = user_of(login)?;
        let user = cx.view().access.principal(PrincipalKind::User, &name).cloned();
        let verifier = user.as_ref().and_then(|user| match (&user.credential, hash) {
            (Credential::Password(verifiers), Hash::Sha256) => verifiers.verifier(ScramMechanism::Sha256).cloned(),
            (Credential::Password(verifiers), Hash::Sha512) => verifiers.verifier(ScramMechanism::Sha512).cloned(),
            _ => None,
        });
        let user = user.filter(|_| verifier.is_some());
        let verifier = verifier.unwrap_or_else(|| {
            let salt = hash.sign(&cx.environment.decoy_seed, &name).as_ref()[..16].to_vec();
            let iterations = scram_iterations(cx.environment.settings.scram_iterations, cx.view().defaults_version);
            ScramVerifier { iterations, salt, ..ScramVerifier::default() }
        });
        let nonce = format!("{client_nonce}{}", URL_SAFE_NO_PAD.encode(cx.random()));
        let response = format!("r={nonce},s={},i={}", STANDARD.encode(&verifier.salt), verifier.iterations);
        let (header, transcript) =
            (STANDARD.encode(&message[..message.len() - bare.len()]), format!("{bare},{response}"));
        Ok((Self { hash, name, user, verifier, header, nonce, transcript }, response))
    }

    /// Checks the client's proof. Returns the user and the server's last message, or else the name that has failed.
    pub(super) fn finish(self, message: &str) -> Result<(Arc<Principal>, String), String> {
        self.verify(message).ok_or(self.name)
    }

    fn verify(&self, message: &str) -> Option<(Arc<Principal>, String)> {
        let (signed, proof) = message.rsplit_once(",p=")?;
        // librdkafka before 2.6.1 repeats its own nonce in front.
        let has_nonce = attribute(signed, "r")?.ends_with(&self.nonce);
        let transcript = format!("{},{signed}", self.transcript);
        let (proof, signature) = (STANDARD.decode(proof).ok()?, self.hash.sign(&self.verifier.stored_key, &transcript));
        let client_key: Vec<u8> =
            proof.iter().zip(signature.as_ref()).map(|(proof, signature)| proof ^ signature).collect();
        let stored_key = digest::digest(self.hash.algorithm().digest_algorithm(), &client_key);
        let is_proved = bool::from(stored_key.as_ref().ct_eq(&self.verifier.stored_key));
        let user =
            self.user.clone().filter(|_| is_proved && has_nonce && attribute(signed, "c") == Some(&self.header))?;
        Some((user, format!("v={}", STANDARD.encode(self.hash.sign(&self.verifier.server_key, &transcript)))))
    }
}
