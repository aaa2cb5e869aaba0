//! A node whose files are damaged between its stop and its next start.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Instant;

use rustix::process::Signal;

use super::journal::JournalFile;
use crate::support::{Broker, JOURNAL_AHEAD, Scratch, begin, bound, shown, terminal, wait_until};

/// One shard: every record is in one journal.
pub(crate) const ONE_SHARD: &[(&str, &str)] = &[("LOCKGATE_SHARDS_COUNT", "1"), JOURNAL_AHEAD];

/// Two, to move partitions between.
/// Partitions stay on their shards. A move syncs the segments, and [`Node::undo_flushes`] would then cut durable records.
pub(crate) const TWO_SHARDS: &[(&str, &str)] =
    &[("LOCKGATE_SHARDS_COUNT", "2"), ("LOCKGATE_SHARDS_BALANCING", "manual"), JOURNAL_AHEAD];

/// Larger records are flushed for their size, and not only by a timer.
const JOURNALED_BYTES: usize = 60_000;

/// What makes a node, of the records of each start.
pub(crate) type Make = fn(&[&[&str]], End) -> Node;

/// For rows that are the same for both journals of a shard.
pub(crate) const BOTH_JOURNALS: [Make; 2] = [Node::with_records, Node::with_buffered_records];

/// How a node was ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// With -9, after the journal was marked: what was written last is known to be synced.
    Killed,
    /// In order: the journal has an end mark.
    Stopped,
}

/// A node that is not running, and its data.
pub(crate) struct Node {
    pub(crate) scratch: Scratch,
    settings: &'static [(&'static str, &'static str)],
    /// Where the records of topic `t` go.
    directory: &'static str,
}

/// What a start came to.
pub(crate) struct Start {
    /// What `storage verify` said before, as JSON.
    pub(crate) announced: serde_json::Value,
    /// What this start logged.
    pub(crate) log: String,
    /// `None` if it was refused, with exit code 1.
    pub(crate) broker: Option<Broker>,
}

impl Node {
    /// A node whose topic `t` got these records, one at a time, in a start for each slice.
    pub(crate) fn with_records(starts: &[&[&str]], end: End) -> Self {
        Self::with_topic(ONE_SHARD, &[], starts, end)
    }

    /// The same with `fsync = interval`: the records go to the buffered journal.
    pub(crate) fn with_buffered_records(starts: &[&[&str]], end: End) -> Self {
        Self::make(ONE_SHARD, (&["--set", "fsync=interval(50ms)"], "shards/0/buffered"), starts, end)
    }

    /// A node that was killed before the buffered journal, which goes on in a second file, was synced for the first time.
    pub(crate) fn with_unsynced_records() -> Self {
        let node = Self { scratch: Scratch::new(), settings: ONE_SHARD, directory: "shards/0/buffered" };
        let mut broker = node.scratch.broker_with(ONE_SHARD);
        node.scratch.run(&broker, &["topic", "create", "t", "--set", "fsync=interval(1m)"]);
        let lines: String = (0..100).map(|number| format!("{number}:{}\n", "x".repeat(100_000))).collect();
        fs::write(node.scratch.file("input"), lines).unwrap();
        node.scratch.run(&broker, &["produce", "t", "--file", "input", "--batch-bytes", "100000"]);
        broker.kill();
        node
    }

    pub(crate) fn with_topic(
        settings: &'static [(&'static str, &'static str)],
        topic: &[&str],
        starts: &[&[&str]],
        end: End,
    ) -> Self {
        Self::make(settings, (topic, "shards/0/journal"), starts, end)
    }

    fn make(
        settings: &'static [(&'static str, &'static str)],
        (topic, directory): (&[&str], &'static str),
        starts: &[&[&str]],
        end: End,
    ) -> Self {
        let node = Self { scratch: Scratch::new(), settings, directory };
        for (number, records) in starts.iter().enumerate() {
            let mut broker = node.scratch.broker_with(settings);
            if number == 0 {
                node.scratch.run(&broker, &[&["topic", "create", "t"], topic].concat());
            }
            let flushed = node.segment_sizes();
            for record in *records {
                node.produce(&broker, record);
                node.wait_for_the_mark();
            }
            let is_last = number + 1 == starts.len();
            if is_last && end == End::Killed {
                node.wait_for_the_mark();
                broker.kill();
                if records.iter().all(|record| record.len() < JOURNALED_BYTES) {
                    node.undo_flushes(&flushed);
                }
            } else {
                stop(broker);
            }
        }
        node
    }

    fn segment_sizes(&self) -> BTreeMap<PathBuf, u64> {
        let entries = |path: PathBuf| fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path());
        let files = entries(self.data().join("partitions")).flat_map(entries);
        let logs = files.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
        logs.map(|path| (path.clone(), path.metadata().unwrap().len())).collect()
    }

    /// Restores the segments' earlier sizes. A timer flushes journaled records, so whether a kill comes first depends on
    /// the machine's speed.
    fn undo_flushes(&self, sizes: &BTreeMap<PathBuf, u64>) {
        for path in self.segment_sizes().into_keys() {
            match sizes.get(&path) {
                Some(bytes) => fs::File::options().write(true).open(path).unwrap().set_len(*bytes).unwrap(),
                None => fs::remove_file(path).unwrap(),
            }
        }
    }

