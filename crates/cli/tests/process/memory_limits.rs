//! Defaults follow cgroup memory limits. The binary runs over a mock `/proc` in a private mount namespace.

use std::fs;

use crate::support::{LOCKGATE, Scratch, may_mount, shown};

const V2: &str = "cgroup2 cgroup2 rw";
const V1: &str = "cgroup cgroup rw,memory";
const ONE_GIB: &str = "1073741824\n";
const TWO_GIB: &str = "2147483648\n";

/// The default of `limits.publish_bytes`, a quarter of the memory, on a machine with `gib` of physical memory.
fn publish_bytes(gib: u64, membership: &str, (root, file_system): (&str, &str), files: &[(&str, &str)]) -> String {
    let scratch = Scratch::new();
    let write = |name: &str, text: &str| {
        fs::create_dir_all(scratch.file(name).parent().unwrap()).unwrap();
        fs::write(scratch.file(name), text).unwrap();
    };
    write("proc/meminfo", &format!("MemTotal:        {} kB\n", gib << 20));
    write("proc/self/cgroup", &format!("3:cpu,cpuacct:/other\n{membership}\n"));
    let mount_point = scratch.file("cgroup");
    write("proc/self/mountinfo", &format!("30 20 0:26 {root} {} rw shared:4 - {file_system}\n", mount_point.display()));
    files.iter().for_each(|(name, text)| write(&format!("cgroup/{name}"), text));
    let script = "mount --bind proc /proc && exec \"$0\" config show --json";
    let output = scratch.program("unshare").args(["--mount", "sh", "-c", script, LOCKGATE]).output().unwrap();
    assert!(output.status.success(), "{}", shown(&output));
    let settings: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    settings["limits.publish_bytes"]["value"].as_str().unwrap().to_owned()
}

#[test]
fn the_lowest_memory_limit_of_a_cgroup_and_its_ancestors_applies() {
    if !may_mount("memory limits from a mock /proc") {
        return;
    }
    let service = "0::/system.slice/lockgate.service";
    let own = "system.slice/lockgate.service/memory.max";
    let [with_one_gib, with_two_gib] = [1, 2].map(|gib| publish_bytes(gib, service, ("/", V2), &[(own, "max\n")]));
    assert_ne!(with_one_gib, with_two_gib);
    let inherited = format!("cache 0\nhierarchical_memory_limit {ONE_GIB}");
    for (membership, mount, files) in [
        ("0::/", ("/", V2), &[("memory.max", ONE_GIB)][..]),
        (service, ("/", V2), &[(own, ONE_GIB)]),
        (service, ("/", V2), &[(own, TWO_GIB), ("system.slice/memory.max", ONE_GIB)]),
        (service, ("/", V2), &[(own, "max\n"), ("system.slice/lockgate.service/memory.high", ONE_GIB)]),
        ("4:memory:/a/b", ("/", V1), &[("a/b/memory.limit_in_bytes", ONE_GIB)]),
        ("4:memory:/docker/1f", ("/docker/1f", V1), &[("memory.limit_in_bytes", ONE_GIB)]),
        ("4:memory:/pod/1f", ("/pod/1f", V1), &[("memory.stat", &inherited)]),
    ] {
        assert_eq!(publish_bytes(2, membership, mount, files), with_one_gib, "{membership} {files:?}");
    }
}
