//! Keeps a thread's memory on a NUMA node.
#![allow(unsafe_code, reason = "rustix has no binding for set_mempolicy")]

use std::io;

/// Takes the new pages of the calling thread, and of the threads that it starts, from this node for as long as that has
/// any. A strict binding would invoke the OOM killer while other nodes have free memory.
pub(super) fn prefer_node(node: u32) -> io::Result<()> {
    let word = (node / libc::c_ulong::BITS) as usize;
    // The kernel ignores the last bit.
    let mut mask: Vec<libc::c_ulong> = vec![0; word + 2];
    mask[word] = 1 << (node % libc::c_ulong::BITS);
    // SAFETY: the mask has the given number of bits, and the kernel only reads it.
    let result =
        unsafe { libc::syscall(libc::SYS_set_mempolicy, libc::MPOL_PREFERRED, mask.as_ptr(), 8 * size_of_val(&*mask)) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::ShardId;

    use super::*;
    use crate::cpus::{CpuAllocation, Placement, Topology};
    use crate::not_run::not_run;

    #[test]
    fn a_shard_on_a_named_node_takes_its_memory_from_there() {
        let cpu = Topology::here().cpus.remove(0);
        if let Err(error) = std::thread::spawn(move || prefer_node(cpu.node)).join().unwrap() {
            return not_run(&format!("memory policies are unavailable: {error}"));
        }
        for (allocation, is_bound) in [(format!("numa:nodes={}", cpu.node), true), ("all".into(), false)] {
            let placement = Placement::new(&CpuAllocation::parse(&allocation).unwrap(), vec![cpu.id], 1);
            let shard = std::thread::spawn(move || {
                placement.enter(ShardId(0));
                std::fs::read_to_string("/proc/thread-self/numa_maps").unwrap()
            });
            assert_eq!(shard.join().unwrap().contains(&format!(" prefer:{}", cpu.node)), is_bound);
        }
    }
}
