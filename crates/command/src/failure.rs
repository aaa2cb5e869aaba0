//! Why a command did not do what it was asked to: what is printed on standard error, and the exit code.

use std::fmt;
use std::io;
use std::process::ExitCode;

use lockgate_client::{ClientError, HostPort};
use lockgate_migrate::{Cause, Fault};
use lockgate_server::{ConfigError, ServerError};
use lockgate_storage::disk::DiskError;
use lockgate_wire::ErrorKind;
use serde_json::json;

use crate::args::Global;
use crate::{escape, names, output};

/// The exit code of a command that was refused or has failed.
pub const FAILED: u8 = 1;
/// Wrong usage.
const USAGE: u8 = 2;
/// What was asked may or may not have been done.
const UNKNOWN: u8 = 3;

/// The error of any command. Its variant decides the exit code and the `kind` in JSON.
#[derive(Debug)]
pub enum Failure {
    /// The command line asks for something that makes no sense.
    Usage(String),
    /// The configuration is wrong, with everything that is.
    Config(Vec<ConfigError>),
    /// The server could not start, or ended otherwise than it was told to.
    Server(ServerError),
    /// The broker or the way to it refused.
    Client(ClientError),
    /// A file or the machine failed; the text says what was tried.
    Io {
        /// The operation that failed.
        what: String,
        /// The cause.
        error: io::Error,
    },
    /// A connection to the other system of a migration failed.
    Remote(String),
    /// A file of the data directory cannot be read.
    Disk(DiskError),
    /// The data directory is damaged. The report before it says how.
    Damaged(String),
    /// Not everything was acknowledged. The report before it says what was.
    Incomplete {
        /// The message.
        what: String,
        /// Whether the rest may have been applied nevertheless.
        unknown: bool,
    },
    /// A listing lacks the partitions that did not respond.
    Unavailable(String),
    /// Whoever read the output is gone: nothing is left to say, and nobody to say it to.
    OutputClosed,
}

impl Failure {
    /// For `map_err`: wraps an I/O error with the operation that failed.
    pub fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Failure {
        |error| Failure::Io { what: what.into(), error }
    }

    /// Prints it on standard error; gives the exit code.
    pub fn report(self, global: &Global) -> ExitCode {
        if matches!(self, Self::OutputClosed) {
            return ExitCode::SUCCESS;
        }
        let text = self.text(global);
        // A broker says it in its log, which may have a reader that takes nothing.
        if !lockgate_server::log::write_line(&text) {
            output::complain(text);
        }
        ExitCode::from(self.exit_code())
    }

    /// The message for standard error.
    pub(crate) fn text(&self, global: &Global) -> String {
        if global.json {
            json!({ "error": { "kind": self.kind(), "message": self.to_string() } }).to_string()
        } else if self.exit_code() == USAGE {
            // It quotes the command line, or offers stored names in place of an ambiguous one.
            format!("error: {}", escape::message(&self.to_string()))
        } else {
            format!("error: {}", escape::message(&names::relabel(&self.to_string())))
        }
    }

    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) | Self::Client(ClientError::InvalidArgument(_)) => USAGE,
            Self::Config(errors)
                if errors.iter().any(|e| matches!(e.origin, lockgate_server::config::Origin::Flag(_))) =>
            {
                USAGE
            }
            Self::Client(error) if error.outcome_unknown() => UNKNOWN,
            Self::Incomplete { unknown: true, .. } => UNKNOWN,
            _ => FAILED,
        }
    }

    /// A stable name of the cause.
    fn kind(&self) -> &'static str {
        match self {
            Self::Usage(_) => "usage",
            Self::Config(_) => "config",
            Self::Server(_) => "server",
            Self::Client(error) => error.kind(),
            Self::Io { .. } | Self::Remote(_) | Self::Disk(_) => "io",
            Self::Damaged(_) => "damaged",
            Self::Unavailable(_) => "unavailable",
            Self::Incomplete { unknown: true, .. } => "outcome_unknown",
            Self::Incomplete { .. } => "incomplete",
            Self::OutputClosed => "output_closed",
        }
    }
}

/// Turns an error of this `kind` into `None` if it is `tolerated`, for `--if-exists` and `--if-not-exists`.
pub fn tolerate<T>(result: Result<T, ClientError>, tolerated: bool, kind: ErrorKind) -> Result<Option<T>, Failure> {
    match result {
        Err(ClientError::Refused(error) | ClientError::NotFound(error)) if tolerated && error.kind == kind => Ok(None),
        result => Ok(Some(result?)),
    }
}

/// Whether a consumer group was not found because a Kafka share group has its name.
pub fn names_share_group(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(error) if error.reason() == Some(lockgate_wire::Reason::ShareGroup))
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self::Client(error)
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        let what = fault.to_string();
        match fault.cause {
            Cause::Usage => Self::Usage(what),
            Cause::Io => Self::Remote(what),
            Cause::Client(error) => Self::Client(*error),
            Cause::OutputClosed => Self::OutputClosed,
            Cause::Other => Self::Incomplete { what, unknown: false },
        }
    }
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Self {
        let cause = match failure {
            Failure::Client(error) => return error.into(),
            Failure::Usage(_) => Cause::Usage,
            Failure::Io { .. } | Failure::Remote(_) => Cause::Io,
            Failure::OutputClosed => Cause::OutputClosed,
            _ => Cause::Other,
        };
        Self::new(cause, failure.to_string())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Usage(what)
            | Self::Remote(what)
            | Self::Damaged(what)
            | Self::Unavailable(what)
            | Self::Incomplete { what, .. } => f.write_str(what),
            Self::Config(errors) => {
                let lines: Vec<String> = errors.iter().map(ToString::to_string).collect();
                write!(f, "invalid configuration\n  {}", lines.join("\n  "))
            }
            Self::Server(error) => error.fmt(f),
            Self::Client(ClientError::Connect { attempts }) => {
                let attempts = attempts.iter().map(|attempt| (&attempt.address, attempt.reason.as_str()));
                nobody_answers(f, &attempts.collect::<Vec<_>>())
            }
            Self::Client(error) => error.fmt(f),
            Self::Disk(error) => error.fmt(f),
            Self::Io { what, error } => write!(f, "{what}: {error}"),
            Self::OutputClosed => f.write_str("the output was closed"),
        }
    }
}

fn nobody_answers(f: &mut fmt::Formatter<'_>, attempts: &[(&HostPort, &str)]) -> fmt::Result {
    let tried: Vec<String> = attempts.iter().map(|(address, reason)| format!("{address} ({reason})")).collect();
    write!(f, "no broker is reachable at {}", tried.join(", "))?;
    let default = lockgate_client::DEFAULT_ADDRESS;
    match attempts.first() {
        // Somebody is there, and the reason says what to do.
        Some((_, reason)) if !reason.contains("refused") => Ok(()),
        Some((first, _)) if first.to_string() != default => {
            write!(f, "\nspecify one with --server, or start one: lockgate server --listen {first}")
        }
        _ => f.write_str("\nspecify one with --server, or start one: lockgate server"),
    }
}
