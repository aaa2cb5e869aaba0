//! The flags that the kernel reports for the journal's file descriptor.

use std::fs;

use rustix::fs::OFlags;

use super::publisher::Publisher;
use crate::support::Scratch;
use crate::support::not_run::not_run;

#[test]
fn the_synced_journal_is_opened_with_o_dsync_and_not_o_sync() {
    let scratch = Scratch::new();
    let broker = scratch.broker_with(&[("LOCKGATE_SHARDS_COUNT", "1")]);
    if !broker.log().contains("synced journal writes: O_DIRECT|O_DSYNC") {
        return not_run("journal open flags: the temporary directory does not support O_DIRECT");
    }
    Publisher::new(&scratch, &broker).publish_many(3, 100);
    let descriptors = fs::read_dir(format!("/proc/{}/fd", broker.pid())).unwrap().flatten();
    let journals = descriptors.filter(|entry| {
        fs::read_link(entry.path()).is_ok_and(|path| path.parent().is_some_and(|parent| parent.ends_with("journal")))
    });
    let flags = journals.filter_map(|entry| {
        let info = fs::read_to_string(format!("/proc/{}/fdinfo/{}", broker.pid(), entry.file_name().display())).ok()?;
        let octal = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
        Some(OFlags::from_bits_retain(u32::from_str_radix(octal.trim(), 8).unwrap()))
    });
    let direct: Vec<OFlags> = flags.filter(|flags| flags.contains(OFlags::DIRECT)).collect();
    assert!(!direct.is_empty(), "no journal file is open for direct I/O");
    for flags in direct {
        // O_SYNC is O_DSYNC plus one more bit.
        assert!(flags.intersects(OFlags::SYNC) && !flags.contains(OFlags::SYNC), "{:o}", flags.bits());
    }
}
