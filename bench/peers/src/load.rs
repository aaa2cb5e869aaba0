//! The closed-loop load: one record per request, with a fixed number of requests in flight.

use std::future::Future;
use std::time::{Duration, Instant};

use futures_util::stream::{FuturesUnordered, StreamExt};
use hdrhistogram::Histogram;

use crate::Result;

/// When a measurement ends.
#[derive(Clone, Copy)]
pub enum Limit {
    Records(usize),
    Seconds(u64),
}

/// The workload of one measurement.
#[derive(Clone, Copy)]
pub struct Load {
    pub limit: Limit,
    /// Seconds of publishing before the measurement.
    pub warmup: u64,
    /// Bytes per record.
    pub size: usize,
    /// Unacknowledged records at a time.
    pub in_flight: usize,
    /// Unacknowledged deliveries that a queue's worker may hold.
    pub prefetch: u16,
    /// Whether a reader then reads as many records as were measured.
    pub read: bool,
}

/// Throughput and acknowledgement latency.
pub struct Published {
    pub records: usize,
    pub per_second: f64,
    pub p50_us: u64,
    pub p99_us: u64,
}

/// The result of one measurement.
pub struct Measured {
    /// The broker's version.
    pub version: String,
    pub published: Published,
    pub read_per_second: Option<f64>,
}

/// Warms up, then measures. `send` submits one record and returns a future of its acknowledgement.
pub async fn publish<F, A>(load: Load, mut send: F) -> Result<Published>
where
    F: AsyncFnMut() -> Result<A>,
    A: Future<Output = Result<()>>,
{
    run(Limit::Seconds(load.warmup), load.in_flight, &mut send).await?;
    run(load.limit, load.in_flight, &mut send).await
}

async fn run<F, A>(limit: Limit, in_flight: usize, send: &mut F) -> Result<Published>
where
    F: AsyncFnMut() -> Result<A>,
    A: Future<Output = Result<()>>,
{
    let mut latency_us = Histogram::<u64>::new(3)?;
    let mut pending = FuturesUnordered::new();
    let mut records = 0;
    let start = Instant::now();
    loop {
        if pending.len() >= in_flight {
            let acknowledged: Option<Result<u64>> = pending.next().await;
            latency_us.record(acknowledged.transpose()?.unwrap_or(0))?;
        }
        let due = Instant::now();
        match limit {
            Limit::Records(limit) if records >= limit => break,
            Limit::Seconds(limit) if due - start >= Duration::from_secs(limit) => break,
            _ => records += 1,
        }
        let acknowledgement = send().await?;
        pending.push(async move {
            acknowledgement.await?;
            Ok(due.elapsed().as_micros() as u64)
        });
    }
    while let Some(acknowledged) = pending.next().await {
        latency_us.record(acknowledged?)?;
    }
    Ok(Published {
        records,
        per_second: rate(records, start),
        p50_us: latency_us.value_at_quantile(0.5),
        p99_us: latency_us.value_at_quantile(0.99),
    })
}

/// Records per second since `start`.
pub fn rate(records: usize, start: Instant) -> f64 {
    records as f64 / start.elapsed().as_secs_f64()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn the_load_sends_every_record_and_fills_but_never_exceeds_the_window() {
        let load = Load { limit: Limit::Records(100), warmup: 0, size: 1, in_flight: 7, prefetch: 1, read: false };
        let (sent, acknowledged, widest) = (&Cell::new(0), &Cell::new(0), &Cell::new(0));
        let published = publish(load, async || {
            sent.set(sent.get() + 1);
            widest.set(widest.get().max(sent.get() - acknowledged.get()));
            Ok(async move {
                acknowledged.set(acknowledged.get() + 1);
                Ok(())
            })
        });
        assert_eq!((published.await.unwrap().records, acknowledged.get(), widest.get()), (100, 100, 7));
    }
}
