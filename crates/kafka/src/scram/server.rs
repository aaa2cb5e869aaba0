//! The server's side of the exchange.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lockgate_catalog::access::{ScramMechanism, ScramVerifier};
use subtle::ConstantTimeEq;

use super::{attribute, hash, sign, xor};

/// As long as the salts that the broker draws for passwords.
const DECOY_SALT_BYTES: usize = 16;

/// Why a client's first message is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rejection {
    /// It is malformed, or asks for channel binding.
    Malformed,
    /// It asks for another user's identity.
    OtherIdentity,
}

/// A client's first message.
pub(crate) struct ClientFirst<'a> {
    /// The login name, without the escapes of `,` and `=`.
    pub(crate) login: String,
    nonce: &'a str,
    header: &'a str,
    /// What follows the header.
    bare: &'a str,
}

impl<'a> ClientFirst<'a> {
    pub(crate) fn parse(message: &'a str) -> Result<Self, Rejection> {
        let ["n" | "y", acts_as, bare] = message.splitn(3, ',').collect::<Vec<_>>()[..] else {
            return Err(Rejection::Malformed);
        };
        let login = attribute(bare, "n").ok_or(Rejection::Malformed)?;
        let nonce = attribute(bare, "r").ok_or(Rejection::Malformed)?;
        if !acts_as.is_empty() && attribute(acts_as, "a") != Some(login) {
            return Err(Rejection::OtherIdentity);
        }
        let login = login.replace("=2C", ",").replace("=3D", "=");
        Ok(Self { login, nonce, header: &message[..message.len() - bare.len()], bare })
    }
}

/// A verifier for a user that has none. Like a real one, it has the same salt at every attempt. No proof matches it.
pub(crate) fn decoy_verifier(mechanism: ScramMechanism, seed: &[u8], user: &str, iterations: u32) -> ScramVerifier {
    let salt = sign(mechanism, seed, user)[..DECOY_SALT_BYTES].to_vec();
    ScramVerifier { iterations, salt, ..ScramVerifier::default() }
}

/// A server that waits for the client's proof.
pub(crate) struct Server {
    mechanism: ScramMechanism,
    verifier: ScramVerifier,
    /// The header of the client's first message in Base64, as its last message must repeat it.
    header: String,
    /// The client's nonce, followed by the server's.
    nonce: String,
    /// The first two messages, as the proof covers them.
    transcript: String,
}

impl Server {
    /// Returns the server and its challenge. The [nonce](super::nonce) must be new and unpredictable.
    pub(crate) fn start(
        mechanism: ScramMechanism,
        first: &ClientFirst<'_>,
        verifier: ScramVerifier,
        nonce: &str,
    ) -> (Self, String) {
        let nonce = format!("{}{nonce}", first.nonce);
        let challenge = format!("r={nonce},s={},i={}", STANDARD.encode(&verifier.salt), verifier.iterations);
        let transcript = format!("{},{challenge}", first.bare);
        (Self { mechanism, verifier, header: STANDARD.encode(first.header), nonce, transcript }, challenge)
    }

    /// Checks the client's last message. Returns the server's, if the client has proved that it knows the password.
    pub(crate) fn verify(self, message: &str) -> Option<String> {
        let (signed, proof) = message.rsplit_once(",p=")?;
        // librdkafka before 2.6.1 repeats its own nonce in front.
        let has_nonce = attribute(signed, "r")?.ends_with(&self.nonce);
        let has_header = attribute(signed, "c") == Some(&self.header);
        let transcript = format!("{},{signed}", self.transcript);
        let signature = sign(self.mechanism, &self.verifier.stored_key, &transcript);
        let client_key = xor(&STANDARD.decode(proof).ok()?, &signature);
        let is_proved = bool::from(hash(self.mechanism, &client_key).ct_eq(&self.verifier.stored_key));
        (is_proved && has_nonce && has_header)
            .then(|| format!("v={}", STANDARD.encode(sign(self.mechanism, &self.verifier.server_key, &transcript))))
    }
}
