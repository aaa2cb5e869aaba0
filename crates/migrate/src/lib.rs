//! Copies a Kafka cluster's topics, group offsets and ACLs to Lockgate. The source is only read.
//!
//! The copier is a client of both sides. Its progress is the target's state, so it resumes on any machine, and two
//! copiers do no harm. A [`Migration`] works in rounds: it reconciles the topics, and gives each partition a turn. A slow
//! turn continues beside the following rounds. Everything runs on one thread.

mod acls;
mod check;
mod compare;
mod expiry;
mod fault;
mod finding;
mod finish;
mod groups;
mod lanes;
mod migration;
mod options;
mod partition;
mod periodic;
mod report;
mod round;
mod settings;
mod source;
mod target;
mod task;
mod topic;
mod topics;
mod verify;

pub use crate::check::check;
pub use crate::fault::Fault;
pub use crate::finding::{Finding, Severity};
pub use crate::finish::{finish, force_finish};
pub use crate::migration::{CopyMode, Migration};
pub use crate::options::{Mechanism, Selection, SourceConfig};
pub use crate::report::{Report, TopicReport, TopicState};
pub use crate::target::Target;
pub use crate::verify::verify;

/// Partitions, topics or groups that are handled at a time. This bounds the memory and the connections per broker.
const CONCURRENCY: usize = 16;

/// Runs the tasks, [`CONCURRENCY`] at a time. The results are in no particular order.
async fn concurrently<T>(tasks: impl IntoIterator<Item = impl Future<Output = T>>) -> Vec<T> {
    use futures_util::{StreamExt, stream};
    stream::iter(tasks).buffer_unordered(CONCURRENCY).collect().await
}

fn unix_ms() -> i64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as i64)
}
