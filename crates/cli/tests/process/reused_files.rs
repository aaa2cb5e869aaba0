//! Journal files that had an earlier life: what they still hold of it is never taken for what was acknowledged since.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use super::load::Load;
use crate::support::{Scratch, wait_until};

/// Few and small files, and nothing past them: every one is soon used again.
const SETTINGS: &[(&str, &str)] = &[
    ("LOCKGATE_SHARDS_COUNT", "1"),
    ("LOCKGATE_JOURNAL_MAX_BYTES", "32MiB"),
    ("LOCKGATE_JOURNAL_EXTERNAL_MIN_BYTES", "64MiB"),
];

/// Where a journal file's header says whether the file was used before.
const REUSED_AT: u64 = 88;

/// Whether the newest file of the journal had an earlier life.
fn newest_is_reused(scratch: &Scratch) -> bool {
    let names = fs::read_dir(scratch.file("data/shards/0/journal")).unwrap().map(|entry| entry.unwrap().path());
    let Some(newest) = names.filter(|path| path.extension().is_some_and(|end| end == "journal")).max() else {
        return false;
    };
    let mut flag = [0; 4];
    // Its name may change, or it may go, between the two.
    File::open(newest).and_then(|file| file.read_exact_at(&mut flag, REUSED_AT)).is_ok() && flag == [1, 0, 0, 0]
}

#[test]
fn what_was_acknowledged_into_journal_files_that_are_used_again_outlives_kills_under_load() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker_with(SETTINGS);
    scratch.run(&broker, &["topic", "create", "t"]);
    let load = Load::begin(&scratch, &broker, 2_000, 65_536);
    let mut kills = 0;
    while kills < 3 {
        let before = load.acknowledged();
        wait_until("lines go into a file that was used before", || {
            load.acknowledged() > before + 500 && newest_is_reused(&scratch)
        });
        broker.kill();
        // Another one may have been opened in the meantime.
        kills += u32::from(newest_is_reused(&scratch));
        broker = broker.start_again(&scratch);
    }
    load.end(&scratch, &broker);
    assert!(broker.log().contains("ended_cleanly=false"), "{}", broker.log());
    assert!(!broker.log().contains("is damaged"), "what is left of an earlier life is no damage: {}", broker.log());
}
