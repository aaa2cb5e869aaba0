use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use lockgate_storage::disk::FileOp;
use lockgate_storage::disk::memory::MemoryDisk;

/// The handle cache size of a test's disk.
const MAX_OPEN_FILES: usize = 64;

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// The conformance suite for every disk. It excludes crashes, which only the simulated disk supports.
fn conforms(disk: &dyn Disk) {
    assert!(disk.list("a").unwrap_err().is_missing());
    assert!(disk.read("a/file", 0, 1).unwrap_err().is_missing());
    disk.create_directory("a/b").unwrap();
    disk.create_directory("a/b").unwrap();

    disk.write("a/file", 0, &[bytes("one"), Bytes::new(), bytes("two")]).unwrap();
    assert_eq!(disk.size("a/file").unwrap(), 6);
    assert_eq!(disk.read("a/file", 2, 3).unwrap(), "etw");
    assert_eq!(disk.read("a/file", 4, 100).unwrap(), "wo", "a read is short only at the end");
    assert_eq!(disk.read("a/file", 6, 1).unwrap(), "");
    assert_eq!(disk.read("a/file", 100, 1).unwrap(), "");
    assert_eq!(disk.read("a/file", 0, 1 << 60).unwrap(), "onetwo", "asking for much costs no memory");

    disk.write("a/file", 8, &[bytes("x")]).unwrap();
    assert_eq!(disk.read("a/file", 5, 9).unwrap(), "o\0\0x", "a gap is zeros");
    disk.truncate("a/file", 2).unwrap();
    disk.truncate("a/file", 4).unwrap();
    assert_eq!(disk.read("a/file", 0, 9).unwrap(), "on\0\0", "what was cut does not come back");
    disk.sync("a/file").unwrap();
    disk.forget_cached("a/file").unwrap();
    assert_eq!(disk.read("a/file", 0, 9).unwrap(), "on\0\0", "what was synced is not forgotten");
    assert_eq!(
        (disk.reread("a/file", 1, 9).unwrap(), disk.reread("a/file", 4, 1).unwrap()),
        (bytes("n\0\0"), bytes(""))
    );
    assert!(disk.reread("a/nothing", 0, 9).unwrap_err().is_missing());
    disk.sync_directory("a").unwrap();

    disk.write("a/other", 0, &[bytes("other")]).unwrap();
    disk.rename("a/other", "a/file").unwrap();
    assert_eq!(disk.read("a/file", 0, 9).unwrap(), "other", "a rename replaces");
    assert!(disk.read("a/other", 0, 9).unwrap_err().is_missing());
    assert!(disk.rename("a/other", "a/b/x").unwrap_err().is_missing());
    let names: Vec<_> = disk.list("a").unwrap().into_iter().map(|e| (e.name, e.bytes, e.is_directory)).collect();
    assert_eq!(names, [("b".to_owned(), 0, true), ("file".to_owned(), 5, false)]);

    disk.remove("a/file").unwrap();
    assert!(disk.remove("a/file").unwrap_err().is_missing());
    assert!(disk.sync("a/file").unwrap_err().is_missing());
    assert!(disk.truncate("a/file", 1).unwrap_err().is_missing());
    assert!(disk.size("a/file").unwrap_err().is_missing());
    disk.write("a/b/deep", 0, &[bytes("deep")]).unwrap();
    disk.remove_directory("a").unwrap();
    assert!(disk.remove_directory("a").unwrap_err().is_missing());
    assert!(disk.read("a/b/deep", 0, 1).unwrap_err().is_missing());
}

fn real() -> (tempfile::TempDir, RealDisk) {
    let directory = tempfile::tempdir().unwrap();
    let mut disk = RealDisk::new(directory.path());
    // All tests of this process share its descriptors.
    disk.handles.max_open = disk.handles.max_open.min(MAX_OPEN_FILES);
    (directory, disk)
}

#[test]
fn the_real_disk_does_what_every_disk_must() {
    conforms(&real().1);
}

#[test]
fn the_disk_in_memory_that_other_tests_use_does_the_same() {
    conforms(&MemoryDisk::default());
}

#[test]
fn planned_operations_leave_whole_files() {
    let (_directory, disk) = real();
    FileOp::CreateDirectory { path: "p".into() }.execute(&disk).unwrap();
    FileOp::Replace { path: "p/state".into(), pieces: vec![bytes("a long first state")] }.execute(&disk).unwrap();
    FileOp::Replace { path: "p/state".into(), pieces: vec![bytes("short")] }.execute(&disk).unwrap();
    assert_eq!(disk.read("p/state", 0, 99).unwrap(), "short");
    FileOp::Zero { path: "p/zeros".into(), bytes: 3 << 20, written: true }.execute(&disk).unwrap();
    assert_eq!(disk.size("p/zeros").unwrap(), 3 << 20);
    assert_eq!(disk.list("p").unwrap().len(), 2, "nothing temporary stays");
}