    /// The same data under other settings.
    pub(crate) fn with_settings(self, settings: &'static [(&'static str, &'static str)]) -> Self {
        Self { settings, ..self }
    }

    pub(crate) fn produce(&self, broker: &Broker, record: &str) {
        fs::write(self.scratch.file("input"), format!("{record}\n")).unwrap();
        self.scratch.run(broker, &["produce", "t", "--file", "input"]);
    }

    /// A mark follows what was written last. Until then, nobody but the client knows that it was synced.
    pub(crate) fn wait_for_the_mark(&self) {
        let is_marked = || {
            let output = self.tool(&["inspect", "--force-read", "--json", self.directory]);
            let files: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
            let newest = files.as_array().unwrap().iter().rfind(|file| file["kind"] == "journal").unwrap().clone();
            let last = JournalFile::read(self, newest["path"].as_str().unwrap());
            last.writes().last().is_some_and(|write| write["what"] == "mark")
        };
        wait_until("a mark follows the last write", is_marked);
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.scratch.file("data")
    }

    /// `lockgate storage …` over the node's data.
    pub(crate) fn tool(&self, arguments: &[&str]) -> Output {
        self.tool_command(arguments).output().unwrap()
    }

    fn tool_command(&self, arguments: &[&str]) -> Command {
        let mut command = self.scratch.command(&["storage", arguments[0], "--data-dir", "data"]);
        command.args(&arguments[1..]).envs(self.settings.iter().copied());
        command
    }

    /// The same with somebody who types this.
    pub(crate) fn tool_with_typed(&self, arguments: &[&str], typed: &str) -> Output {
        let (mut typist, terminal) = terminal();
        typist.write_all(format!("{typed}\n").as_bytes()).unwrap();
        self.tool_command(arguments).stdin(terminal).output().unwrap()
    }

    /// Every file of the data, but for the one that says who holds the lock.
    pub(crate) fn contents(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = contents(&self.data());
        files.retain(|path, _| !path.ends_with("LOCK"));
        files
    }

    /// Where the journal is that has the records.
    pub(crate) fn directory(&self) -> PathBuf {
        self.data().join(self.directory)
    }

    /// The files of the journal that has the records, oldest first.
    pub(crate) fn journal(&self) -> Vec<JournalFile> {
        self.journal_in(self.directory)
    }

    pub(crate) fn journal_in(&self, directory: &str) -> Vec<JournalFile> {
        let names = fs::read_dir(self.data().join(directory)).unwrap();
        let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = names.filter(|name| name.ends_with(".journal")).collect();
        names.sort();
        names.iter().map(|name| JournalFile::read(self, &format!("{directory}/{name}"))).collect()
    }

    /// Announces, then starts. The announcement must change nothing, and come true.
    pub(crate) fn start(&self) -> Start {
        let before = contents(&self.data());
        let verified = self.tool(&["verify", "--json"]);
        assert!(before == contents(&self.data()), "verify changed something: {}", shown(&verified));
        let announced: serde_json::Value = serde_json::from_slice(&verified.stdout).unwrap_or_default();

        let logged = fs::read_to_string(self.scratch.file("broker.log")).unwrap_or_default().len();
        let refused =
            |shard: &serde_json::Value| shard["refused"].as_array().is_some_and(|refused| !refused.is_empty());
        let starts = announced["shards"].as_array().map(|shards| shards.iter().all(|shard| shard["starts"] == true));
        let all_good = announced["shards"].as_array().is_some_and(|shards| !shards.iter().any(refused));
        assert_eq!(verified.status.code(), Some(if all_good { 0 } else { 1 }), "{}", shown(&verified));

        let outcome = begin(&self.scratch, self.settings).outcome();
        let log = fs::read_to_string(self.scratch.file("broker.log")).unwrap()[logged..].to_owned();
        let broker = match outcome {
            Ok(broker) => Some(broker),
            Err((status, _)) => {
                assert_eq!(status.code(), Some(1), "{log}");
                assert_eq!(verified.status.code(), Some(1), "refused, though announced as good: {}", shown(&verified));
                None
            }
        };
        // A move to another number of shards may be refused although every shard starts.
        let may_move = !announced["moves_to_shards"].is_null();
        if let Some(broker) = broker.as_ref().filter(|_| !may_move) {
            let findings =
                announced["shards"].as_array().unwrap().iter().flat_map(|shard| shard["findings"].as_array());
            // A partition that the journal does not know counts as failed, or goes with its topic: it is no finding of a start.
            let of_journals = |finding: &&serde_json::Value| !finding.as_str().unwrap().contains("has no record of it");
            let findings = findings.flatten().filter(of_journals).count();
            let found = |kind| broker.metric(&format!("lockgate_recovery_findings{{kind=\"{kind}\"}}"));
            wait_until("metrics count the findings", || found("crash") + found("damage") == findings as f64);
        }
        if let Some(starts) = starts.filter(|starts| !(may_move && *starts)) {
            assert_eq!(starts, broker.is_some(), "announced, and not what the start did: {announced}\n{log}");
        }
        Start { announced, log, broker }
    }

