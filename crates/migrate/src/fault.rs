//! Why a step has failed, and whether to repeat it.

use std::{fmt, io};

use lockgate_client::{ClientError, ErrorKind};

use crate::Finding;

pub(crate) type Result<T, E = Fault> = std::result::Result<T, E>;

const RESOLVE: &str = "resolve that, and run the command again";
const FREE_SPACE: &str = "free space on the target or raise its quota, and run the command again";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// A retry may succeed.
    Transient,
    /// The operator has to act.
    Lasting,
    /// The mirror cannot continue the source's log.
    Diverged,
}

/// What decides a command's exit code and its JSON error kind.
#[derive(Clone, Debug)]
pub enum Cause {
    /// The command line is invalid.
    Usage,
    /// A file or a connection to the other system has failed.
    Io,
    /// Lockgate has failed.
    Client(Box<ClientError>),
    /// The reader of the output has left.
    OutputClosed,
    /// Anything else.
    Other,
}

/// A failure, with its remedy.
#[derive(Clone, Debug)]
pub struct Fault {
    pub(crate) kind: Kind,
    /// See its type.
    pub cause: Cause,
    pub(crate) problem: String,
    /// Empty if the problem includes it.
    remedy: &'static str,
}

impl Fault {
    /// A lasting fault whose message includes its remedy.
    pub fn new(cause: Cause, message: impl Into<String>) -> Self {
        Self { cause, ..Self::lasting(message, "") }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Cause::Usage, message)
    }

    /// Rejected credentials and certificates need the operator. Other errors are transient.
    pub(crate) fn io(what: impl fmt::Display) -> impl FnOnce(io::Error) -> Self {
        use io::ErrorKind::{InvalidData, NotFound, PermissionDenied};
        move |error| {
            let is_lasting = matches!(error.kind(), PermissionDenied | InvalidData | NotFound);
            let kind = if is_lasting { Kind::Lasting } else { Kind::Transient };
            Self { kind, ..Self::new(Cause::Io, format!("{what}: {error}")) }
        }
    }

    /// A transient fault that a longer timeout does not resolve, such as another copier's work.
    pub(crate) fn interrupted(message: impl Into<String>) -> Self {
        Self { remedy: "", ..Self::transient(message) }
    }

    pub(crate) fn with_remedy(self, remedy: &'static str) -> Self {
        Self { remedy, ..self }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.remedy == FREE_SPACE
    }

    pub(crate) fn transient(problem: impl Into<String>) -> Self {
        let remedy = "resolve that or raise --timeout, and run the command again";
        Self { kind: Kind::Transient, problem: problem.into(), remedy, cause: Cause::Other }
    }

    pub(crate) fn lasting(problem: impl Into<String>, remedy: &'static str) -> Self {
        Self { kind: Kind::Lasting, problem: problem.into(), remedy, cause: Cause::Other }
    }

    pub(crate) fn diverged(problem: impl Into<String>) -> Self {
        let remedy = "replace the mirror with `migrate copy --recopy --topic NAME`, or keep its records with \
                      `migrate finish --force --topic NAME`";
        Self { kind: Kind::Diverged, problem: problem.into(), remedy, cause: Cause::Other }
    }

    pub(crate) fn in_partition(self, partition: u32) -> Self {
        Self { problem: format!("partition {partition}: {}", self.problem), ..self }
    }

    pub(crate) fn finding(&self, subject: impl Into<String>) -> Finding {
        Finding::error(subject, &self.problem, if self.remedy.is_empty() { RESOLVE } else { self.remedy })
    }
}

impl From<ClientError> for Fault {
    fn from(error: ClientError) -> Self {
        use ErrorKind::{OffsetOutOfRange, QuotaExceeded, StorageFull, TopicExists, VersionMismatch};
        let problem = match &error {
            // The client's own message assumes that a request which is safe to resend has had no effect.
            ClientError::Unavailable { after, last } => {
                format!("the target: timed out after {} ms: {last}", after.as_millis())
            }
            _ => format!("the target: {error}"),
        };
        let fault = match &error {
            ClientError::Refused(error) if matches!(error.kind, QuotaExceeded | StorageFull) => {
                Self { remedy: FREE_SPACE, ..Self::transient(problem) }
            }
            ClientError::Refused(error) if matches!(error.kind, OffsetOutOfRange | TopicExists | VersionMismatch) => {
                Self::transient(problem)
            }
            ClientError::Refused(_)
            | ClientError::InvalidArgument(_)
            | ClientError::RecordTooLarge { .. }
            | ClientError::Protocol(_)
            | ClientError::Closed => Self::lasting(problem, RESOLVE),
            _ => Self::transient(problem),
        };
        Self { cause: Cause::Client(Box::new(error)), ..fault }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.remedy {
            "" => f.write_str(&self.problem),
            remedy => write!(f, "{}; {remedy}", self.problem),
        }
    }
}

impl std::error::Error for Fault {}
