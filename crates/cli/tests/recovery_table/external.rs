//! Large batches, which are in their segment alone, while the journal says where: if one is not what it was, its partition is
//! refused, nothing is cut, and nothing is served that was not published.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use super::node::{End, Node, ONE_SHARD};
use crate::support::shown;

const LARGE: usize = 400_000;
const LOG: &str = "partitions/1-0/00000000000000000000.log";

/// A node of 0.5.0 that was killed with large records in one segment, which are not in its journal.
struct Large {
    node: Node,
    records: Vec<String>,
    /// Where they begin in the log, and how many bytes they take.
    frames: Vec<(u64, u64)>,
}

impl Large {
    fn new() -> Self {
        let records: Vec<String> = ["a", "b", "c", "d"].iter().map(|text| text.repeat(LARGE)).collect();
        let node = Node::with_topic(ONE_SHARD, &[], &[], End::Killed);
        let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/1e5f383e/external.tar.xz");
        let mut tar = Command::new("tar");
        assert!(
            tar.args(["--no-same-owner", "-xJf", archive]).current_dir(node.scratch.path()).status().unwrap().success()
        );
        let output = node.tool(&["inspect", "--json", LOG]);
        assert!(output.status.success(), "{}", shown(&output));
        let frames: Vec<Value> = String::from_utf8(output.stdout)
            .unwrap()
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .filter(|frame: &Value| frame["is_ahead"] == true)
            .collect();
        let frames: Vec<_> =
            frames.iter().map(|f| (f["position"].as_u64().unwrap(), f["bytes"].as_u64().unwrap())).collect();
        assert!(frames.len() >= 3, "these went past the journal: {frames:?}");
        let node = Self { node, records, frames };
        node.in_the_journal_is_little();
        node
    }

    fn in_the_journal_is_little(&self) {
        let bodies: u64 = self.node.journal()[0].writes().map(|write| write["body_bytes"].as_u64().unwrap()).sum();
        assert!(bodies < 2 * LARGE as u64, "{bodies} bytes are in the journal");
    }

    fn log(&self) -> PathBuf {
        self.node.data().join(LOG)
    }

    /// The partition is refused with these words, at every start, and its log is left alone. Once the log is as it was,
    /// everything is there.
    fn is_refused_until_mended(&self, words: &[&str]) {
        let damaged = fs::read(self.log()).ok();
        for _ in 0..2 {
            let start = self.node.goes_on_without_the_partition(words);
            assert!(start.announced.to_string().contains(words[0]), "{}", start.announced);
            assert!(fs::read(self.log()).ok() == damaged, "a start changed the log:\n{}", start.log);
        }
    }

    fn goes_on_with_all(&self) {
        let records: Vec<&str> = self.records.iter().map(String::as_str).collect();
        self.node.goes_on_with(&records);
    }
}

#[test]
fn a_turned_bit_in_what_the_journal_refers_to_refuses_the_partition_and_nothing_else() {
    let large = Large::new();
    let (position, bytes) = large.frames[large.frames.len() - 2];
    let flip = || {
        let file = OpenOptions::new().read(true).write(true).open(large.log()).unwrap();
        let mut byte = [0];
        file.read_exact_at(&mut byte, position + bytes / 2).unwrap();
        file.write_all_at(&[byte[0] ^ 4], position + bytes / 2).unwrap();
    };
    flip();
    large.is_refused_until_mended(&[&format!("{LOG} is damaged at byte {position}: "), "restore it from a backup"]);
    flip();
    large.goes_on_with_all();
}

#[test]
fn a_log_that_ends_before_what_the_journal_refers_to_refuses_the_partition_and_nothing_else() {
    let large = Large::new();
    let whole = fs::read(large.log()).unwrap();
    let (position, bytes) = *large.frames.last().unwrap();
    for end in [position + bytes / 2, position] {
        OpenOptions::new().write(true).open(large.log()).unwrap().set_len(end).unwrap();
        large.is_refused_until_mended(&[&format!("{LOG} is damaged at byte {position}: "), "restore it from a backup"]);
    }
    fs::remove_file(large.log()).unwrap();
    large.is_refused_until_mended(&[&format!("{LOG} is damaged at byte "), "restore it from a backup"]);
    fs::write(large.log(), whole).unwrap();
    large.goes_on_with_all();
}