    /// A start that goes on, and finds these records. Gives its log and announcement.
    pub(crate) fn goes_on_with(&self, records: &[&str]) -> Start {
        let mut start = self.start();
        let broker = start.broker.take().unwrap_or_else(|| panic!("the start was refused:\n{}", start.log));
        let found = self.scratch.run(&broker, &["consume", "t"]);
        assert_eq!(found.lines().collect::<Vec<_>>(), records, "{}", start.log);
        stop(broker);
        start
    }

    /// A start that goes on and takes one more record.
    pub(crate) fn goes_on_and_takes(&self, record: &str) -> Start {
        let mut start = self.start();
        let broker = start.broker.take().unwrap_or_else(|| panic!("the start was refused:\n{}", start.log));
        self.produce(&broker, record);
        stop(broker);
        start
    }

    /// A start after which the node serves, and topic `t` does not, saying this.
    pub(crate) fn goes_on_without_the_partition(&self, words: &[&str]) -> Start {
        let mut start = self.start();
        let broker = start.broker.take().unwrap_or_else(|| panic!("the start was refused:\n{}", start.log));
        let output = self.scratch.lockgate(&broker, &["consume", "t"]).output().unwrap();
        let told = shown(&output);
        assert!(!output.status.success(), "{}\n{told}", start.log);
        // Who publishes is told the same at once, and who operates sees it.
        fs::write(self.scratch.file("input"), "x\n").unwrap();
        let begin = Instant::now();
        let published = self.scratch.lockgate(&broker, &["produce", "t", "--file", "input"]).output().unwrap();
        assert!(!published.status.success(), "{}", shown(&published));
        assert!(begin.elapsed() < bound(20), "it was tried again and again: {}", shown(&published));
        assert!(words.iter().all(|word| shown(&published).contains(word)), "{}", shown(&published));
        wait_until("a metric counts it", || broker.metric("lockgate_partitions_failed") == 1.0);
        let ready = || broker.get("/v1/system/ready");
        wait_until("ready names it", || ready().1.contains("partition 1-0 failed"));
        assert_eq!(ready().0, 200, "others are served");
        self.scratch.run(&broker, &["topic", "create", "another"]);
        self.scratch.run(&broker, &["topic", "delete", "another"]);
        stop(broker);
        for word in words {
            assert!(told.contains(word) && start.log.contains(word), "{word:?} is not in\n{told}\n{}", start.log);
        }
        start
    }

    /// A start that is refused, and leaves everything but its own identity as it was: saying this.
    pub(crate) fn is_refused(&self, words: &[&str]) -> Start {
        let mut before = contents(&self.data());
        let start = self.start();
        assert!(start.broker.is_none(), "the start was not refused:\n{}", start.log);
        for word in words {
            assert!(start.log.contains(word), "{word:?} is not in\n{}", start.log);
        }
        let mut after = contents(&self.data());
        for files in [&mut before, &mut after] {
            // A start counts itself, says who holds the lock, and tidies prepared files, in which nothing counts.
            let counts = |name: &str| name != "identity" && name != "LOCK" && !name.starts_with("free-");
            files.retain(|path, _| counts(path.file_name().unwrap().to_str().unwrap()));
        }
        let paths: BTreeSet<&PathBuf> = before.keys().chain(after.keys()).collect();
        let changed: Vec<_> = paths.into_iter().filter(|path| before.get(*path) != after.get(*path)).collect();
        assert!(changed.is_empty(), "a refused start changed {changed:?}:\n{}", start.log);
        start
    }
}

impl Start {
    /// What verify announced of shard 0: the warnings of a start that goes on.
    pub(crate) fn findings(&self) -> Vec<String> {
        let findings = self.announced["shards"][0]["findings"].as_array().cloned().unwrap_or_default();
        findings.iter().map(|finding| finding.as_str().unwrap().to_owned()).collect()
    }

    /// What recovery warned of, as it was announced.
    pub(crate) fn warned_of(&self, words: &[&str]) {
        let findings = self.findings();
        let found = findings.iter().find(|finding| words.iter().all(|word| finding.contains(word)));
        let found = found.unwrap_or_else(|| panic!("{words:?} were not announced: {findings:?}"));
        let warned = self.log.lines().any(|line| line.contains("WARN") && line.contains(found.as_str()));
        assert!(warned, "{found:?} is not in\n{}", self.log);
    }

    /// Nothing was cut or removed, and nothing else was strange.
    pub(crate) fn warned_of_nothing(&self) {
        assert_eq!(self.findings(), Vec::<String>::new());
        assert!(!self.log.contains("WARN") && !self.log.contains("ERROR"), "{}", self.log);
    }
}

/// Ends it in order.
pub(crate) fn stop(mut broker: Broker) {
    broker.signal(Signal::TERM);
    wait_until("the broker has ended", || broker.ended().is_some_and(|status| status.success()));
}

/// Every file below a directory.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(contents(&path));
        } else {
            files.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    files
}
