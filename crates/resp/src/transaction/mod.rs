//! A connection's side of transactions: it queues MULTI blocks, keeps the watches, and sends blocks to their leaders.

mod blocks;
pub(crate) mod pipeline;
mod plan;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lockgate_wire::cache::stored_key;
use lockgate_wire::error::Advice;
use lockgate_wire::proto::{BlockResult, CacheTransaction, CacheTransactionOk, CacheWriter, WatchedKey};
use lockgate_wire::transaction::{MAX_BLOCK_OPS, MAX_BLOCKS_BY_DIGEST, MAX_WATCHES};
use lockgate_wire::{Error, ErrorKind, proto};

use self::blocks::{Block, send};
pub(crate) use self::plan::Target;
use self::plan::{MAX_BLOCK_BYTES, Plan, Statement, too_large};
use crate::commands::{self, is};
use crate::interpreter::COMPILE_ERROR;
use crate::io::Shared;
use crate::parser::commands_of;
use crate::reply::{Failure, Replies};
use crate::scripts::DIGEST_BYTES;

/// The total length of a connection's watched keys.
const MAX_WATCHED_BYTES: usize = 1 << 20;
/// A split block runs in no further partition once its replies have this size.
const MAX_SPLIT_REPLY_BYTES: usize = 64 << 20;

/// The most scripts that one request fetches, and how long all requests may take.
const MAX_FETCHED_SCRIPTS: usize = 64;
const FETCH_WAIT_MS: u64 = 5_000;

/// The commands since MULTI.
#[derive(Default)]
pub(crate) struct Queue {
    commands: Replies,
    pub(crate) count: usize,
    /// A command was rejected, so EXEC runs none.
    pub(crate) has_failed: bool,
}

impl Queue {
    pub(crate) fn bytes(&self) -> usize {
        self.commands.bytes.len()
    }

    pub(crate) fn push(&mut self, words: &[Bytes]) -> Result<(), Failure> {
        if self.has_failed {
            return Ok(());
        }
        self.commands.strings(words);
        self.count += 1;
        if self.count > MAX_BLOCK_OPS {
            return Err(format!("the transaction exceeds the limit of {MAX_BLOCK_OPS} commands; split it").into());
        }
        if self.commands.bytes.len() > MAX_BLOCK_BYTES { Err(too_large()) } else { Ok(()) }
    }
}

#[derive(Default)]
pub(crate) struct Watches {
    /// With the id of its topic, which AUTH or a deletion can change.
    keys: BTreeMap<Bytes, (u64, WatchedKey)>,
    /// A WATCH failed, so EXEC cannot know that its keys are unchanged.
    pub(crate) has_failed: bool,
}

impl Watches {
    pub(crate) fn are_set(&self) -> bool {
        self.has_failed || !self.keys.is_empty()
    }
}

/// A transaction that has been applied.
pub(crate) struct Executed {
    /// One per command.
    pub(crate) steps: Vec<Step>,
    /// The one that it has left selected.
    pub(crate) database: u32,
}

pub(crate) enum Step {
    Done(Bytes),
    /// A command that the connection still has to run.
    Pending(Vec<Bytes>),
}

pub(crate) struct Runner<'a> {
    pub(crate) io: &'a Shared,
    pub(crate) target: Target<'a>,
    pub(crate) writer: &'a mut CacheWriter,
}

fn encoded(write: impl FnOnce(&mut Replies)) -> Bytes {
    let mut replies = Replies::default();
    write(&mut replies);
    replies.bytes.freeze()
}

/// The digest of an EVALSHA.
fn digest_in(words: &[Bytes]) -> Option<&Bytes> {
    words.get(1).filter(|_| is(&words[0], "evalsha") || is(&words[0], "evalsha_ro"))
}

fn malformed() -> Error {
    Error::new(ErrorKind::Internal, "the response has the wrong number of results")
}

fn replies_of(BlockResult { replies, error, .. }: BlockResult, count: usize) -> Result<Vec<Bytes>, Error> {
    match error {
        Some(error) => Err(Error::from_proto(error)),
        None if replies.len() == count => Ok(replies),
        None => Err(malformed()),
    }
}

