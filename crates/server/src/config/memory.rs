//! The memory available to this process: physical memory, capped by its cgroups and its resource limits.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

use rustix::process::{Resource, getrlimit};

/// The lowest limit in bytes, or `None` if `/proc` reports none.
pub(super) fn available_bytes() -> Option<u64> {
    let read = |path| read_to_string(path).unwrap_or_default();
    let (groups, mounts) = (read("/proc/self/cgroup"), read("/proc/self/mountinfo"));
    let directories = mounts.lines().filter_map(|mount| hierarchy(mount, &groups)).flatten();
    let resources = [Resource::Data, Resource::As].into_iter().filter_map(|resource| getrlimit(resource).current);
    directories
        .filter_map(|directory| limit(&directory))
        .chain(resources)
        .chain(physical_bytes(&read("/proc/meminfo")))
        .min()
}

fn physical_bytes(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// For a `mountinfo` line that mounts a memory hierarchy, the directories of this process's cgroup and its ancestors.
fn hierarchy(mount: &str, groups: &str) -> Option<Vec<PathBuf>> {
    let (location, file_system) = mount.split_once(" - ")?;
    let mut location = location.split(' ').skip(3).map(unescape);
    let (root, mount_point) = (location.next()?, location.next()?);
    let lists = |list: &str, wanted: &str| list.split(',').any(|name| name == wanted);
    // In /proc/self/cgroup, the line of cgroup v2 has an empty controller list.
    let controller = match file_system.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => "",
        ["cgroup", _, options] if lists(options, "memory") => "memory",
        _ => return None,
    };
    let mut entries = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (_, group) = entries.find(|(controllers, _)| lists(controllers, controller))?;
    // A container mounts only its own subtree.
    let below_mount = Path::new(group).strip_prefix(root).ok()?;
    Some(below_mount.ancestors().map(|group| Path::new(&mount_point).join(group)).collect())
}

/// Decodes a `mountinfo` path. systemd's unit names contain backslashes.
fn unescape(path: &str) -> String {
    path.replace(r"\040", " ").replace(r"\134", r"\")
}

/// The lowest limit of one cgroup. `memory.high` counts because the kernel throttles a process above it.
fn limit(directory: &Path) -> Option<u64> {
    let read = |name: &str| read_to_string(directory.join(name)).unwrap_or_default();
    let own = ["memory.max", "memory.high", "memory.limit_in_bytes"].map(read);
    // In cgroup v1 this also covers ancestors that are not mounted.
    let statistics = read("memory.stat");
    let inherited = statistics.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    own.iter().map(String::as_str).chain(inherited).filter_map(|text| text.trim().parse().ok()).min()
}
