//! The load that every broker gets: as many unanswered requests as allowed, each a record, until all are answered.

use std::future::Future;
use std::time::Instant;

use futures_util::stream::{FuturesUnordered, StreamExt};
use hdrhistogram::Histogram;

use crate::Result;

/// What is published.
#[derive(Clone, Copy)]
pub struct Load {
    /// How many records.
    pub records: usize,
    /// Bytes of each.
    pub size: usize,
    /// Unanswered requests at a time.
    pub in_flight: usize,
    /// Unacknowledged messages that a queue's worker may have.
    pub prefetch: u16,
}

/// What came of it. In a closed loop a request is due when one before it was answered, which is when it is sent.
pub struct Measured {
    /// Answered records.
    pub per_second: f64,
    /// Median time until the answer.
    pub p50_us: u64,
    /// The same for the slowest hundredth.
    pub p99_us: u64,
}

/// Publishes by `publish`, which gives a future that ends with the answer.
pub async fn publish<F, A>(load: Load, mut publish: F) -> Result<Measured>
where
    F: AsyncFnMut() -> Result<A>,
    A: Future<Output = Result<()>>,
{
    let mut latency_us = Histogram::<u64>::new(3)?;
    let mut under_way = FuturesUnordered::new();
    let begin = Instant::now();
    for _ in 0..load.records {
        if under_way.len() >= load.in_flight {
            let answered: Option<Result<u64>> = under_way.next().await;
            latency_us.record(answered.transpose()?.unwrap_or(0))?;
        }
        let due = Instant::now();
        let answer = publish().await?;
        under_way.push(async move {
            answer.await?;
            Ok(due.elapsed().as_micros() as u64)
        });
    }
    while let Some(answered) = under_way.next().await {
        latency_us.record(answered?)?;
    }
    Ok(Measured {
        per_second: rate(load.records, begin),
        p50_us: latency_us.value_at_quantile(0.5),
        p99_us: latency_us.value_at_quantile(0.99),
    })
}

/// How many a second since `begin`.
pub fn rate(records: usize, begin: Instant) -> f64 {
    records as f64 / begin.elapsed().as_secs_f64()
}
