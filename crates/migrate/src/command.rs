//! What a migration gets from the program that runs it, and what it returns.

use std::pin::Pin;
use std::time::Duration;

use lockgate_client::{Client, TlsConfig};
use serde_json::Value;

use crate::fault::Fault;
use crate::finding::Finding;

/// The environment variable of [`Endpoint::password`].
pub const PASSWORD_VARIABLE: &str = "LOCKGATE_MIGRATE_PASSWORD";

/// The program that runs a migration.
pub trait Host {
    /// Connects to Lockgate, unless it is connected already.
    fn connect(&self) -> Pin<Box<dyn Future<Output = Result<Client, Fault>> + '_>>;

    /// Whether [`Self::connect`] has succeeded.
    fn is_connected(&self) -> bool;

    /// Completes when the operator asks for a graceful stop. Until this is called, a signal ends the process.
    fn interrupted(&self) -> Result<Pin<Box<dyn Future<Output = ()>>>, Fault>;

    /// Shows progress.
    fn note(&self, text: &str);

    /// Shows that a cache was created.
    fn created(&self, cache: &str);

    /// Shows a finding ahead of the final report.
    fn found(&self, finding: &Finding);
}

/// How to reach the other system.
#[derive(Clone)]
pub struct Endpoint {
    /// It may contain a password, so no message quotes it.
    pub url: String,
    /// For a URL without one.
    pub password: Option<Vec<u8>>,
    /// For a URL that selects TLS.
    pub tls: TlsConfig,
    /// How long either side may be silent.
    pub timeout: Duration,
}

/// A subcommand that every source has.
#[derive(Clone, Copy)]
pub enum Step {
    /// `check`.
    Check,
    /// `copy`.
    Copy,
    /// `copy --follow`.
    Follow,
    /// `verify`.
    Verify,
    /// `finish`.
    Finish(Finish),
}

/// The options of `finish`.
#[derive(Clone, Copy)]
pub struct Finish {
    /// The source is lost.
    pub force: bool,
    /// How long the source must be unchanged.
    pub quiet_for: Duration,
}

/// What happens to a copied definition or right that the source no longer has. It may have been revoked, or only
/// cleaned up after its application moved, so the operator decides.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Deletions {
    /// `verify` and `finish` fail.
    #[default]
    Report,
    /// `copy` and `finish` delete it on Lockgate.
    Apply,
    /// It stays, with a warning.
    Keep,
}

/// The result of a command.
pub struct Summary {
    /// What needs attention.
    pub findings: Vec<Finding>,
    /// The text that follows the findings.
    pub text: String,
    /// An object with the JSON fields of this kind of source.
    pub details: Value,
}
