//! Long key-ordered jobs behind a gateway, while the cluster changes under them.

use std::fs;
use std::time::Duration;

use crate::support::members::Members;
use crate::support::{Running, bound, wait_until};

const KEYS: usize = 12;
const GATEWAY: u32 = 1;

fn leaders(members: &Members) -> Vec<u64> {
    let topic = members.json("topic describe q");
    topic["partitions"].as_array().unwrap().iter().filter_map(|partition| partition["leader"].as_u64()).collect()
}

/// Each key has one job per fault. A job runs for `job_time`, and then until its fault is over.
fn run_through_faults(job_time: Duration, lease: &str, grace: Duration) {
    let grace = format!("{}s", grace.as_secs());
    let private = [("LOCKGATE_SESSIONS_RECONNECT_GRACE", grace.as_str()), ("LOCKGATE_BROKER_VISIBILITY", "private")];
    let mut members = Members::found(&private[..1]);
    members.join([2, 3], &private);
    members.settle();
    members.run(&format!("queue create q --partitions 8 --set ordering=key --set lease_ms={lease}"));
    members.settle();
    let faults: [&dyn Fn(&mut Members); 3] = [
        &|members| {
            for node in [3, 2, GATEWAY] {
                members.stop(node);
                members.restart(node);
                members.settle();
            }
        },
        &|members| {
            members.join([4], &private);
            members.until("the new node leads a partition", |_| leaders(members).contains(&4));
            members.settle();
        },
        &|members| {
            let leader = leaders(members).into_iter().find(|node| *node > GATEWAY.into()).unwrap();
            members.kill(leader as u32);
            wait_until("every partition has a leader", || members.output("queue stats q").status.success());
        },
    ];
    let jobs: String = (0..faults.len()).flat_map(|job| (0..KEYS).map(move |key| format!("{key}:{job}\n"))).collect();
    members.produce("q --key-separator :", &jobs);

    let script = format!(
        "job=$(cat); log=key$LOCKGATE_KEY; echo $LOCKGATE_FENCING >> fencing$LOCKGATE_KEY
        echo start $job attempt $LOCKGATE_ATTEMPT >> $log; sleep {}
        while [ -e $log ] && [ ! -e go$job ]; do sleep 0.3; done; echo end $job >> $log",
        job_time.as_secs()
    );
    // Half of the slots are idle, and would start a job that is delivered twice.
    let _workers = [(); 3].map(|()| {
        let mut worker = members.command(&["queue", "work", "q", "--concurrency", "8", "--", "sh", "-c", &script]);
        Running(worker.env("LOCKGATE_SERVER", &members.broker(GATEWAY).client).spawn().unwrap())
    });
    let directory = members.clients.path().to_owned();
    let read = |name: &str, key: usize| fs::read_to_string(directory.join(format!("{name}{key}"))).unwrap_or_default();
    let expect = |log: &str| {
        for key in 0..KEYS {
            wait_until(&format!("key {key} has logged {log}"), || read("key", key).len() >= log.len());
            assert_eq!(read("key", key), log, "key {key}");
        }
    };
    let mut log = String::new();
    for (job, fault) in faults.iter().enumerate() {
        log += &format!("start {job} attempt 1\n");
        expect(&log);
        let started = std::time::Instant::now();
        fault(&mut members);
        std::thread::sleep(job_time.saturating_sub(started.elapsed()));
        fs::write(directory.join(format!("go{job}")), "").unwrap();
        log += &format!("end {job}\n");
    }
    wait_until("all jobs are acknowledged", || {
        members.json("queue stats q")["groups"][0]["acked"] == KEYS * faults.len()
    });
    expect(&log);
    for key in 0..KEYS {
        let numbers: Vec<u64> = read("fencing", key).lines().map(|line| line.parse().unwrap()).collect();
        assert!(numbers.is_sorted_by(|a, b| a < b), "key {key}: {numbers:?}");
    }
}

/// No lease or grace ends here, however slow the machine is.
#[test]
fn each_job_runs_once_through_a_rolling_restart_a_rebalance_and_a_killed_leader() {
    run_through_faults(Duration::ZERO, "1h", bound(60).min(Duration::from_secs(300)));
}

#[test]
#[ignore = "takes over three minutes; run .ci/soak long-jobs"]
fn sixty_second_jobs_run_once_with_the_default_lease_and_grace() {
    run_through_faults(Duration::from_secs(60), "30s", Duration::from_secs(5));
}
