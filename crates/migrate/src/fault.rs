//! Why a step has failed, and whether to repeat it.

use std::fmt;
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use lockgate_client::{ClientError, ErrorKind};
use lockgate_wire::batch::BatchError;

use crate::Finding;

pub(crate) type Result<T> = std::result::Result<T, Fault>;

/// Between retries, and between polls of an idle source.
pub(crate) const PAUSE: Duration = Duration::from_millis(100);
/// A shorter outage, such as a leader election, is not reported.
const REPORT_AFTER: Duration = Duration::from_secs(2);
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

/// A failure, with its remedy.
#[derive(Clone, Debug)]
pub struct Fault {
    pub(crate) kind: Kind,
    problem: String,
    remedy: &'static str,
}

impl Fault {
    pub(crate) fn transient(problem: impl Into<String>) -> Self {
        let remedy = "resolve that or raise --timeout, and run the command again";
        Self { kind: Kind::Transient, problem: problem.into(), remedy }
    }

    pub(crate) fn lasting(problem: impl Into<String>, remedy: &'static str) -> Self {
        Self { kind: Kind::Lasting, problem: problem.into(), remedy }
    }

    pub(crate) fn diverged(problem: impl Into<String>) -> Self {
        let remedy = "replace the mirror with `migrate copy --recopy --topic NAME`, or keep its records with \
                      `migrate finish --force --topic NAME`";
        Self { kind: Kind::Diverged, problem: problem.into(), remedy }
    }

    pub(crate) fn in_partition(self, partition: u32) -> Self {
        Self { problem: format!("partition {partition}: {}", self.problem), ..self }
    }

    pub(crate) fn finding(&self, subject: impl Into<String>) -> Finding {
        Finding::error(subject, &self.problem, self.remedy)
    }
}

/// Fails on an error code of the source.
pub(crate) fn check_code(code: i16, action: &str) -> Result<()> {
    use ResponseError as Code;
    let Some(error) = Code::try_from_code(code) else { return Ok(()) };
    let problem = format!("the source failed to {action}: {error:?}");
    Err(match error {
        Code::TopicAuthorizationFailed => {
            Fault::lasting(problem, "allow the source's user Read and DescribeConfigs on the topic, or --exclude it")
        }
        Code::GroupAuthorizationFailed => {
            Fault::lasting(problem, "allow the source's user Describe on every group, or use --no-groups")
        }
        Code::ClusterAuthorizationFailed => {
            Fault::lasting(problem, "allow the source's user Describe on the cluster, or use --no-acls")
        }
        // The partition's next offsets show what has happened.
        Code::OffsetOutOfRange | Code::UnknownServerError => Fault::transient(problem),
        _ if error.is_retriable() => Fault::transient(problem),
        _ => Fault::lasting(problem, "check the source's log"),
    })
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
        let is_transient = match &error {
            ClientError::Refused(error) if matches!(error.kind, QuotaExceeded | StorageFull) => {
                return Self { remedy: FREE_SPACE, ..Self::transient(problem) };
            }
            ClientError::Refused(error) => {
                matches!(error.kind, OffsetOutOfRange | TopicExists | VersionMismatch)
            }
            ClientError::InvalidArgument(_) | ClientError::Protocol(_) | ClientError::Closed => false,
            _ => true,
        };
        if is_transient {
            Self::transient(problem)
        } else {
            Self::lasting(problem, "resolve that, and run the command again")
        }
    }
}

impl From<BatchError> for Fault {
    fn from(error: BatchError) -> Self {
        Self::lasting(
            format!("a batch is unreadable: {error}"),
            "repair or delete it in the source, or --exclude the topic",
        )
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.problem, self.remedy)
    }
}

impl std::error::Error for Fault {}

/// The transient failures of one step since it last succeeded.
#[derive(Clone, Default)]
pub(crate) struct Outage(Option<(Instant, Fault)>);

impl Outage {
    /// Records an attempt. `None` asks for a retry; an outage that has reached `limit` is an error.
    pub(crate) fn record<T>(&mut self, started: Instant, result: Result<T>, limit: Duration) -> Result<Option<T>> {
        let (since, earlier) = self.0.take().map_or((started, None), |(since, fault)| (since, Some(fault)));
        // Rejected appends count against a rate quota, so their retries may only time out.
        let full = earlier.filter(|earlier| earlier.remedy == FREE_SPACE);
        match result.map_err(|fault| full.filter(|_| fault.kind == Kind::Transient).unwrap_or(fault)) {
            Err(fault) if fault.kind == Kind::Transient && since.elapsed() < limit => {
                self.0 = Some((since, fault));
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    pub(crate) fn is_ongoing(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn finding(&self, subject: &str) -> Option<Finding> {
        let (_, fault) = self.0.as_ref().filter(|(since, _)| since.elapsed() >= REPORT_AFTER)?;
        Some(Finding::outage(subject, &fault.problem))
    }
}

/// Repeats a step while it fails transiently, for up to `limit`.
pub(crate) async fn retry<T>(limit: Duration, mut step: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let mut outage = Outage::default();
    loop {
        if let Some(done) = outage.record(Instant::now(), step().await, limit)? {
            return Ok(done);
        }
        tokio::time::sleep(PAUSE).await;
    }
}