#[test]
fn a_handle_never_follows_its_file_to_another_name() {
    let (_directory, disk) = real();
    disk.write("free", 0, &[bytes("old")]).unwrap();
    disk.rename("free", "live").unwrap();
    disk.write("free", 0, &[bytes("new")]).unwrap();
    assert_eq!(disk.read("live", 0, 9).unwrap(), "old");
    assert_eq!(disk.read("free", 0, 9).unwrap(), "new");
    disk.rename("free", "live").unwrap();
    assert_eq!(disk.read("live", 0, 9).unwrap(), "new");
}

#[test]
fn open_files_are_bounded() {
    let (_directory, disk) = real();
    for n in 0..disk.max_open_files() + 10 {
        disk.write(&format!("f{n}"), 0, &[bytes("x")]).unwrap();
        disk.read("f0", 0, 1).unwrap();
    }
    let most = disk.max_open_files();
    assert!((most / 2..=most).contains(&disk.handles.count()), "{}", disk.handles.count());
    fs::remove_file(disk.root.join("f0")).unwrap();
    assert_eq!(disk.read("f0", 0, 1).unwrap(), "x", "the file in use stayed open");
}

#[test]
fn a_removed_file_keeps_its_bytes_for_who_has_it_open_or_by_another_name() {
    let (_directory, disk) = real();
    let len = 3 * TRUNCATE_STEP_BYTES + 1;
    for name in ["read", "linked", "alone"] {
        disk.reserve(name, len).unwrap();
        disk.write(name, len - 1, &[bytes("x")]).unwrap();
    }
    let reader = disk.handle("read", "read", false).unwrap();
    fs::hard_link(disk.root.join("linked"), disk.root.join("copy")).unwrap();
    // A handle that `remove` does not know about, to observe the truncation.
    let alone = File::open(disk.root.join("alone")).unwrap();
    ["read", "linked", "alone"].iter().for_each(|name| disk.remove(name).unwrap());
    assert_eq!(read_full_at(&reader, len - 1, 9).unwrap(), b"x");
    assert_eq!(disk.read("copy", len - 1, 9).unwrap(), "x");
    assert_eq!(alone.metadata().unwrap().len(), 1, "its blocks were given back in parts");
    assert!(disk.read("alone", 0, 1).unwrap_err().is_missing());
}

#[test]
fn a_directory_goes_with_whatever_is_in_it() {
    let (_directory, disk) = real();
    disk.create_directory("d/e").unwrap();
    let len = 3 * TRUNCATE_STEP_BYTES + 1;
    disk.reserve("d/large", len).unwrap();
    disk.write("d/e/small", 0, &[bytes("x")]).unwrap();
    let name = std::ffi::OsStr::from_bytes(b"d/\xff");
    File::create(disk.root.join(name)).unwrap();
    disk.remove_directory("d").unwrap();
    assert!(!disk.root.join("d").exists());
    disk.create_directory("d").unwrap();
    disk.reserve("d/large", len).unwrap();
    let large = File::open(disk.root.join("d/large")).unwrap();
    disk.remove_directory("d").unwrap();
    assert_eq!(large.metadata().unwrap().len(), 1, "in parts");
    assert!(disk.remove_directory("d").unwrap_err().is_missing());
}

#[test]
fn a_file_that_goes_while_its_directory_is_listed_is_no_failure() {
    let (_directory, disk) = real();
    disk.create_directory("d").unwrap();
    disk.write("d/stays", 0, &[bytes("x")]).unwrap();
    let (goes, is_over) = (disk.root.join("d/goes"), AtomicBool::new(false));
    let failure = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                File::create(&goes).unwrap();
                fs::remove_file(&goes).unwrap();
            }
        });
        let failure = (0..20_000).find_map(|_| disk.list("d").err());
        is_over.store(true, Ordering::Relaxed);
        failure
    });
    assert_eq!(failure, None);
}

#[test]
fn a_file_in_use_stays_among_the_open_ones() {
    let (_directory, disk) = real();
    disk.write("used", 0, &[bytes("x")]).unwrap();
    let used = disk.handle("read", "used", false).unwrap();
    (0..disk.max_open_files()).for_each(|n| disk.write(&format!("f{n}"), 0, &[bytes("x")]).unwrap());
    assert_eq!(Arc::strong_count(&used), 2, "so that a removal knows that it is in use");
    disk.remove("used").unwrap();
    assert_eq!((Arc::strong_count(&used), read_full_at(&used, 0, 9).unwrap()), (1, b"x".to_vec()));
}

