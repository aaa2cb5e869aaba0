//! API keys, and what secrets are checked against.

use std::fmt;

use lockgate_wire::name::check_principal_name;
use lockgate_wire::proto::TokenClaims;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// What every key begins with, so that a key that got lost is known for what it is.
const PREFIX: &str = "lg_";
/// Random bytes of a key.
const SECRET_BYTES: usize = 32;

/// An API key as its owner has it: `lg_NAME_SECRET`, the secret in hexadecimal digits.
#[derive(Clone, PartialEq, Eq)]
pub struct ApiKey {
    text: String,
    name_end: usize,
}

impl ApiKey {
    /// The key of this name with these random bits.
    pub fn new(name: &str, secret: [u8; SECRET_BYTES]) -> Self {
        let digits: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
        Self { text: format!("{PREFIX}{name}_{digits}"), name_end: PREFIX.len() + name.len() }
    }

    /// Reads a key. `None`: the text has not the form of one.
    pub fn parse(text: &str) -> Option<Self> {
        let (name, secret) = text.strip_prefix(PREFIX)?.rsplit_once('_')?;
        let digits = secret.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
        let is_key = check_principal_name(name).is_ok() && secret.len() == 2 * SECRET_BYTES && digits;
        is_key.then(|| Self { text: text.to_owned(), name_end: PREFIX.len() + name.len() })
    }

    /// The key's name.
    pub fn name(&self) -> &str {
        &self.text[PREFIX.len()..self.name_end]
    }

    /// The whole key. Only its owner may see it.
    pub fn reveal(&self) -> &str {
        &self.text
    }

    /// What is kept of it. A secret of 256 random bits needs no slow hash.
    pub fn credential(&self) -> Credential {
        Credential::Key(Sha256::digest(&self.text).into())
    }
}

impl fmt::Debug for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ApiKey({})", self.name())
    }
}

/// What a principal's secret is checked against.
#[derive(Clone, PartialEq, Eq)]
pub enum Credential {
    /// The SHA-256 of an API key.
    Key([u8; 32]),
    /// What is kept of a password.
    Password(Verifiers),
    /// The verified claims of a token. Its principal exists only in sessions, and is never stored.
    Token(TokenClaims),
}

impl Credential {
    /// The [`PasswordHash::fingerprint`] of an imported password, and otherwise 0.
    pub fn fingerprint(&self) -> u32 {
        let Self::Password(verifiers) = self else { return 0 };
        let imported = verifiers.password_hash().filter(|hash| hash.is_imported());
        imported.map_or(0, |hash| PasswordHash::fingerprint(&[&hash.salt[..], &hash.hash].concat()))
    }

    /// Whether no secret matches it, as for a user whose ACLs were created before its password.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::Password(verifiers) if verifiers.password_hash().is_none() && !verifiers.has_verifier())
    }

    /// Whether they are the same, in the same time wherever they differ.
    pub fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Key(one), Self::Key(other)) => one.ct_eq(other).into(),
            _ => false,
        }
    }
}

/// Says nothing of what it holds.
impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Key(_) => "Key",
            Self::Password(_) => "Password",
            Self::Token(_) => "Token",
        })
    }
}

/// A SCRAM mechanism.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScramMechanism {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
}

impl ScramMechanism {
    /// Every mechanism.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// Its name in SASL.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// The length of its salted password and its keys.
    pub fn key_bytes(self) -> usize {
        match self {
            Self::Sha256 => 32,
            Self::Sha512 => 64,
        }
    }
}

/// What is kept of a password, made when it was set: one for our own protocol, one for clients that speak SCRAM.
///
/// A provisioned user may lack any of them. A missing `hash` or `scram` is stored as its default value.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Verifiers {
    /// For whoever sends the password.
    #[prost(message, required, tag = "1")]
    pub hash: PasswordHash,
    /// For whoever proves that he knows it.
    #[prost(message, required, tag = "2")]
    pub scram: ScramVerifier,
    /// The same for SCRAM-SHA-512. Absent if the password was set before the cluster feature "kafka".
    #[prost(message, optional, tag = "3")]
    pub scram_sha512: Option<ScramVerifier>,
}

impl Verifiers {
    /// The hash that a plaintext password is checked against, if the user has one.
    pub fn password_hash(&self) -> Option<&PasswordHash> {
        Some(&self.hash).filter(|hash| !hash.hash.is_empty())
    }

