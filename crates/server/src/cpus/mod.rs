//! CPU placement of shards: `shards.cpu_allocation`.
//!
//! A shard is a thread that ideally has a core to itself. The setting is validated with the rest of the configuration,
//! and resolved against the CPUs that this process may use ([`Topology`]).

mod allocation;
mod memory;
pub(crate) mod policy;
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
    /// Resolves the allocation to at least one CPU, in the order of assignment to shards. The error explains why this
    /// machine cannot satisfy it.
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
                let available = topology.nodes();
                if let Some(node) = nodes.iter().flatten().find(|node| !available.contains(node)) {
                    return refuse(format!(
                        "there is no NUMA node {node} with CPUs for this process, only {}",
                        ranges(&available)
                    ));
                }
                let chosen = nodes.as_ref().unwrap_or(&available);
                let mut per_node = Vec::new();
                for node in chosen {
                    let cpus = topology.of_node(*node, *no_ht);
                    let wanted = cores.map_or(cpus.len(), usize::from);
                    if wanted > cpus.len() {
                        return refuse(format!("NUMA node {node} has {} CPUs available, not {wanted}", cpus.len()));
                    }
                    per_node.push(cpus[..wanted].to_vec());
                }
                interleave(&per_node)
            }
        };
        if cpus.is_empty() { refuse("no CPU is available to this process".into()) } else { Ok(cpus) }
    }
}

/// Interleaves the lists, so that any number of shards is spread over the NUMA nodes.
fn interleave(lists: &[Vec<u32>]) -> Vec<u32> {
    let longest = lists.iter().map(Vec::len).max().unwrap_or(0);
    (0..longest).flat_map(|at| lists.iter().filter_map(move |list| list.get(at).copied())).collect()
}

/// The CPU affinity of a node's shards and their helper threads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    cpus: Arc<[u32]>,
    is_pinned: bool,
    /// There are more CPUs than shards.
    has_spare: bool,
    binds_memory: bool,
}

impl Placement {
    /// Pins each shard to its own CPU if there are enough; otherwise the shards share all of them.
    ///
    /// With `all`, shards are pinned only if they fill the machine exactly. Otherwise two brokers that both start at
    /// the first CPU, or two shards pinned to one CPU, would contend while other CPUs are idle.
    pub(crate) fn new(allocation: &CpuAllocation, cpus: Vec<u32>, shards: u64) -> Self {
        let available = cpus.len() as u64;
        let is_pinned = if *allocation == CpuAllocation::All { shards == available } else { shards <= available };
        Self {
            cpus: cpus.into(),
            is_pinned,
            has_spare: shards < available,
            binds_memory: matches!(allocation, CpuAllocation::Numa { nodes: Some(_), .. }),
        }
    }

    /// A placement on all CPUs that this process may use.
    #[cfg(test)]
    pub(crate) fn here() -> Self {
        Self {
            cpus: Topology::here().cpus.iter().map(|cpu| cpu.id).collect(),
            is_pinned: false,
            has_spare: false,
            binds_memory: false,
        }
    }

    /// The CPUs on which this shard's thread may run.
    pub(crate) fn of_shard(&self, shard: ShardId) -> &[u32] {
        let at = usize::from(shard.0);
        if self.is_pinned { self.cpus.get(at..=at).unwrap_or(&self.cpus) } else { &self.cpus }
    }

    /// Makes the calling thread that of a shard.
    pub(crate) fn enter(&self, shard: ShardId) {
        pin(self.of_shard(shard));
        if self.binds_memory
            && let [node] = Vec::from_iter(Topology::here().nodes())[..]
            && let Err(error) = memory::prefer_node(node)
        {
            tracing::warn!(shard = shard.0, "cannot bind its memory to NUMA node {node}: {error}; allow set_mempolicy");
        }
    }

    /// Whether a shard may busy-poll: it has a CPU to itself, and helper threads have a spare one.
    pub(crate) fn allows_busy_poll(&self) -> bool {
        self.is_pinned && self.has_spare
    }

    /// Spawns a helper thread that may run on the CPU of any shard.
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

    /// Lets the calling thread, which a library has started, run on any of the shards' CPUs.
    pub(crate) fn pin_helper(&self) {
        pin(&self.cpus);
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cpus = ranges(&self.cpus.iter().copied().collect());
        if self.is_pinned {
            write!(f, "each shard is pinned to one of CPUs {cpus}")
        } else {
            write!(f, "shards share CPUs {cpus}")
        }
    }
}

/// Restricts the calling thread to these CPUs; threads that it spawns inherit the affinity. A failure leaves the
/// affinity unchanged, which only costs performance.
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
    fn allocations_resolve_to_cpus_in_assignment_order() {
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
    fn an_unsatisfiable_allocation_names_the_available_cpus() {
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
    fn shards_are_pinned_if_there_are_enough_cpus() {
        let of = |text: &str, shards: u64| {
            let placement = Placement::new(&CpuAllocation::parse(text).unwrap(), cpus(text).unwrap(), shards);
            (0..shards).map(|shard| placement.of_shard(ShardId(shard as u16)).to_vec()).collect::<Vec<_>>()
        };
        assert_eq!(of("6-7,1", 3), [[1], [6], [7]]);
        assert_eq!(of("6-7,1", 2), [[1], [6]]);
        assert_eq!(of("6-7", 3), [[6, 7], [6, 7], [6, 7]], "shards share all CPUs if there are too few");
        assert_eq!(of("all", 8)[7], [7]);
        assert_eq!(of("all", 2)[1].len(), 8, "other brokers may share the machine");
    }

    #[test]
    fn busy_polling_needs_a_dedicated_cpu_and_a_spare_one() {
        let allows_busy_poll = |text: &str, shards: u64| {
            Placement::new(&CpuAllocation::parse(text).unwrap(), cpus(text).unwrap(), shards).allows_busy_poll()
        };
        assert!(allows_busy_poll("3", 2));
        assert!(!allows_busy_poll("3", 3), "the journal thread would wait for a polling shard");
        assert!(!allows_busy_poll("3", 4) && !allows_busy_poll("all", 8) && !allows_busy_poll("all", 2));
    }

    #[test]
    fn helpers_of_a_pinned_shard_may_use_all_shard_cpus() {
        let here = Topology::here();
        let all: Vec<u32> = here.cpus.iter().map(|cpu| cpu.id).collect();
        let placement = Placement::new(&CpuAllocation::All, all.clone(), all.len() as u64);
        let bound = || Topology::here().cpus.iter().map(|cpu| cpu.id).collect::<Vec<_>>();
        let (sender, receiver) = std::sync::mpsc::channel();
        let shard = std::thread::spawn(move || {
            pin(placement.of_shard(ShardId(0)));
            let own = bound();
            let helper = placement.spawn_helper("helper".into(), move || sender.send(bound()).unwrap());
            helper.unwrap().join().unwrap();
            own
        });
        assert_eq!(shard.join().unwrap(), all[..1]);
        assert_eq!(receiver.recv().unwrap(), all);
    }
}
