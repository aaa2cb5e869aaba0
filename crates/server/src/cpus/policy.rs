//! The scheduling policy of threads that feed the shards.
#![allow(unsafe_code, reason = "rustix has no binding for sched_setscheduler")]

/// Keeps the calling thread from preempting others when it wakes (`SCHED_BATCH`). Its share of the CPU is unchanged.
///
/// Otherwise each response would interrupt the shard in the middle of its round. A refusal only costs speed.
pub(crate) fn avoid_preempting() {
    let priority: libc::c_int = 0;
    // SAFETY: the kernel reads its `sched_param`, which is one integer, during the call.
    unsafe { libc::syscall(libc::SYS_sched_setscheduler, 0, libc::SCHED_BATCH, &raw const priority) };
}