    /// The verifier for a mechanism, if the user has one.
    pub fn verifier(&self, mechanism: ScramMechanism) -> Option<&ScramVerifier> {
        match mechanism {
            ScramMechanism::Sha256 => Some(&self.scram).filter(|verifier| !verifier.stored_key.is_empty()),
            ScramMechanism::Sha512 => self.scram_sha512.as_ref(),
        }
    }

    pub(crate) fn set_verifier(&mut self, mechanism: ScramMechanism, verifier: Option<ScramVerifier>) {
        match mechanism {
            ScramMechanism::Sha256 => self.scram = verifier.unwrap_or_default(),
            ScramMechanism::Sha512 => self.scram_sha512 = verifier,
        }
    }

    pub(crate) fn has_verifier(&self) -> bool {
        ScramMechanism::ALL.into_iter().any(|mechanism| self.verifier(mechanism).is_some())
    }
}

impl fmt::Debug for Verifiers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifiers")
    }
}

/// An argon2id hash with its parameters, or an [imported](Self::is_imported) one.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct PasswordHash {
    /// Memory, in KiB.
    #[prost(uint32, tag = "1")]
    pub memory_kib: u32,
    /// Passes over it.
    #[prost(uint32, tag = "2")]
    pub passes: u32,
    /// Random bytes.
    #[prost(bytes = "vec", tag = "3")]
    pub salt: Vec<u8>,
    /// The hash.
    #[prost(bytes = "vec", tag = "4")]
    pub hash: Vec<u8>,
}

impl PasswordHash {
    /// The names and sizes of the hashes that can be imported.
    pub const IMPORTED: [(&str, usize); 2] = [("RABBITMQ-SHA-256", 32), ("RABBITMQ-SHA-512", 64)];

    /// Whether it is RabbitMQ's SHA-256 or SHA-512 of the salt and the password. Such a hash has no passes.
    pub fn is_imported(&self) -> bool {
        self.passes == 0 && Self::IMPORTED.iter().any(|(_, bytes)| *bytes == self.hash.len())
    }

    /// Tells whether an imported hash equals RabbitMQ's. It is no longer than the secret salt, so most guessed
    /// passwords fit it with some salt.
    pub fn fingerprint(salt_and_hash: &[u8]) -> u32 {
        let digest = Sha256::digest(salt_and_hash);
        u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash")
    }
}

/// What a SCRAM-SHA-256 server keeps (RFC 5802, section 3).
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct ScramVerifier {
    /// Rounds of the hash.
    #[prost(uint32, tag = "1")]
    pub iterations: u32,
    /// Random bytes.
    #[prost(bytes = "vec", tag = "2")]
    pub salt: Vec<u8>,
    /// The hash of the client's key.
    #[prost(bytes = "vec", tag = "3")]
    pub stored_key: Vec<u8>,
    /// The key with which the server proves itself.
    #[prost(bytes = "vec", tag = "4")]
    pub server_key: Vec<u8>,
}

impl fmt::Debug for ScramVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScramVerifier")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_reads_back_and_is_checked_whole() {
        let key = ApiKey::new("billing_2", [0xab; 32]);
        assert!(key.reveal().starts_with("lg_billing_2_abab"));
        let read = ApiKey::parse(key.reveal()).unwrap();
        assert_eq!((read.name(), &read), ("billing_2", &key));
        assert!(read.credential().is(&key.credential()));
        let mut other = [0xab; 32];
        other[31] = 0xaa;
        assert!(!ApiKey::new("billing_2", other).credential().is(&key.credential()));
        assert!(!ApiKey::new("billing", [0xab; 32]).credential().is(&key.credential()));
    }

    #[test]
    fn what_has_not_the_form_of_a_key_is_none() {
        let key = ApiKey::new("a", [7; 32]).reveal().to_owned();
        for text in ["", "lg_", "lg_a_", &key[1..], &key[..key.len() - 1], &key.to_uppercase(), &key.replace('a', "é")]
        {
            assert_eq!(ApiKey::parse(text), None, "{text}");
        }
    }

    #[test]
    fn no_secret_is_printed_by_accident() {
        let key = ApiKey::new("a", [7; 32]);
        assert_eq!(format!("{key:?} {:?}", key.credential()), "ApiKey(a) Key");
    }
}
