use std::cell::RefCell;

use bytes::Bytes;
use lockgate_engine::ClusterSecret;
use lockgate_storage::disk::memory::MemoryDisk;
use lockgate_storage::disk::{Disk, DiskError, DiskResult, Entry};
use lockgate_wire::Uid;

use super::BootstrapMode as Start;
use super::*;

fn open(path: &Path) -> Result<DataDir, DataDirError> {
    DataDir::open(path, NodeId(1), 2, None)
}

fn fresh() -> (tempfile::TempDir, PathBuf) {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("data");
    (root, path)
}

/// Asserts that `next` is the identity of the incarnation after `last`.
#[track_caller]
fn assert_is_next(next: &Identity, last: &Identity) {
    let own = next.starts[0];
    assert!(!last.starts.contains(&own), "each start has a number of its own");
    let starts = [&[own][..], &last.starts[..]].concat();
    assert_eq!(*next, Identity { incarnation: last.incarnation + 1, starts, ..last.clone() });
}

#[test]
fn a_directory_is_made_once_and_keeps_its_identity() {
    let (_root, path) = fresh();
    let first = open(&path).unwrap();
    assert!(first.is_new);
    assert_eq!(first.identity.incarnation, 1);
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o700);
    let identity = first.identity.clone();
    drop(first);
    let second = open(&path).unwrap();
    assert!(!second.is_new);
    assert_is_next(&second.identity, &identity);
}

#[test]
fn two_new_directories_have_different_identities() {
    let ((_r1, one), (_r2, two)) = (fresh(), fresh());
    let (one, two) = (open(&one).unwrap().identity, open(&two).unwrap().identity);
    assert!(one.cluster != two.cluster && one.disk != two.disk && one.cluster != one.disk);
}

#[test]
fn a_second_server_is_told_who_holds_the_directory() {
    let (_root, path) = fresh();
    let first = open(&path).unwrap();
    let error = open(&path).unwrap_err();
    assert!(matches!(error, DataDirError::Locked { pid: Some(pid), .. } if pid == std::process::id()), "{error}");
    assert!(error.to_string().contains(&format!("in use by process {}", std::process::id())));
    drop(first);
    assert_eq!(open(&path).unwrap().identity.incarnation, 2, "the refused start left no trace");
}

#[test]
fn another_node_is_refused_with_both_values_and_advice() {
    let (_root, path) = fresh();
    drop(open(&path).unwrap());
    let error = DataDir::open(&path, NodeId(7), 2, None).unwrap_err().to_string();
    assert!(error.contains("belongs to node 1, but node.id is 7; set node.id = 1"), "{error}");
    assert!(error.contains("the directory of node 7 (an empty one if that node has never been ready)"), "{error}");
}

#[test]
fn a_directory_stays_locked_while_a_thread_that_nobody_waited_for_can_write_to_it() {
    let (_root, path) = fresh();
    let disk_of_thread = open(&path).unwrap().disk;
    assert!(matches!(open(&path), Err(DataDirError::Locked { .. })));
    drop(disk_of_thread);
    open(&path).unwrap();
}

#[test]
fn the_shard_count_stays_what_it_was_until_other_journals_count() {
    let (_root, path) = fresh();
    drop(open(&path).unwrap());
    let mut found = DataDir::open(&path, NodeId(1), 3, None).unwrap();
    assert_eq!((found.identity.shards, found.identity.journals), (2, 0));
    found.switch(found.identity.with_shards(3).unwrap()).unwrap();
    drop(found);
    let identity = open(&path).unwrap().identity;
    assert_eq!((identity.shards, identity.journals, identity.incarnation), (3, 1, 3));
}

#[test]
fn an_edited_damaged_or_newer_identity_is_refused() {
    let (_root, path) = fresh();
    drop(open(&path).unwrap());
    let file = path.join("identity");
    let good = fs::read_to_string(&file).unwrap();
    let refusal = |text: &str| {
        fs::write(&file, text).unwrap();
        match open(&path).unwrap_err() {
            DataDirError::Identity { error, .. } => error,
            other => panic!("{other}"),
        }
    };
    assert!(matches!(refusal(&good.replace("shards = 2", "shards = 3")), IdentityError::Damaged(_)));
    assert!(matches!(refusal(""), IdentityError::Damaged(_)));
    assert!(matches!(refusal(&good[..good.len() / 2]), IdentityError::Damaged(_)));
    assert_eq!(refusal(&good.replace("format = 1", "format = 5")), IdentityError::UnknownFormat(5));
    for flipped in 0..good.len() {
        let mut bytes = good.clone().into_bytes();
        bytes[flipped] ^= 0x80;
        fs::write(&file, bytes).unwrap();
        assert!(open(&path).is_err(), "byte {flipped} is not covered");
    }
    fs::write(&file, good).unwrap();
    assert!(open(&path).is_ok());
}

#[test]
fn an_identity_that_names_no_set_of_journals_has_the_first() {
    let (_root, path) = fresh();
    let identity = open(&path).unwrap().identity;
    rewrite(&path, "journals = 0\n", "");
    assert_is_next(&open(&path).unwrap().identity, &identity);
}

