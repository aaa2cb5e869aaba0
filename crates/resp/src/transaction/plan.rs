//! Assigns the commands of a block to partitions, and determines the permissions that they need.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lockgate_wire::cache::{MAX_ITEM_BYTES, parse_integer, stored_key};
use lockgate_wire::proto::CacheOp;

use super::blocks::{Block, BlockBuilder};
use crate::commands::{self, AtomicCommand, Handler, SessionCommand, is, script_arguments};
use crate::composite::KeySpec;
use crate::keyspace::Topic;
use crate::reply::{Failure, Replies};
use crate::scripts::PinnedScripts;
use crate::sort;

/// The most bytes of commands in a block.
pub(super) const MAX_BLOCK_BYTES: usize = MAX_ITEM_BYTES;

pub(super) fn too_large() -> Failure {
    format!("the transaction exceeds the limit of {MAX_BLOCK_BYTES} bytes of commands; split it").into()
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Needs {
    pub(super) reads: bool,
    pub(super) writes: bool,
    pub(super) stores: bool,
}

impl Needs {
    pub(super) fn union(self, other: Self) -> Self {
        Self {
            reads: self.reads || other.reads,
            writes: self.writes || other.writes,
            stores: self.stores || other.stores,
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) topic: Topic,
    pub(crate) database: u32,
    pub(crate) scripts: &'a PinnedScripts,
}

/// A command as its leader gets it.
pub(super) struct Statement {
    pub(super) words: Vec<Bytes>,
    pub(super) needs: Needs,
    pub(super) partitions: BTreeSet<u32>,
    /// The source that its digest names.
    pub(super) script: Option<Bytes>,
}

impl Statement {
    /// The leader reports invalid arguments.
    pub(super) fn new(words: Vec<Bytes>, Target { topic, database, .. }: Target<'_>) -> Result<Self, Failure> {
        let (command, mut ops) = (commands::find(&words)?, Vec::new());
        let needs = |reads, writes, stores| Needs { reads, writes, stores };
        let partition = |key: &Bytes| topic.partition_of(&stored_key(database, key.clone()));
        let (needs, partitions) = match command.handler {
            Handler::Keys(_) => {
                command.translate(&words, database, 0, &mut ops);
                let [reads, writes, stores] =
                    [CacheOp::is_read, CacheOp::is_write, CacheOp::stores_data].map(|is| ops.iter().any(is));
                (needs(reads, writes, stores), ops.iter().map(|op| topic.partition_of(&op.key)).collect())
            }
            Handler::Atomic(AtomicCommand::Eval { is_read_only, .. }) => {
                let keys = script_arguments(&words).map(|(keys, _)| keys);
                (needs(true, !is_read_only, !is_read_only), keys.unwrap_or_default().iter().map(partition).collect())
            }
            Handler::Atomic(AtomicCommand::MsetNx) => {
                (needs(true, true, true), words[1..].iter().step_by(2).map(partition).collect())
            }
            Handler::Composite(composite) => {
                let partitions = composite.keys.all(&words[1..]).map(partition).collect();
                let only_sorts = composite.keys == KeySpec::Sort && sort::destination(&words[1..]).is_none();
                (needs(true, command.flag == "write" && !only_sorts, composite.stores && !only_sorts), partitions)
            }
            Handler::Publish { .. } => (needs(false, true, false), BTreeSet::new()),
            Handler::Session(command) => {
                use SessionCommand::{DbSize, Flush, Keys, RandomKey, Scan};
                let writes = command == Flush || flushes_scripts(&words);
                (needs(matches!(command, DbSize | Flush | Keys | RandomKey | Scan), writes, false), BTreeSet::new())
            }
        };
        Ok(Self { words, needs, partitions, script: None })
    }

    /// Adds its script to the script cache, or finds it there. Call it in the order of the commands.
    pub(super) fn resolved(mut self, Target { topic, scripts, .. }: Target<'_>) -> Self {
        match (commands::named(&self.words[0]).map(|command| command.handler), &self.words[..]) {
            (Some(Handler::Atomic(AtomicCommand::Eval { by_digest: true, .. })), [_, digest, ..]) => {
                self.script = scripts.get(topic.id, digest);
                // The leader may still have a script that was flushed.
                if self.script.is_none() {
                    self.words[1].clear();
                }
            }
            (Some(Handler::Atomic(AtomicCommand::Eval { .. })), words) if script_arguments(words).is_ok() => {
                scripts.insert(topic.id, &words[1], false)
            }
            (Some(Handler::Session(SessionCommand::Script)), [_, _, source]) => scripts.insert(topic.id, source, true),
            _ => {}
        }
        self
    }

    /// The script that it has added to the script cache, if it is a command that can fail to compile.
    pub(super) fn source(&self) -> Option<&Bytes> {
        self.script.as_ref().or(self.words.get(if is(&self.words[0], "script") { 2 } else { 1 }))
    }

    /// One command per key, if their replies can be merged.
    fn per_key(&self) -> Option<(Merge, Vec<Vec<Bytes>>)> {
        let (name, merge, width) = match &self.words[0].to_ascii_lowercase()[..] {
            b"mget" => ("mget", Merge::Array, 1),
            b"mset" => ("set", Merge::First, 2),
            b"del" | b"unlink" => ("del", Merge::Sum, 1),
            b"exists" | b"touch" => ("exists", Merge::Sum, 1),
            _ => return None,
        };
        Some((merge, self.words[1..].chunks(width).map(|arguments| [&[name.into()], arguments].concat()).collect()))
    }
}

/// Whether a command is `SCRIPT FLUSH`. It counts as a write, because it makes other clients' commands fail.
pub(super) fn flushes_scripts(words: &[Bytes]) -> bool {
    matches!(words, [name, word] if is(name, "script") && is(word, "flush"))
}

/// The partition and the block of commands that cannot be split.
pub(super) fn place(statements: &[Statement], target: Target<'_>) -> Result<(u32, Block), Failure> {
    let partitions = BTreeSet::from_iter(statements.iter().flat_map(|statement| &statement.partitions).copied());
    if partitions.len() > 1 {
        return Err(spans_partitions(target.topic, partitions.len(), false));
    }
    let block = Some(Block::of(statements)).filter(|block| block.commands.len() <= MAX_BLOCK_BYTES);
    Ok((partitions.first().copied().unwrap_or(0), block.ok_or_else(too_large)?))
}

fn spans_partitions(topic: Topic, partitions: usize, may_split: bool) -> Failure {
    let tags = if topic.hash_tags { "" } else { " in a new cache with hash_tags=true" };
    let split = if may_split { "set multi_partition=split to run it partition by partition, " } else { "" };
    Failure(format!(
        "CROSSSLOT the keys span {partitions} partitions, and atomicity ends at the partition; give them a common hash \
         tag such as {{user1}}{tags}, {split}or use a cache with one partition"
    ))
}

/// How the replies to the pieces of a command become one.
#[derive(Clone, Copy)]
pub(super) enum Merge {
    First,
    Sum,
    Array,
}

impl Merge {
    pub(super) fn write(self, pieces: &[Bytes], replies: &mut Replies) {
        let number = |piece: &Bytes| parse_integer(piece.get(1..)?.trim_ascii_end());
        match (self, pieces.iter().find(|piece| piece.starts_with(b"-"))) {
            (_, Some(error)) => replies.bytes.extend_from_slice(error),
            (Self::First, _) => replies.bytes.extend_from_slice(&pieces[0]),
            (Self::Sum, _) => replies.integer(pieces.iter().filter_map(number).sum()),
            (Self::Array, _) => {
                replies.array(pieces.len());
                let values = pieces.iter().map(|piece| piece.strip_prefix(b"*1\r\n").unwrap_or(piece));
                values.for_each(|value| replies.bytes.extend_from_slice(value));
            }
        }
    }
}

/// One partition's share of a block.
#[derive(Default)]
pub(super) struct Part {
    pub(super) block: BlockBuilder,
    /// The positions of its commands among all pieces.
    pub(super) pieces: Vec<usize>,
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) parts: BTreeMap<u32, Part>,
    /// Per command, with its number of pieces.
    pub(super) merges: Vec<(Merge, usize)>,
    pub(super) pieces: usize,
    bytes: usize,
}

impl Plan {
    /// `partitions` are those of the watched keys.
    pub(super) fn new(
        statements: &[Statement],
        mut partitions: BTreeSet<u32>,
        target: Target<'_>,
    ) -> Result<Self, Failure> {
        let is_divisible = |statement: &Statement| {
            !is(&statement.words[0], "select") && (statement.partitions.len() < 2 || statement.per_key().is_some())
        };
        let may_split = partitions.is_empty() && statements.iter().all(is_divisible);
        partitions.extend(statements.iter().flat_map(|statement| &statement.partitions));
        if partitions.len() > 1 && !(may_split && target.topic.splits_transactions) {
            return Err(spans_partitions(target.topic, partitions.len(), may_split));
        }
        let first = partitions.first().copied().unwrap_or(0);
        let mut plan = Self { parts: [(first, Part::default())].into(), ..Self::default() };
        for statement in statements {
            if statement.partitions.len() > 1
                && let Some((merge, pieces)) = statement.per_key()
            {
                plan.merges.push((merge, pieces.len()));
                pieces.into_iter().try_for_each(|words| plan.add(&Statement::new(words, target)?, first))?;
            } else {
                plan.merges.push((Merge::First, 1));
                plan.add(statement, first)?;
            }
        }
        Ok(plan)
    }

    fn add(&mut self, statement: &Statement, default: u32) -> Result<(), Failure> {
        let part = self.parts.entry(statement.partitions.first().copied().unwrap_or(default)).or_default();
        self.bytes += part.block.push(statement);
        part.pieces.push(self.pieces);
        self.pieces += 1;
        if self.bytes > MAX_BLOCK_BYTES { Err(too_large()) } else { Ok(()) }
    }
}
