//! Whatever happens to the nodes of a cluster, one at a time or several: what was acknowledged is there once, at its place, and
//! readers got all of it in order.
//!
//! `LOCKGATE_CHAOS_SECONDS` (20) says for how long, `LOCKGATE_CHAOS_SEED` repeats the choices of a run, though not its timing.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::cluster::{Cluster, NODES, nodes, pairs};
use super::disk::Disk;
use super::links::Condition;
use crate::support::not_run::not_run;
use crate::support::traffic::{Extent, Traffic};
use crate::support::{Random, bound, number_from_env, wait_until};

/// What is acknowledged between two rounds at least: everything goes on once all is well again.
const RECORDS_A_ROUND: u64 = 300;
/// The longest that a node stands still, or a way is broken.
const HARM_MS: u64 = 3_000;

/// What happens to a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Harm {
    /// `kill -9`.
    Killed,
    /// The same, and what the node had not synced is gone. Only where nodes have disks that can lose their power.
    PoweredOff,
    /// SIGTERM.
    Stopped,
    /// SIGSTOP, and SIGCONT after a while.
    HeldUp,
}

/// One, often; sometimes two; now and then all.
fn victims(random: &mut Random, have_disks: bool) -> Vec<(usize, Harm)> {
    let count = match random.below(10) {
        0 => NODES,
        1 | 2 => 2,
        _ => 1,
    };
    let first = random.below(NODES as u64) as usize;
    let killed_or_worse = if have_disks { Harm::PoweredOff } else { Harm::Killed };
    let harms = [Harm::Killed, killed_or_worse, Harm::Stopped, Harm::HeldUp];
    (first..first + count).map(|node| (node % NODES, harms[random.below(4) as usize])).collect()
}

/// Some of the ways between nodes, and how they are for a while: one of them, or all from and to a node, or none.
fn broken_ways(random: &mut Random) -> Vec<((usize, usize), Condition)> {
    let condition = [Condition::Slow, Condition::Silent, Condition::Cut][random.below(3) as usize];
    let node = random.below(NODES as u64) as usize;
    let other = (node + 1 + random.below(NODES as u64 - 1) as usize) % NODES;
    let is_broken = |(from, to): &(usize, usize)| [*from, *to].contains(&node);
    match random.below(4) {
        0 => vec![((node, other), condition)],
        1 => pairs().filter(is_broken).map(|way| (way, condition)).collect(),
        _ => Vec::new(),
    }
}

fn pause(random: &mut Random, most_ms: u64) {
    std::thread::sleep(Duration::from_millis(random.below(most_ms)));
}

fn harm(cluster: &mut Cluster, disks: &[Disk], random: &mut Random) {
    let (ways, victims) = (broken_ways(random), victims(random, !disks.is_empty()));
    println!("ways {ways:?}, nodes {victims:?}");
    ways.iter().for_each(|(way, condition)| cluster.link(*way, *condition));
    // Sometimes the ways alone are harmed.
    let is_spared = !ways.is_empty() && random.below(2) == 0;
    let victims = if is_spared { Vec::new() } else { victims };
    for (node, harm) in &victims {
        match harm {
            Harm::Killed => cluster.kill(*node),
            Harm::PoweredOff => {
                cluster.kill(*node);
                disks[*node].power_off();
            }
            Harm::Stopped => cluster.signal(*node, Signal::TERM),
            Harm::HeldUp => cluster.signal(*node, Signal::STOP),
        }
        pause(random, 100);
    }
    pause(random, HARM_MS);
    let of = |wanted: Harm| victims.iter().filter(move |(_, harm)| *harm == wanted).map(|(node, _)| *node);
    of(Harm::HeldUp).for_each(|node| cluster.signal(node, Signal::CONT));
    cluster.heal();
    of(Harm::Killed).chain(of(Harm::PoweredOff)).for_each(|node| cluster.begin_again(node));
    for node in of(Harm::Stopped) {
        cluster.wait_for_end(node);
        cluster.begin_again(node);
    }
    cluster.wait_until_ready();
}

async fn harm_again_and_again(seconds: u64, mut random: Random) {
    let nodes = nodes();
    let disks = nodes.iter().map(Disk::new).collect::<Result<Vec<_>, _>>().unwrap_or_else(|reason| {
        not_run(&format!("nodes that lose their power: takes root, loop devices and mkfs.ext4: {reason}"));
        Vec::new()
    });
    let mut cluster = Cluster::start(&nodes).await;
    let extent = Extent { producers: 2, readers: 2, pause: Some(Duration::from_millis(3)), timeout: bound(120) };
    let traffic = Traffic::begin(&cluster.clients(), extent).await;
    let (begin, mut rounds) = (Instant::now(), 0);
    while begin.elapsed() < Duration::from_secs(seconds) {
        harm(&mut cluster, &disks, &mut random);
        rounds += 1;
        let target = traffic.acknowledged() + RECORDS_A_ROUND;
        wait_until("records are acknowledged again", || traffic.acknowledged() >= target);
    }
    let account = traffic.end().await;
    // The replicas that lead next have the same.
    (0..NODES).for_each(|node| cluster.kill(node));
    disks.iter().for_each(Disk::power_off);
    (0..NODES).for_each(|node| cluster.begin_again(node));
    cluster.wait_until_ready();
    account.read_again(&cluster.clients()).await;
    println!("{} records, {rounds} rounds", account.total());
}

#[test]
fn whatever_happens_to_nodes_and_the_ways_between_them_loses_doubles_and_reorders_nothing_acknowledged() {
    let seconds = number_from_env("LOCKGATE_CHAOS_SECONDS", 20);
    let random = Random::from_env("LOCKGATE_CHAOS_SEED");
    tokio::runtime::Runtime::new().unwrap().block_on(harm_again_and_again(seconds, random));
}
