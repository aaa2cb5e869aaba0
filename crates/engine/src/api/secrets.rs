//! Work on secrets that the engine asks for: random bits, which it never draws, and hashes that take milliseconds, which
//! would hold up a shard.

use std::fmt;
use std::sync::Arc;

use lockgate_catalog::access::{Access, PasswordHash, Verifiers};
use lockgate_wire::Uid;
use lockgate_wire::proto::TokenClaims;

/// Ties a [`SecretDone`](crate::Input::SecretDone) to its job; never reused while the process lives.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SecretToken(pub u64);

/// A password on its way to where it is hashed. Prints nothing of itself.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub(crate) String);

impl Password {
    /// The password, for who hashes it.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

/// One piece of work. The server does a shard's jobs one after another; their number is bounded by the engine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SecretJob {
    /// Draw 256 random bits.
    Draw,
    /// Make what is kept of a new password.
    Protect(Password),
    /// Compare a password with what is kept.
    Check {
        /// What somebody says.
        password: Password,
        /// Without one there is no such user: that takes as long as a comparison and comes out false.
        hash: Option<PasswordHash>,
    },
    /// Verify a token's signature, issuer and audience. The engine checks its expiry.
    VerifyToken {
        /// The token.
        token: Password,
        /// The rules, which have the tenants' keys.
        access: Arc<Access>,
        /// The cluster, which is the audience.
        cluster: Uid,
    },
}

/// What came of a job.
#[derive(Clone, PartialEq, Eq)]
pub enum SecretResult {
    /// Random bits.
    Drawn([u8; 32]),
    /// What to keep.
    Protected(Verifiers),
    /// Whether it is the password.
    Checked(bool),
    /// The token's claims, if it is genuine.
    Token(Option<TokenClaims>),
    /// The machine could not do it; the text says why.
    Failed(String),
}

impl fmt::Debug for SecretResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Drawn(_) => f.write_str("Drawn"),
            Self::Protected(_) => f.write_str("Protected"),
            Self::Checked(is_right) => write!(f, "Checked({is_right})"),
            Self::Token(claims) => write!(f, "Token({claims:?})"),
            Self::Failed(why) => write!(f, "Failed({why})"),
        }
    }
}