#[test]
fn a_directory_remembers_its_last_starts_and_its_identity_fits_a_sector() {
    let (_root, path) = fresh();
    let mut identity = open(&path).unwrap().identity;
    for _ in 1..8 {
        let next = open(&path).unwrap().identity;
        assert_is_next(&next, &identity);
        identity = next;
    }
    let next = open(&path).unwrap().identity;
    assert_eq!(next.starts[1..], identity.starts[..7]);
    assert!(fs::metadata(path.join("identity")).unwrap().len() <= 512);
    rewrite(&path, "starts = ", "begins = ");
    assert_eq!(open(&path).unwrap().identity.starts.len(), 1, "one that was written before there were any");
}

#[test]
fn an_identity_from_before_there_were_clusters_stands_alone() {
    let (_root, path) = fresh();
    let identity = open(&path).unwrap().identity;
    rewrite(&path, "member = no\n", "");
    assert_is_next(&open(&path).unwrap().identity, &identity);
    rewrite(&path, "member = no", "member = perhaps");
    assert!(open(&path).unwrap_err().to_string().contains("member = \"perhaps\" is neither yes nor no"));
}

/// Edits the identity file, and corrects its checksum.
fn rewrite(path: &Path, from: &str, to: &str) {
    let file = path.join("identity");
    let text = fs::read_to_string(&file).unwrap();
    assert!(text.contains(from), "{text}");
    let text = text.replace(from, to);
    let (said, _) = text.split_once("crc32c").unwrap();
    fs::write(&file, format!("{said}crc32c = {:08x}\n", crc32c::crc32c(said.as_bytes()))).unwrap();
}

#[test]
fn a_directory_stays_in_its_cluster_and_a_standalone_one_joins_no_other_nodes() {
    let key = |cluster| ClusterKey { cluster, secret: ClusterSecret([3; 32]).into(), previous: None };
    let (one, other) = (Some(Uid([1; 16])), Some(Uid([2; 16])));
    let open = |path: &Path, cluster: Option<Uid>| {
        DataDir::open(path, NodeId(1), 2, cluster.map(key).as_ref().zip(Some(Start::Founder)))
    };
    let ((_r1, member), (_r2, alone)) = (fresh(), fresh());
    let identity = open(&member, one).unwrap().identity;
    assert_eq!((identity.cluster, identity.is_member), (Uid([1; 16]), true), "the secret's cluster is taken");
    assert!(!open(&alone, None).unwrap().identity.is_member);
    let own = Identity::read(&RealDisk::new(&alone)).unwrap().unwrap().cluster;
    for (path, cluster, expected, advice) in [
        (&member, other, "it belongs to a node of cluster 0101", "use its own cluster's secret"),
        (&member, None, "it belongs to a node of cluster 0101", "set cluster.secret_file"),
        (&alone, one, "it belongs to a standalone node", "use an empty directory"),
        (&alone, Some(own), "it belongs to a standalone node", "use an empty directory"),
    ] {
        let error = open(path, cluster).unwrap_err().to_string();
        assert!(error.contains(expected) && error.contains(advice), "{error}");
    }
    // Refusals left no trace.
    assert_is_next(&open(&member, one).unwrap().identity, &identity);
    assert_eq!(open(&alone, None).unwrap().identity.incarnation, 2);
}

#[test]
fn a_standalone_directory_founds_a_cluster_and_remembers_the_id_in_its_journals() {
    for has_own_secret in [false, true] {
        let (_root, path) = fresh();
        let DataDir { identity: before, admin_key, .. } = DataDir::open(&path, NodeId(1), 2, None).unwrap();
        let cluster = if has_own_secret { before.cluster } else { Uid([1; 16]) };
        let key = ClusterKey { cluster, secret: ClusterSecret([3; 32]).into(), previous: None };
        let open = |entry| DataDir::open(&path, NodeId(1), 2, Some((&key, entry)));
        assert!(open(Start::Joiner).unwrap_err().to_string().contains("without --join"));
        for entry in [Start::SoleFounder, Start::Joiner] {
            let DataDir { identity, admin_key: kept, .. } = &open(entry).unwrap();
            assert_eq!((identity.cluster, identity.disk, identity.is_member), (cluster, before.disk, true));
            assert_eq!(identity.journal_cluster, (!has_own_secret).then_some(before.cluster));
            assert_eq!(kept.as_ref().map(ApiKey::reveal), admin_key.as_ref().map(ApiKey::reveal));
        }
    }
}

#[test]
fn a_directory_that_is_somebody_elses_is_left_alone() {
    let (_root, path) = fresh();
    fs::create_dir(&path).unwrap();
    fs::write(path.join("thesis.tex"), "x").unwrap();
    let error = open(&path).unwrap_err();
    assert!(matches!(&error, DataDirError::Foreign { example, .. } if example == "thesis.tex"), "{error}");
    assert!(!path.join("identity").exists());
}

