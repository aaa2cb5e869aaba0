//! Listings that ask every partition of a topic, and do not fail for one that is unavailable.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::error::ClientError;

/// How long a listing waits for the other partitions after the first has responded. It covers a leader election.
const GRACE: Duration = Duration::from_secs(5);

/// The results of the partitions that responded within 5 s of the first. If none responds, the listing fails instead.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct Partial<T> {
    /// The results by partition.
    pub available: BTreeMap<u32, T>,
    /// The other partitions, in ascending order.
    pub unavailable: Vec<u32>,
}

/// Sends a request to each of `count` partitions concurrently.
pub(super) async fn gather<T, F>(count: u32, request: impl Fn(u32) -> F) -> Result<Partial<T>, ClientError>
where
    T: Send + 'static,
    F: Future<Output = Result<T, ClientError>> + Send + 'static,
{
    let mut pending = JoinSet::new();
    for partition in 0..count {
        let response = request(partition);
        pending.spawn(async move { (partition, response.await) });
    }
    let mut available = BTreeMap::new();
    let mut deadline: Option<Instant> = None;
    loop {
        let next = match deadline {
            Some(deadline) => timeout_at(deadline, pending.join_next()).await.ok().flatten(),
            None => pending.join_next().await,
        };
        let Some(joined) = next else { break };
        match joined.map_err(|_| ClientError::Closed)? {
            (partition, Ok(result)) => {
                available.insert(partition, result);
                deadline = deadline.or_else(|| Some(Instant::now() + GRACE));
            }
            (_, Err(ClientError::Unavailable { .. })) if !available.is_empty() => {}
            (_, Err(error)) => return Err(error),
        }
    }
    let unavailable = (0..count).filter(|partition| !available.contains_key(partition)).collect();
    Ok(Partial { available, unavailable })
}
