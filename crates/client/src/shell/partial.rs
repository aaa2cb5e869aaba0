//! Listings that ask every partition of a topic, and do not fail for one that is unavailable.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::error::ClientError;

/// How long a listing waits for the first partition, and then for the others. It covers a leader election.
const GRACE: Duration = Duration::from_secs(5);

/// The results of the partitions that responded within 5 s of the first. If none responds in 5 s, all are unavailable.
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
    let mut deadline = Instant::now() + GRACE;
    while let Ok(Some(joined)) = timeout_at(deadline, pending.join_next()).await {
        match joined.map_err(|_| ClientError::Closed)? {
            (partition, Ok(result)) => {
                if available.is_empty() {
                    deadline = Instant::now() + GRACE;
                }
                available.insert(partition, result);
            }
            (_, Err(ClientError::Unavailable { .. })) => {}
            (_, Err(error)) => return Err(error),
        }
    }
    let unavailable = (0..count).filter(|partition| !available.contains_key(partition)).collect();
    Ok(Partial { available, unavailable })
}
