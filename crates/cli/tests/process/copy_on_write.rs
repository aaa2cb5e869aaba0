//! A full copy-on-write file system refuses publishes but does not stop the journal.

use std::fs::{self, File};
use std::io::Write;

use lockgate_wire::ErrorKind;

use super::publisher::Publisher;
use crate::support::mount::Mount;
use crate::support::not_run::not_run;
use crate::support::{Scratch, may_mount, wait_until};

/// Just above the smallest XFS.
const VOLUME_BYTES: u64 = 320 * 1024 * 1024;

/// Backs up a stopped broker with `cp -a` on the same volume, restarts it and fills the volume.
fn survives_a_full_volume(file_system: &str) {
    let what = format!("a full {file_system} volume");
    if !may_mount(&what) {
        return;
    }
    let scratch = Scratch::new();
    let Some(_volume) = Mount::image(&scratch.file("volume"), file_system, VOLUME_BYTES) else {
        return not_run(&format!("{what}: needs a loop device and kernel support"));
    };
    fs::create_dir(scratch.file("volume/data")).unwrap();
    std::os::unix::fs::symlink("volume/data", scratch.file("data")).unwrap();
    let mut broker = scratch.broker_with(&[("LOCKGATE_SHARDS_COUNT", "1")]);
    let mut publisher = Publisher::new(&scratch, &broker);
    // Enough to recycle journal files: only written blocks are shared or copied.
    publisher.publish_many(200, 100_000);
    broker.kill();
    assert!(scratch.program("cp").args(["-a", "volume/data", "volume/backup"]).status().unwrap().success());
    let broker = broker.start_again(&scratch);
    assert!(!broker.log().contains("copy-on-write"), "{}", broker.log());
    let mut publisher = Publisher::again(&scratch, &broker, publisher.acknowledged);
    publisher.publish(1000).unwrap();

    let mut ballast = File::create(scratch.file("volume/ballast")).unwrap();
    for chunk in [1 << 20, 4096] {
        while ballast.write_all(&vec![1; chunk]).is_ok() {}
        drop(ballast.sync_all());
    }
    drop(ballast);
    let refusal = (0..VOLUME_BYTES / 100_000).find_map(|_| publisher.publish(100_000).err()).unwrap();
    assert_eq!(refusal.kind, ErrorKind::StorageFull, "{refusal}\n{}", broker.log());

    fs::remove_file(scratch.file("volume/ballast")).unwrap();
    // btrfs frees space when it commits a transaction.
    rustix::fs::syncfs(File::open(scratch.file("volume")).unwrap()).unwrap();
    wait_until("publishes resume", || {
        let refusal = publisher.publish(1000).err();
        assert!(refusal.iter().all(|refusal| refusal.kind == ErrorKind::StorageFull), "{}", broker.log());
        refusal.is_none()
    });
    publisher.check(&scratch, &broker);
}

#[test]
fn a_full_btrfs_volume_does_not_stop_the_journal() {
    survives_a_full_volume("btrfs");
}

#[test]
fn a_full_xfs_volume_does_not_stop_the_journal_after_a_reflink_backup() {
    survives_a_full_volume("xfs");
}
