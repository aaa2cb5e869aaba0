//! A broker that is stopped in order and started again under full load, as in every deployment: no producer fails, and what they
//! were told is true.

use rustix::process::Signal;

use crate::support::traffic::{Extent, Traffic};
use crate::support::{Broker, Scratch, bound, number_from_env, wait_until};

/// What is acknowledged between two restarts at least.
const RECORDS_A_ROUND: u64 = 20_000;

async fn restart_again_and_again(scratch: &Scratch, mut broker: Broker, rounds: u64) {
    let extent = Extent { producers: 4, readers: 2, pause: None, timeout: bound(30) };
    let traffic = Traffic::begin(&[&broker.client], extent).await;
    for _ in 0..rounds {
        let target = traffic.acknowledged() + RECORDS_A_ROUND;
        wait_until("records are acknowledged", || traffic.acknowledged() >= target);
        broker.signal(Signal::TERM);
        wait_until("the broker ends", || broker.ended().is_some());
        assert_eq!(broker.ended().unwrap().code(), Some(0), "{}", broker.log());
        broker = broker.start_again(scratch);
    }
    println!("{} records, {rounds} restarts", traffic.end().await.total());
}

#[test]
fn restarts_in_order_under_full_load_fail_no_producer_and_lose_double_and_reorder_nothing() {
    let rounds = number_from_env("LOCKGATE_RESTARTS", 5);
    let scratch = Scratch::new();
    let broker = scratch.broker_with(&[("LOCKGATE_SHUTDOWN_PRE_DRAIN", "100ms")]);
    scratch.run(&broker, &["topic", "create", "t", "--partitions", "4"]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(restart_again_and_again(&scratch, broker, rounds));
}
