//! The CPUs that a process may use, with their cores and NUMA nodes.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use rustix::thread::{CpuSet, sched_getaffinity};

use super::allocation::{list, ranges};

/// The sysfs directory that describes CPUs and NUMA nodes.
const SYSTEM: &str = "/sys/devices/system";

/// A logical CPU: a core, or one of its hardware threads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Cpu {
    /// Its number.
    pub id: u32,
    /// The first logical CPU of its physical core.
    pub core: u32,
    /// Its NUMA node; 0 on a machine without NUMA.
    pub node: u32,
}

/// The CPUs that this process may use.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Topology {
    /// Ordered by number.
    pub cpus: Vec<Cpu>,
}

impl Topology {
    /// Detects the CPUs in this process's affinity mask. Without sysfs data, assumes one NUMA node and one hardware
    /// thread per core.
    pub fn here() -> Self {
        let allowed = sched_getaffinity(None).unwrap_or_else(|_| CpuSet::new());
        let allowed: BTreeSet<u32> = (0..CpuSet::MAX_CPU).filter(|n| allowed.is_set(*n)).map(|n| n as u32).collect();
        Self::read(Path::new(SYSTEM), &allowed)
    }

    fn read(system: &Path, allowed: &BTreeSet<u32>) -> Self {
        let set = |path: String| std::fs::read_to_string(system.join(path)).ok().and_then(|text| list(text.trim()));
        let nodes: Vec<(u32, BTreeSet<u32>)> = set("node/online".into())
            .into_iter()
            .flatten()
            .filter_map(|node| Some((node, set(format!("node/node{node}/cpulist"))?)))
            .collect();
        let cpu = |id: &u32| Cpu {
            id: *id,
            core: set(format!("cpu/cpu{id}/topology/thread_siblings_list"))
                .and_then(|siblings| siblings.first().copied())
                .unwrap_or(*id),
            node: nodes.iter().find(|(_, cpus)| cpus.contains(id)).map_or(0, |(node, _)| *node),
        };
        Self { cpus: allowed.iter().map(cpu).collect() }
    }

    /// The NUMA nodes that have CPUs for this process.
    pub fn nodes(&self) -> BTreeSet<u32> {
        self.cpus.iter().map(|cpu| cpu.node).collect()
    }

    /// The CPUs of a NUMA node; with `no_ht`, one per physical core. Each core's first hardware thread is listed first,
    /// so that any prefix is spread over the cores.
    pub(super) fn of_node(&self, node: u32, no_ht: bool) -> Vec<u32> {
        let mut seen = BTreeSet::new();
        let of_node = self.cpus.iter().filter(|cpu| cpu.node == node);
        let (mut chosen, others): (Vec<&Cpu>, Vec<&Cpu>) = of_node.partition(|cpu| seen.insert(cpu.core));
        if !no_ht {
            chosen.extend(others);
        }
        chosen.into_iter().map(|cpu| cpu.id).collect()
    }
}

impl fmt::Display for Topology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&ranges(&self.cpus.iter().map(|cpu| cpu.id).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numa_nodes_and_cores_are_read_from_sysfs() {
        let directory = tempfile::tempdir().unwrap();
        let put = |path: &str, text: &str| {
            let path = directory.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        put("node/online", "0-1\n");
        put("node/node0/cpulist", "0-1,4-5\n");
        put("node/node1/cpulist", "2-3,6-7\n");
        for cpu in 0..8 {
            put(&format!("cpu/cpu{cpu}/topology/thread_siblings_list"), &format!("{},{}\n", cpu % 4, cpu % 4 + 4));
        }
        let topology = Topology::read(directory.path(), &(1..8).collect());
        assert_eq!(topology.cpus[0], Cpu { id: 1, core: 1, node: 0 });
        assert_eq!(topology.cpus[6], Cpu { id: 7, core: 3, node: 1 });
        assert_eq!((topology.to_string().as_str(), topology.nodes()), ("1-7", [0, 1].into()));
        assert_eq!(topology.of_node(0, false), [1, 4, 5], "the core whose first thread is not ours still counts");
        assert_eq!((topology.of_node(1, true), topology.of_node(1, false)), (vec![2, 3], vec![2, 3, 6, 7]));
    }

    #[test]
    fn missing_sysfs_data_means_one_node_without_hyperthreads() {
        let directory = tempfile::tempdir().unwrap();
        let topology = Topology::read(directory.path(), &[0, 3].into());
        assert_eq!(topology.cpus, [Cpu { id: 0, core: 0, node: 0 }, Cpu { id: 3, core: 3, node: 0 }]);
    }

    #[test]
    fn this_machine_has_cpus() {
        assert!(!Topology::here().cpus.is_empty());
    }
}
