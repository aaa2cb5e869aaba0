//! `shards.cpu_allocation`, as the kernel sees it.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use crate::support::{Broker, Scratch, begin, wait_until};

/// A line of what the kernel writes about a thread.
fn field(status: &str, name: &str) -> String {
    let value = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(":\t"));
    value.unwrap_or_default().to_owned()
}

/// Something of what the kernel writes about each thread, by its name.
fn threads<T>(broker: &Broker, read: impl Fn(&str) -> T) -> BTreeMap<String, T> {
    let threads = fs::read_dir(format!("/proc/{}/task", broker.pid())).unwrap();
    let status = threads.filter_map(|thread| fs::read_to_string(thread.unwrap().path().join("status")).ok());
    status.map(|status| (field(&status, "Name"), read(&status))).collect()
}

#[test]
fn a_shard_stays_on_the_processor_that_it_was_given_and_the_node_serves() {
    let ours = field(&fs::read_to_string("/proc/self/status").unwrap(), "Cpus_allowed_list");
    let first = ours.split([',', '-']).next().unwrap();
    let scratch = Scratch::new();
    let broker = scratch.broker_with(&[("LOCKGATE_SHARDS_CPU_ALLOCATION", &format!("{first}-{first}"))]);
    let threads = threads(&broker, |status| field(status, "Cpus_allowed_list"));
    assert_eq!((threads["shard-0"].as_str(), threads["shard-0-journal"].as_str()), (first, first), "{threads:?}");
    assert!(!threads.contains_key("shard-1"), "one processor, one shard: {threads:?}");
    let words = format!("each shard is pinned to one of CPUs {first}");
    assert!(broker.log().contains(&words), "{}", broker.log());
    scratch.run(&broker, &["topic", "create", "t"]);
}

#[test]
fn a_shard_that_has_a_processor_to_itself_and_leaves_one_to_others_stays_awake_while_there_is_work_and_then_sleeps() {
    let scratch = Scratch::new();
    let settings = [("LOCKGATE_SHARDS_CPU_ALLOCATION", "2"), ("LOCKGATE_SHARDS_COUNT", "1")];
    let broker = scratch.broker_with(&settings);
    let vigils = || broker.metric("lockgate_shard_vigils_total");
    wait_until("it stays awake", || {
        scratch.run(&broker, &["topic", "list"]);
        vigils() > 0.0
    });
    let sleeps = || {
        let shard = threads(&broker, |status| (field(status, "State"), field(status, "voluntary_ctxt_switches")));
        shard["shard-0"].clone()
    };
    wait_until("it sleeps from one look to the next", || {
        let before = sleeps();
        std::thread::sleep(Duration::from_millis(20));
        before.0.starts_with('S') && before == sleeps()
    });
}

#[test]
fn a_processor_that_is_not_there_is_an_error_of_the_configuration_and_nothing_is_made() {
    let scratch = Scratch::new();
    let (status, log) = begin(&scratch, &[("LOCKGATE_SHARDS_CPU_ALLOCATION", "1023-1023")]).outcome().err().unwrap();
    assert_eq!(status.code(), Some(1), "{log}");
    let words = "LOCKGATE_SHARDS_CPU_ALLOCATION: shards.cpu_allocation: 1023-1023 cannot be satisfied: this process \
         may not use CPU 1023";
    assert!(log.contains(words), "{log}");
}