impl Runner<'_> {
    /// Whether a shutdown kept a request from running. The connection then closes without a reply, and the client can
    /// send it elsewhere.
    pub(crate) fn is_abandoned(&self, error: &Error) -> bool {
        matches!(error.advice(), Advice::Retry | Advice::Redirect) && self.io.with(|io| io.is_going_away)
    }

    fn forget_if_invalid(&self, statement: &Statement, reply: &[u8]) {
        if reply.strip_prefix(b"-ERR ").is_some_and(|message| message.starts_with(COMPILE_ERROR.as_bytes())) {
            statement
                .source()
                .into_iter()
                .for_each(|source| self.target.scripts.broker.remove(self.target.topic.id, source));
        }
    }

    /// Fetches the scripts that this broker lacks from the leader of partition 0. If that fails, they stay unknown.
    pub(crate) async fn fetch_scripts(&self, digests: impl IntoIterator<Item = &Bytes>) {
        let Target { topic, scripts, .. } = self.target;
        let is_missing = |digest: &&Bytes| digest.len() == DIGEST_BYTES && scripts.get(topic.id, digest).is_none();
        let missing: BTreeSet<_> = digests.into_iter().filter(is_missing).collect();
        let deadline = self.io.with(|io| io.now.mono.plus_ms(FETCH_WAIT_MS));
        for fetched in Vec::from_iter(missing.into_iter().take(MAX_BLOCKS_BY_DIGEST)).chunks(MAX_FETCHED_SCRIPTS) {
            let block =
                encoded(|block| fetched.iter().for_each(|digest| block.strings(&[&b"script"[..], b"show", digest])));
            let request = CacheTransaction { topic_id: topic.id, blocks: vec![block], ..Default::default() };
            let responses: Vec<CacheTransactionOk> = self.io.gather(vec![request], deadline).await;
            for reply in responses.into_iter().flat_map(|response| response.results).flat_map(|result| result.replies) {
                let source = reply.splitn(2, |byte| *byte == b'\n').nth(1).and_then(|rest| rest.strip_suffix(b"\r\n"));
                source.into_iter().for_each(|source| scripts.insert(topic.id, source, true));
            }
        }
    }

    pub(crate) async fn watch(&self, watches: &mut Watches, keys: &[Bytes]) -> Result<(), Failure> {
        let Target { topic, database, .. } = self.target;
        let stored = keys.iter().map(|key| stored_key(database, key.clone()));
        let new: Vec<_> = stored.filter(|key| !watches.keys.contains_key(key)).collect();
        let bytes: usize = watches.keys.keys().chain(&new).map(Bytes::len).sum();
        if watches.keys.len() + new.len() > MAX_WATCHES || bytes > MAX_WATCHED_BYTES {
            let limit = format!("{MAX_WATCHES} keys or {MAX_WATCHED_BYTES} bytes");
            return Err(format!("the watched keys exceed the limit of {limit}; send UNWATCH, and watch fewer").into());
        }
        let mut by_partition = BTreeMap::<u32, Vec<_>>::new();
        for key in new {
            by_partition.entry(topic.partition_of(&key)).or_default().push(WatchedKey { key, ..Default::default() });
        }
        for (partition, keys) in by_partition {
            let request = CacheTransaction { topic_id: topic.id, partition, watches: keys, ..Default::default() };
            for watch in self.io.call::<CacheTransactionOk>(request).await?.watches {
                // A slice would keep its whole buffer in memory.
                let key = Bytes::copy_from_slice(&watch.key);
                watches.keys.insert(key.clone(), (topic.id, WatchedKey { key, ..watch }));
            }
        }
        Ok(())
    }

    /// `None`: it has not run, and needs no further reply.
    pub(crate) async fn exec(&mut self, queue: Queue, watches: Watches) -> Result<Option<Executed>, Failure> {
        let target = self.target;
        if watches.has_failed || watches.keys.values().any(|(topic_id, _)| *topic_id != target.topic.id) {
            self.io.reply(Replies::null_array);
            return Ok(None);
        }
        let mut commands = Vec::with_capacity(queue.count);
        for words in commands_of(queue.commands.bytes.freeze()) {
            self.pause_after(commands.len()).await;
            commands.push(words?);
        }
        self.fetch_scripts(commands.iter().filter_map(|words| digest_in(words))).await;
        let (mut statements, mut executed) = (Vec::new(), Executed { steps: Vec::new(), database: target.database });
        for words in commands {
            self.pause_after(executed.steps.len()).await;
            if !commands::find(&words)?.runs_in_block(&words) {
                executed.steps.push(Step::Pending(words));
                continue;
            }
            if is(&words[0], "select") {
                executed.database = commands::database(&words[1]).unwrap_or(executed.database);
            }
            statements.push(Statement::new(words, Target { database: executed.database, ..target })?.resolved(target));
            executed.steps.push(Step::Done(Bytes::new()));
        }
        let plan =
            Plan::new(&statements, watches.keys.keys().map(|key| target.topic.partition_of(key)).collect(), target)?;
        if statements.iter().any(|statement| is(&statement.words[0], "select")) {
            self.check_selects(statements.iter().any(|statement| statement.needs.writes)).await?;
        }
        let mut watches: Vec<_> = watches.keys.into_values().map(|(_, watch)| watch).collect();
        let (mut pieces, mut bytes) = (vec![Bytes::new(); plan.pieces], 0);
        for (number, (partition, part)) in plan.parts.into_iter().enumerate() {
            let results = if bytes < MAX_SPLIT_REPLY_BYTES {
                send(self, partition, &[&part.block.finish()], std::mem::take(&mut watches)).await
            } else {
                let message =
                    format!("not executed: the replies exceed {MAX_SPLIT_REPLY_BYTES} bytes; split the block");
                Err(Error::new(ErrorKind::RequestTooLarge, message))
            };
            let replies = match results.and_then(|mut results| replies_of(results.swap_remove(0), part.pieces.len())) {
                Ok(replies) => replies,
                // Other partitions have run their shares, so only this one's commands fail.
                Err(error) if number > 0 => vec![encoded(|replies| replies.error(&error.into())); part.pieces.len()],
                Err(error) if error.kind == ErrorKind::VersionMismatch => {
                    self.io.reply(Replies::null_array);
                    return Ok(None);
                }
                Err(error) if self.is_abandoned(&error) => return Ok(None),
                Err(error) => return Err(error.into()),
            };
            bytes += replies.iter().map(Bytes::len).sum::<usize>();
            part.pieces.into_iter().zip(replies).for_each(|(at, reply)| pieces[at] = reply);
        }
        let slots = executed.steps.iter_mut().filter(|step| matches!(step, Step::Done(_)));
        let mut rest = &pieces[..];
        for ((statement, (merge, count)), slot) in statements.iter().zip(plan.merges).zip(slots) {
            self.forget_if_invalid(statement, &rest[0]);
            let reply = if count == 1 { rest[0].clone() } else { encoded(|reply| merge.write(&rest[..count], reply)) };
            self.io.with(|io| io.count_error(&statement.words[0], &reply));
            *slot = Step::Done(reply);
            rest = &rest[count..];
        }
        Ok(Some(executed))
    }

    /// Leaves the shard to other connections while a long transaction is prepared.
    async fn pause_after(&self, commands: usize) {
        const COMMANDS_PER_POLL: usize = 4_096;
        if commands % COMMANDS_PER_POLL == COMMANDS_PER_POLL - 1 {
            self.io.clock().sleep(1).await;
        }
    }

    /// An older leader would fail a SELECT, and run the rest in the wrong database. These empty requests need the cluster
    /// feature that rules one out, and a permission that the block needs anyway.
    async fn check_selects(&self, writes: bool) -> Result<(), Error> {
        let topic_id = self.target.topic.id;
        let checked = match writes {
            true => {
                self.io.call::<proto::BroadcastOk>(proto::Broadcast { topic_id, ..Default::default() }).await.map(drop)
            }
            false => self
                .io
                .call::<proto::ListChannelsOk>(proto::ListChannels { topic_id, ..Default::default() })
                .await
                .map(drop),
        };
        checked
            .map_err(|error| Error::new(error.kind, format!("cannot run a transaction with SELECT: {}", error.message)))
    }

    /// Checks that a command could be a transaction by itself.
    pub(crate) fn check_one(&self, words: Vec<Bytes>) -> Result<(), Failure> {
        self.single(words).map(drop)
    }

    /// Runs a command as a transaction, and returns its reply. `None`: a shutdown kept it from running.
    pub(crate) async fn run_one(&mut self, words: Vec<Bytes>) -> Result<Option<Bytes>, Failure> {
        let (partition, block) = self.single(words)?;
        match send(self, partition, &[&block], Vec::new()).await {
            Ok(mut results) => Ok(replies_of(results.swap_remove(0), 1)?.pop()),
            Err(error) if self.is_abandoned(&error) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Runs a command on keys that is too large for one request of a wave. Returns false if it has to run in parts after
    /// all: its keys span partitions, or it exceeds the limits of a transaction, which released clients may do.
    pub(crate) async fn run_large(&mut self, words: &[Bytes]) -> Result<bool, Failure> {
        let statement = Statement::new(words.to_vec(), self.target)?;
        let (1, Some(&partition)) = (statement.partitions.len(), statement.partitions.first()) else {
            return Ok(false);
        };
        let block = Block::of(&[statement]);
        if block.commands.len() > MAX_BLOCK_BYTES || (!is(&words[0], "mset") && words.len() - 1 > MAX_BLOCK_OPS) {
            return Ok(false);
        }
        let results = send(self, partition, &[&block], Vec::new()).await;
        match results.and_then(|mut results| replies_of(results.swap_remove(0), 1)) {
            Ok(reply) => self.io.with(|io| io.relay(&words[0], &reply[0])),
            Err(error) if matches!(error.kind, ErrorKind::NotSupported | ErrorKind::RequestTooLarge) => {
                return Ok(false);
            }
            Err(error) => return Err(error.into()),
        }
        Ok(true)
    }

    fn single(&self, words: Vec<Bytes>) -> Result<(u32, Block), Failure> {
        plan::place(&[Statement::new(words, self.target)?], self.target)
    }
}
