//! The client's side of the exchange.

use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lockgate_catalog::access::ScramMechanism;
use subtle::ConstantTimeEq;

use super::{Keys, attribute, sign, xor};

/// Asks for no channel binding, and for no other user's identity.
const HEADER: &str = "n,,";
/// Bounds the work that a server can demand.
const MAX_ITERATIONS: u32 = 10_000_000;

/// A client that waits for the server's challenge.
pub struct Client {
    mechanism: ScramMechanism,
    nonce: String,
    /// The first message without its header, as the proof covers it.
    bare: String,
}

impl Client {
    /// Returns the client and its first message. The [nonce](super::nonce) must be new and unpredictable.
    pub fn start(mechanism: ScramMechanism, user: &str, nonce: String) -> (Self, String) {
        let bare = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        let message = format!("{HEADER}{bare}");
        (Self { mechanism, nonce, bare }, message)
    }

    /// Returns the signature to expect from the server, and the client's last message. `None`: the challenge is
    /// malformed, belongs to another exchange, or demands too many iterations.
    pub fn prove(self, password: &[u8], challenge: &str) -> Option<(ServerSignature, String)> {
        let nonce = attribute(challenge, "r").filter(|nonce| nonce.starts_with(&self.nonce))?;
        let salt = STANDARD.decode(attribute(challenge, "s")?).ok()?;
        let iterations = attribute(challenge, "i")?.parse::<NonZeroU32>().ok();
        let iterations = iterations.filter(|count| count.get() <= MAX_ITERATIONS)?;
        let keys = Keys::from_password(self.mechanism, password, &salt, iterations);

        let signed = format!("c={},r={nonce}", STANDARD.encode(HEADER));
        let transcript = format!("{},{challenge},{signed}", self.bare);
        let proof = xor(&keys.client, &sign(self.mechanism, &keys.stored, &transcript));
        let expected = ServerSignature(sign(self.mechanism, &keys.server, &transcript));
        Some((expected, format!("{signed},p={}", STANDARD.encode(proof))))
    }
}

/// What only a server with the password's verifier can compute.
pub struct ServerSignature(Vec<u8>);

impl ServerSignature {
    /// Whether the server's last message has this signature.
    #[must_use]
    pub fn is_in(&self, message: &str) -> bool {
        let signature = attribute(message, "v").and_then(|text| STANDARD.decode(text).ok());
        signature.is_some_and(|signature| signature.ct_eq(&self.0).into())
    }
}
