//! Signals for the processes that a test has started.

use std::fs;

use rustix::process::{Pid, Signal, kill_process};

use super::wait_until;

/// Sends a signal. After SIGSTOP it waits for the stop: all threads keep running until one of them handles the signal.
pub(crate) fn send(pid: Pid, signal: Signal) {
    kill_process(pid, signal).unwrap();
    if signal == Signal::STOP {
        wait_until("every thread has stopped", || is_stopped(pid));
    }
}

fn is_stopped(pid: Pid) -> bool {
    let threads = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero())).unwrap();
    threads
        .filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("status")).ok())
        .all(|status| status.contains("State:\tT"))
}