#[test]
fn a_file_that_was_written_to_and_not_synced_stays_open_while_others_can_go() {
    let (_directory, disk) = real();
    disk.write("unsynced", 0, &[bytes("x")]).unwrap();
    for name in (0..=disk.max_open_files()).map(|n| format!("f{n}")) {
        File::create(disk.root.join(&name)).unwrap();
        disk.read(&name, 0, 1).unwrap();
    }
    fs::remove_file(disk.root.join("unsynced")).unwrap();
    assert_eq!(disk.read("unsynced", 0, 1).unwrap(), "x");
}

#[test]
fn a_file_that_could_not_be_synced_when_it_was_closed_is_not_taken_for_durable() {
    let (_directory, disk) = real();
    // Syncing `/dev/null` always fails.
    std::os::unix::fs::symlink("/dev/null", disk.root.join("lost")).unwrap();
    disk.write("lost", 0, &[bytes("x")]).unwrap();
    (0..disk.max_open_files()).for_each(|n| disk.write(&format!("f{n}"), 0, &[bytes("x")]).unwrap());
    // Simulate a kernel that has dropped the error.
    fs::remove_file(disk.root.join("lost")).unwrap();
    File::create(disk.root.join("lost")).unwrap();
    assert!(disk.sync("lost").unwrap_err().is_sync());
    disk.remove("lost").unwrap();
    disk.write("lost", 0, &[bytes("another file")]).unwrap();
    disk.sync("lost").unwrap();
}

#[test]
fn more_pieces_than_the_kernel_takes_at_once_are_written_in_order() {
    let (_directory, disk) = real();
    let pieces: Vec<Bytes> = (0..3 * MAX_SLICES + 1).map(|n| bytes(&format!("{n},"))).collect();
    disk.write("many", 0, &pieces).unwrap();
    assert_eq!(disk.read("many", 0, 1 << 20).unwrap(), pieces.concat());
}

#[test]
fn a_write_in_several_calls_is_split_at_a_sector() {
    let slices = [IoSlice::new(&[1; 3]); MAX_SLICES];
    assert_eq!(whole_sectors(&slices, 100).iter().map(|slice| slice.len()).sum::<usize>(), 3 * SECTOR_BYTES - 100);
}

#[test]
fn a_path_out_of_the_data_directory_is_refused() {
    let (_directory, disk) = real();
    for path in ["../x", "a/../../x", "/etc/passwd", "./x"] {
        assert_eq!(disk.read(path, 0, 1).unwrap_err().errno, INVALID, "{path}");
    }
}

#[test]
fn a_directory_that_cannot_be_opened_is_no_sync_that_failed() {
    let (_directory, disk) = real();
    let error = disk.sync_directory("missing").unwrap_err();
    assert!(error.is_missing() && !error.is_sync(), "{error}");
}

#[test]
fn an_error_carries_errno_stage_and_file() {
    let (_directory, disk) = real();
    let error = disk.write("missing/file", 0, &[bytes("x")]).unwrap_err();
    assert_eq!((error.stage, &*error.path, error.errno), ("open", "missing/file", DiskError::ENOENT));
    assert_eq!(error.to_string(), "open of missing/file failed: No such file or directory (errno 2)");
}

#[test]
fn the_reaper_frees_in_small_steps_unless_space_is_short() {
    const BYTES: u64 = TRUNCATE_STEP_BYTES + (1 << 20) + 1;
    let reaper = Reaper::start();
    let free = |available_bytes| {
        let observer = tempfile::tempfile().unwrap();
        observer.set_len(BYTES).unwrap();
        reaper.free(observer.try_clone().unwrap(), || available_bytes);
        move || observer.metadata().unwrap().len()
    };
    assert_eq!(free(BYTES)(), BYTES - TRUNCATE_STEP_BYTES, "before the call returns");
    let (size, began) = (free(u64::MAX), std::time::Instant::now());
    while size() > 1 {
        assert!(began.elapsed() < crate::timeouts::bound(30), "{} bytes", size());
        std::thread::yield_now();
    }
}

#[test]
fn a_replaced_file_is_freed_incrementally() {
    let directory = tempfile::tempdir().unwrap();
    let disk = RealDisk::new(directory.path());
    for name in ["old", "new"] {
        disk.write(name, 3 * TRUNCATE_STEP_BYTES, &[bytes(name)]).unwrap();
    }
    let observer = File::open(directory.path().join("old")).unwrap();
    disk.rename("new", "old").unwrap();
    assert!(observer.metadata().unwrap().len() <= TRUNCATE_STEP_BYTES);
    assert_eq!(disk.read("old", 3 * TRUNCATE_STEP_BYTES, 3).unwrap(), "new");
}
