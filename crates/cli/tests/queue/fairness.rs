//! How slow jobs spread over workers, and a slow worker's time over partitions.

use std::collections::BTreeSet;
use std::time::Duration;

use lockgate_client::WorkerConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::{BLOCKING, Fixture, connect, next, numbers};

const PARTITIONS: usize = 6;

/// The lease outlasts the test, so only the throttle returns a prefetched message.
fn fixture() -> Fixture {
    Fixture::new(&format!("--partitions {PARTITIONS} --set lease_ms=1h"))
}

fn fill(fixture: &Fixture, per_partition: u64) {
    for partition in 0..PARTITIONS {
        fixture.pipe(&format!("queue put q --partition {partition}"), &numbers(per_partition));
    }
}

#[test]
fn six_workers_run_six_slow_jobs_at_once_whenever_they_join() {
    for early in [6, 1] {
        let fixture = fixture();
        let script = format!("echo $LOCKGATE_ATTEMPT $LOCKGATE_REDELIVERED >> flags; {BLOCKING}");
        let mut workers: Vec<_> = (0..early).map(|_| fixture.work("", &script)).collect();
        fixture.wait_for("q", "workers", early);
        fill(&fixture, 1);
        workers.resize_with(6, || fixture.work("", &script));
        fixture.wait_for_starts(6);
        fixture.release();
        fixture.wait_for("q", "acked", 6);
        assert_eq!(fixture.lines("flags"), ["1 false"; 6]);
    }
}

#[test]
fn the_prefetch_bounds_a_busy_worker_over_all_partitions() {
    let fixture = fixture();
    fill(&fixture, 10);
    fixture.fails("queue work q --concurrency 2 --prefetch 1 -- true", 2, "--prefetch is 1");
    let _worker = fixture.work("--concurrency 2 --prefetch 8", BLOCKING);
    fixture.wait_for_starts(2);
    fixture.wait_for("q", "leased", 8);
    fixture.release();
    fixture.wait_for("q", "acked", 60);
    assert_eq!(fixture.lines("started").len(), 60);
}

/// Relays one connection to the broker and delays its requests. Returns the address to connect to.
async fn distant(fixture: &Fixture, delay: Duration) -> String {
    let listener = TcpListener::bind((fixture.scratch.host.as_str(), 0)).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let broker = TcpStream::connect(&fixture.broker.client).await.unwrap();
    tokio::spawn(async move {
        let client = listener.accept().await.unwrap().0;
        client.set_nodelay(true).and(broker.set_nodelay(true)).unwrap();
        let ((mut requests, mut client), (mut responses, mut broker)) = (client.into_split(), broker.into_split());
        tokio::spawn(async move { tokio::io::copy(&mut responses, &mut client).await });
        let mut buffer = vec![0; 1 << 16];
        while let Ok(bytes @ 1..) = requests.read(&mut buffer).await {
            tokio::time::sleep(delay).await;
            drop(broker.write_all(&buffer[..bytes]).await);
        }
    });
    address
}

#[tokio::test]
async fn one_slow_worker_starves_no_partition_even_over_a_slow_link() {
    const BACKLOG: u64 = 60;
    for delay_ms in [0, 60] {
        let fixture = fixture();
        fill(&fixture, BACKLOG);
        let client = connect(&distant(&fixture, Duration::from_millis(delay_ms)).await).await;
        let mut worker = client.worker("q", WorkerConfig::default().with_prefetch(1)).await.unwrap();
        let mut served = Vec::new();
        while BTreeSet::from_iter(&served).len() < PARTITIONS {
            assert!(served.len() < BACKLOG as usize, "{served:?}");
            let message = next(&mut worker).await;
            served.push(message.partition());
            tokio::time::sleep(Duration::from_millis(150)).await;
            message.ack().await.unwrap();
        }
    }
}
