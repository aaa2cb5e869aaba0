//! Which processors shards run on: `shards.cpu_allocation`.
//!
//! A shard is a thread with a core of its own. What the setting says is checked with the rest of the configuration; which
//! processors that means is a function of what this machine has and lets the process use ([`Topology`]).

mod allocation;
mod topology;

use std::fmt;
use std::io;
use std::sync::Arc;

use lockgate_wire::ShardId;
use rustix::thread::{CpuSet, sched_setaffinity};

pub use self::allocation::CpuAllocation;
use self::allocation::ranges;
pub use self::topology::{Cpu, Topology};

impl CpuAllocation {
    /// The processors that it means on this machine, in the order in which shards get them, at least one; or why it
    /// cannot be had.
    pub(crate) fn cpus(&self, topology: &Topology) -> Result<Vec<u32>, String> {
        let refuse = |problem: String| Err(format!("{self} cannot be satisfied: {problem}"));
        let all = &topology.cpus;
        let cpus: Vec<u32> = match self {
            Self::All => all.iter().map(|cpu| cpu.id).collect(),
            Self::Count(count) => {
                if usize::from(*count) > all.len() {
                    return refuse(format!("this process may use {} CPUs ({topology})", all.len()));
                }
                all.iter().map(|cpu| cpu.id).take(usize::from(*count)).collect()
            }
            Self::Listed(ids) => {
                if let Some(id) = ids.iter().find(|id| all.iter().all(|cpu| cpu.id != **id)) {
                    return refuse(format!("this process may not use CPU {id}, only {topology}"));
                }
                ids.iter().copied().collect()
            }
            Self::Numa { nodes, cores, no_ht } => {
                let there = topology.nodes();
                if let Some(node) = nodes.iter().flatten().find(|node| !there.contains(node)) {
                    return refuse(format!(
                        "there is no NUMA node {node} with CPUs for this process, only {}",
                        ranges(&there)
                    ));
                }
                let chosen = nodes.as_ref().unwrap_or(&there);
                let mut per_node = Vec::new();
                for node in chosen {
                    let cpus = topology.of_node(*node, *no_ht);
                    let wanted = cores.map_or(cpus.len(), usize::from);
                    if wanted > cpus.len() {
                        return refuse(format!("NUMA node {node} has {} CPUs available, not {wanted}", cpus.len()));
                    }
                    per_node.push(cpus[..wanted].to_vec());
                }
                in_turn(&per_node)
            }
        };
        if cpus.is_empty() { refuse("no CPU is available to this process".into()) } else { Ok(cpus) }
    }
}

/// One of each list after another, so that the shards are spread over the nodes however many there are.
fn in_turn(lists: &[Vec<u32>]) -> Vec<u32> {
    let longest = lists.iter().map(Vec::len).max().unwrap_or(0);
    (0..longest).flat_map(|at| lists.iter().filter_map(move |list| list.get(at).copied())).collect()
}

/// Where the threads of a node's shards run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    cpus: Arc<[u32]>,
    is_own: bool,
    /// There are more processors than shards.
    has_spare: bool,
}

impl Placement {
    /// Each of the shards stays on a processor of its own if there are enough; else they share all that they have.
    ///
    /// Where nobody said which (`all`), they are pinned only if they fill the machine: two brokers that both begin with its
    /// first processor, or two shards on one, would wait for each other beside processors that have nothing to do.
    pub(crate) fn new(allocation: &CpuAllocation, cpus: Vec<u32>, shards: u64) -> Self {
        let there = cpus.len() as u64;
        let is_own = if *allocation == CpuAllocation::All { shards == there } else { shards <= there };
        Self { cpus: cpus.into(), is_own, has_spare: shards < there }
    }

    /// Wherever this process may run.
    #[cfg(test)]
    pub(crate) fn here() -> Self {
        Self { cpus: Topology::here().cpus.iter().map(|cpu| cpu.id).collect(), is_own: false, has_spare: false }
    }

    /// Where the thread of this shard runs.
    pub(crate) fn of_shard(&self, shard: ShardId) -> &[u32] {
        let at = usize::from(shard.0);
        if self.is_own { self.cpus.get(at..=at).unwrap_or(&self.cpus) } else { &self.cpus }
    }

    /// Whether a shard may keep its processor busy with nothing: no other shard runs there, and what helps shards has another one.
    pub(crate) fn leaves_room(&self) -> bool {
        self.is_own && self.has_spare
    }

    /// Starts a thread that helps a shard: it runs where any of the shards may.
    pub(crate) fn spawn_helper(
        &self,
        name: String,
        body: impl FnOnce() + Send + 'static,
    ) -> io::Result<std::thread::JoinHandle<()>> {
        let cpus = self.cpus.clone();
        std::thread::Builder::new().name(name).spawn(move || {
            pin(&cpus);
            body();
        })
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cpus = ranges(&self.cpus.iter().copied().collect());
        if self.is_own {
            write!(f, "each shard is pinned to one of CPUs {cpus}")
        } else {
            write!(f, "shards share CPUs {cpus}")
        }
    }
}

