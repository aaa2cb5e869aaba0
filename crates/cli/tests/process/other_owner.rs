//! Directories and files of another user.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};

use super::publisher::Publisher;
use crate::support::{Scratch, begin, begin_under, is_root};

/// A user that owns nothing: `nobody`.
const NOBODY: u32 = 65_534;
const AS_NOBODY: &[&str] = &["setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"];

#[test]
fn a_data_directory_of_another_user_is_refused_with_both_user_ids() {
    if !is_root("a data directory of another user") {
        return;
    }
    let scratch = Scratch::new();
    let user = rustix::process::geteuid().as_raw();
    fs::create_dir(scratch.file("data")).unwrap();
    chown(scratch.file("data"), Some(NOBODY), None).unwrap();
    let (status, log) = begin(&scratch, &[]).outcome().err().unwrap();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains(&format!("belongs to user id {NOBODY}, this process runs as {user}")), "{log}");
    assert_eq!(fs::read_dir(scratch.file("data")).unwrap().count(), 0, "nothing was made in it");
}

#[test]
fn a_repair_by_somebody_else_than_the_owner_is_refused() {
    if !is_root("a repair of another user's data directory") {
        return;
    }
    let scratch = Scratch::new();
    fs::create_dir(scratch.file("data")).unwrap();
    chown(scratch.file("data"), Some(NOBODY), None).unwrap();
    let output = scratch.command(&["storage", "repair", "--data-dir", "data"]).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains(&format!("belongs to user id {NOBODY}")), "{said}");
}

#[test]
fn a_journal_file_that_may_not_be_read_is_named_and_left_alone() {
    if !is_root("a journal file that may not be read") {
        return;
    }
    let scratch = Scratch::new();
    // The scratch directory must let another user through, and that user must be able to run the binary.
    fs::set_permissions(scratch.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(scratch.file("data")).unwrap();
    chown(scratch.file("data"), Some(NOBODY), Some(NOBODY)).unwrap();
    let settings = &[("LOCKGATE_SHARDS_COUNT", "1")];
    let mut broker = begin_under(&scratch, AS_NOBODY, settings).wait_ready();
    let mut publisher = Publisher::new(&scratch, &broker);
    publisher.publish_many(5, 100);
    broker.kill();
    let journal = fs::read_dir(scratch.file("data/shards/0/journal")).unwrap();
    let file = journal.map(|entry| entry.unwrap().path()).find(|path| path.to_str().unwrap().ends_with(".journal"));
    let file = file.unwrap();
    chown(&file, Some(0), Some(0)).unwrap();
    let (status, log) = begin_under(&scratch, AS_NOBODY, settings).outcome().err().unwrap();
    assert_eq!(status.code(), Some(1), "{log}");
    let name = file.file_name().unwrap().to_str().unwrap();
    assert!(log.contains(name) && log.contains("Permission denied"), "{log}");
    chown(&file, Some(NOBODY), Some(NOBODY)).unwrap();
    let broker = begin_under(&scratch, AS_NOBODY, settings).wait_ready();
    publisher.check(&scratch, &broker);
}

#[test]
fn a_kubernetes_fs_group_volume_is_accepted_for_members_of_its_group() {
    if !is_root("an fsGroup volume") {
        return;
    }
    let scratch = Scratch::new();
    fs::set_permissions(scratch.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(scratch.file("data")).unwrap();
    chown(scratch.file("data"), Some(0), Some(2000)).unwrap();
    fs::set_permissions(scratch.file("data"), fs::Permissions::from_mode(0o2775)).unwrap();
    let (_, log) = begin_under(&scratch, AS_NOBODY, &[]).outcome().err().unwrap();
    assert!(log.contains("belongs to user id 0") && log.contains("fsGroup"), "{log}");

    let as_member = ["setpriv", "--reuid", "65534", "--regid", "65534", "--groups", "2000"];
    let mut broker = begin_under(&scratch, &as_member, &[]).wait_ready();
    let mut publisher = Publisher::new(&scratch, &broker);
    publisher.publish_many(5, 100);
    broker.kill();
    assert_eq!(fs::metadata(scratch.file("data/admin-key")).unwrap().permissions().mode() & 0o777, 0o600);
    let repair = scratch.command(&["storage", "repair", "--data-dir", "data"]).output().unwrap();
    let said = String::from_utf8_lossy(&repair.stderr);
    assert!(said.contains(&format!("belongs to user id {NOBODY}")), "root must not add its files: {said}");
    publisher.check(&scratch, &broker.start_again(&scratch));
}
