//! Private brokers and forwarding, tested with real processes.

mod capture;
mod commands;
mod deployment;
mod faults;
mod metrics;
mod network;
mod visibility;

use serde_json::Value;

/// Creates single-partition topics until one is led by a node that `is_wanted` accepts, and returns its name.
///
/// Placement spreads preferred leaders over the nodes, and no command chooses one. `run` runs a client command.
fn topic_led_by(run: impl Fn(&[&str]) -> String, replicas: &str, is_wanted: impl Fn(usize) -> bool) -> String {
    let is_led_as_wanted = |topic: &String| {
        run(&["topic", "create", topic, "--replicas", replicas]);
        let mut leader = None;
        crate::support::wait_until("the new topic has a leader", || {
            let description: Value = serde_json::from_str(&run(&["topic", "describe", topic, "--json"])).unwrap();
            leader = description["partitions"][0]["leader"].as_u64();
            leader.is_some()
        });
        is_wanted(leader.unwrap() as usize)
    };
    (1..=12).map(|number| format!("t{number}")).find(is_led_as_wanted).expect("no topic got the wanted leader")
}