/// Lets this thread run on these processors only. Threads that it starts inherit that. Where it is not allowed, the thread
/// runs where it did: that costs speed, nothing else.
pub(crate) fn pin(cpus: &[u32]) {
    let mut set = CpuSet::new();
    for cpu in cpus {
        set.set(*cpu as usize);
    }
    if let Err(error) = sched_setaffinity(None, &set) {
        tracing::debug!("cannot pin a thread to CPUs {cpus:?}: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two nodes of two cores of two threads each: node 0 has 0, 1, 4, 5; node 1 has 2, 3, 6, 7.
    fn machine() -> Topology {
        let cpu = |id: u32| Cpu { id, core: id % 4, node: (id % 4) / 2 };
        Topology { cpus: (0..8).map(cpu).collect() }
    }

    fn cpus(text: &str) -> Result<Vec<u32>, String> {
        CpuAllocation::parse(text).unwrap().cpus(&machine())
    }

    #[test]
    fn an_allocation_means_these_processors_in_this_order() {
        for (text, expected) in [
            ("all", &[0, 1, 2, 3, 4, 5, 6, 7][..]),
            ("3", &[0, 1, 2]),
            ("6-7,1", &[1, 6, 7]),
            ("numa:auto", &[0, 2, 1, 3, 4, 6, 5, 7]),
            ("numa:no_ht=true", &[0, 2, 1, 3]),
            ("numa:nodes=1", &[2, 3, 6, 7]),
            ("numa:nodes=1;cores=1", &[2]),
            ("numa:nodes=0,1;cores=2;no_ht=true", &[0, 2, 1, 3]),
        ] {
            assert_eq!(cpus(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn what_this_machine_does_not_have_is_refused_with_what_it_has() {
        for (text, problem) in [
            ("9", "9 cannot be satisfied: this process may use 8 CPUs (0-7)"),
            ("7-9", "7-9 cannot be satisfied: this process may not use CPU 8, only 0-7"),
            (
                "numa:nodes=2",
                "numa:nodes=2 cannot be satisfied: there is no NUMA node 2 with CPUs for this process, only 0-1",
            ),
            ("numa:cores=5", "numa:cores=5 cannot be satisfied: NUMA node 0 has 4 CPUs available, not 5"),
            (
                "numa:nodes=1;cores=3;no_ht=true",
                "numa:nodes=1;cores=3;no_ht=true cannot be satisfied: NUMA node 1 has 2 CPUs available, not 3",
            ),
        ] {
            assert_eq!(cpus(text), Err(problem.to_owned()));
        }
    }

    #[test]
    fn shards_stay_on_processors_of_their_own_if_there_are_enough() {
        let of = |text: &str, shards: u64| {
            let placement = Placement::new(&CpuAllocation::parse(text).unwrap(), cpus(text).unwrap(), shards);
            (0..shards).map(|shard| placement.of_shard(ShardId(shard as u16)).to_vec()).collect::<Vec<_>>()
        };
        assert_eq!(of("6-7,1", 3), [[1], [6], [7]]);
        assert_eq!(of("6-7,1", 2), [[1], [6]]);
        assert_eq!(of("6-7", 3), [[6, 7], [6, 7], [6, 7]], "none waits for another while a processor is free");
        assert_eq!(of("all", 8)[7], [7]);
        assert_eq!(of("all", 2)[1].len(), 8, "other brokers may be here");
    }

    #[test]
    fn a_processor_is_to_spare_only_if_nobody_else_is_on_it_and_the_helpers_have_one() {
        let leaves_room = |text: &str, shards: u64| {
            Placement::new(&CpuAllocation::parse(text).unwrap(), cpus(text).unwrap(), shards).leaves_room()
        };
        assert!(leaves_room("3", 2));
        assert!(!leaves_room("3", 3), "the journal's thread would wait for a shard that does nothing");
        assert!(!leaves_room("3", 4) && !leaves_room("all", 8) && !leaves_room("all", 2));
    }

    #[test]
    fn a_thread_runs_where_it_was_bound_to_and_its_helpers_where_all_may() {
        let here = Topology::here();
        let all: Vec<u32> = here.cpus.iter().map(|cpu| cpu.id).collect();
        let placement = Placement::new(&CpuAllocation::All, all.clone(), all.len() as u64);
        let bound = || Topology::here().cpus.iter().map(|cpu| cpu.id).collect::<Vec<_>>();
        let (tell, told) = std::sync::mpsc::channel();
        let shard = std::thread::spawn(move || {
            pin(placement.of_shard(ShardId(0)));
            let own = bound();
            let helper = placement.spawn_helper("helper".into(), move || tell.send(bound()).unwrap());
            helper.unwrap().join().unwrap();
            own
        });
        assert_eq!(shard.join().unwrap(), all[..1]);
        assert_eq!(told.recv().unwrap(), all);
    }
}
