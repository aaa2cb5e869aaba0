//! The faults that Kafka's error codes and unreadable batches stand for.

use kafka_protocol::ResponseError;
use lockgate_wire::batch::BatchError;

use crate::fault::{Fault, Result};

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

impl From<BatchError> for Fault {
    fn from(error: BatchError) -> Self {
        Self::lasting(
            format!("a batch is unreadable: {error}"),
            "repair or delete it in the source, or --exclude the topic",
        )
    }
}