#[test]
fn an_interrupted_first_start_can_be_repeated() {
    let (_root, path) = fresh();
    fs::create_dir(&path).unwrap();
    fs::write(path.join("LOCK"), "4711\n").unwrap();
    fs::write(path.join("identity.new"), "half").unwrap();
    assert!(open(&path).unwrap().is_new);
}

#[test]
fn a_first_identity_that_finds_no_room_is_not_there_at_all() {
    let (_root, path) = fresh();
    fs::create_dir(&path).unwrap();
    std::os::unix::fs::symlink("/dev/full", path.join("identity.new")).unwrap();
    let error = open(&path).unwrap_err();
    let is_full = |error: &IdentityError| matches!(error, IdentityError::Disk(error) if error.is_full());
    assert!(matches!(&error, DataDirError::Identity { error, .. } if is_full(error)), "{error}");
    assert!(!path.join("identity").exists());
    assert!(open(&path).unwrap().is_new, "it starts once there is room");
}

/// A disk without space for another file. Each sync checks a power loss just before it: the sector and the file size
/// may each be old or new.
struct FullDisk {
    memory: MemoryDisk,
    /// The identity file's durable contents.
    durable: RefCell<Vec<u8>>,
}

impl Disk for FullDisk {
    fn list(&self, directory: &str) -> DiskResult<Vec<Entry>> {
        self.memory.list(directory)
    }
    fn size(&self, path: &str) -> DiskResult<u64> {
        self.memory.size(path)
    }
    fn read(&self, path: &str, offset: u64, len: usize) -> DiskResult<Bytes> {
        self.memory.read(path, offset, len)
    }
    fn write(&self, path: &str, offset: u64, pieces: &[Bytes]) -> DiskResult<()> {
        if self.memory.file(path).is_some() {
            return self.memory.write(path, offset, pieces);
        }
        let message = "no space left on device".into();
        Err(DiskError { stage: "write", path: path.into(), errno: DiskError::ENOSPC, message })
    }
    fn truncate(&self, path: &str, bytes: u64) -> DiskResult<()> {
        self.memory.truncate(path, bytes)
    }
    fn sync(&self, path: &str) -> DiskResult<()> {
        let written = self.memory.file(path).expect("it is there");
        let mut durable = self.durable.borrow_mut();
        for sector in [&*durable, &written] {
            for bytes in [durable.len(), written.len()] {
                let mut left = sector.clone();
                left.resize(bytes, 0);
                let after = MemoryDisk::new();
                after.set_file(path, left);
                assert!(matches!(Identity::read(&after), Ok(Some(_))), "no start would take what is left");
            }
        }
        *durable = written;
        Ok(())
    }
    fn rename(&self, from: &str, to: &str) -> DiskResult<()> {
        self.memory.rename(from, to)
    }
    fn remove(&self, path: &str) -> DiskResult<()> {
        self.memory.remove(path)
    }
    fn remove_directory(&self, path: &str) -> DiskResult<()> {
        self.memory.remove_directory(path)
    }
    fn create_directory(&self, path: &str) -> DiskResult<()> {
        self.memory.create_directory(path)
    }
    fn sync_directory(&self, path: &str) -> DiskResult<()> {
        self.memory.sync_directory(path)
    }
}

#[test]
fn a_full_disk_that_loses_its_power_leaves_an_identity_to_start_with() {
    let memory = MemoryDisk::new();
    let mut identity = Identity::new(NodeId(1), 16, None).unwrap();
    identity.write(&memory).unwrap();
    let durable = RefCell::new(memory.file("identity").unwrap());
    let disk = FullDisk { memory, durable };
    // Each start lengthens the file.
    for _ in 0..3 {
        identity = identity.next_incarnation(NodeId(1)).unwrap();
        identity.write(&disk).unwrap();
        assert_eq!(Identity::read(&disk).unwrap(), Some(identity.clone()));
    }
    let shorter = identity.with_shards(4).unwrap();
    shorter.write(&disk).unwrap();
    assert_eq!(Identity::read(&disk).unwrap(), Some(shorter));
}

#[test]
fn an_open_directory_is_closed_to_other_users() {
    let (_root, path) = fresh();
    fs::create_dir(&path).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
    drop(open(&path).unwrap());
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o700);
}

#[test]
fn a_missing_parent_and_a_file_in_the_way_are_named() {
    let (_root, path) = fresh();
    assert!(matches!(open(&path.join("deeper")).unwrap_err(), DataDirError::NoParent(_)));
    fs::write(&path, "x").unwrap();
    assert!(matches!(open(&path).unwrap_err(), DataDirError::NotADirectory(_)));
}

#[test]
fn older_builds_are_excluded_before_a_file_is_shared() {
    use lockgate_storage::shared::Overlaid;

    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("data");
    open(&path).unwrap().disk.plain().begin_sharing().unwrap();
    assert!(open(&path).unwrap().identity.has_shared_files);
    assert!(fs::read_to_string(path.join("identity")).unwrap().contains("format = 3\n"));
}
