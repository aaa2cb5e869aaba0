//! Resource usage of this process, as reported by the operating system.

use std::time::Duration;

use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};

/// A sample of the process's resource usage. Unavailable values are 0.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Process {
    pub(super) cpu: Duration,
    pub(super) resident_bytes: u64,
    pub(super) open_descriptors: u64,
    pub(super) descriptors_max: u64,
}

impl Process {
    pub(super) fn capture() -> Self {
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        let descriptors_max = limit.current.unwrap_or(u64::MAX);
        let open_descriptors = match std::fs::read_dir("/proc/self/fd") {
            Ok(entries) => entries.count() as u64,
            // No descriptor is left to list the directory with.
            Err(error) if error.raw_os_error() == Some(Errno::MFILE.raw_os_error()) => descriptors_max,
            Err(_) => 0,
        };
        Self {
            cpu: Duration::new(cpu.tv_sec as u64, cpu.tv_nsec as u32),
            resident_bytes: resident_bytes(),
            open_descriptors,
            descriptors_max,
        }
    }
}

pub(crate) fn resident_bytes() -> u64 {
    let resident_kib = std::fs::read_to_string("/proc/self/status").ok().and_then(|text| {
        let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
        line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()
    });
    resident_kib.unwrap_or(0) * 1024
}
