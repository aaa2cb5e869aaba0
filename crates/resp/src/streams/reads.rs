//! XREAD and XREADGROUP. Outside of a transaction they are ordinary operations, so their keys may be in any partitions.
//! Like a blocking pop, a blocked read only waits to be woken, and then reads again.

use bytes::Bytes;
use lockgate_wire::cache::{MAX_OPS, split_database, stored_key};
use lockgate_wire::elements::MAX_RESULT_BYTES;
use lockgate_wire::proto::{
    Cache, CacheOk, CacheOp, CacheResult, CacheWriter, ElementAction, ElementOp, StreamCursor, StreamEntry,
    StreamFault, StreamId, StreamOptions, StreamResult, ValueType,
};
use lockgate_wire::{Error, ErrorKind};

use super::groups::member;
use super::reply::{self, Form};
use super::{clamped, existing, id, op};
use crate::blocking::{Waiter, Woken};
use crate::collections::missing_result;
use crate::commands::{SYNTAX_ERROR, integer, is};
use crate::composite::Ran;
use crate::interpreter::Execution;
use crate::reply::{Failure, Replies, Shape, failure_of};
use crate::transaction::Runner;

/// A longer wait has no end.
const MAX_BLOCK_MS: u64 = 100 * 365 * 86_400_000;

/// The keys among the arguments. There are none if those are invalid.
pub(crate) fn keys(mut words: &[Bytes]) -> &[Bytes] {
    while let Some(name) = words.split_off_first() {
        if is(name, "streams") {
            return &words[..words.len() / 2];
        }
        words = words.get(if is(name, "group") { 2 } else { usize::from(!is(name, "noack")) }..).unwrap_or_default();
    }
    &[]
}

struct Source {
    /// With its database.
    key: Bytes,
    /// `None`: `$` or `>`.
    after: Option<StreamId>,
    /// Set once the reply has to list it.
    entries: Option<Vec<StreamEntry>>,
}

#[derive(Default)]
struct Read {
    sources: Vec<Source>,
    member: Option<StreamOptions>,
    limit: Option<u64>,
    block_ms: Option<u64>,
}

fn only_for_groups(option: &str) -> Failure {
    format!("The {option} option is only supported by XREADGROUP. You called XREAD instead.").into()
}

fn position(word: &[u8], has_group: bool) -> Result<Option<StreamId>, Failure> {
    match (word, has_group) {
        (b"$", false) | (b">", true) => Ok(None),
        (b"$", true) => {
            Err("The $ ID is meaningless in the context of XREADGROUP: use > for new entries, or an ID".into())
        }
        (b">", false) => {
            Err("The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
                .into())
        }
        _ => id(word).map(Some),
    }
}

impl Read {
    fn parse(mut words: &[Bytes], has_group: bool, database: u32) -> Result<Self, Failure> {
        let (mut read, mut no_ack) = (Self::default(), false);
        loop {
            match (&words.split_off_first().ok_or(SYNTAX_ERROR)?.to_ascii_lowercase()[..], words) {
                (b"streams", [_, ..]) => break,
                (b"count", [value, rest @ ..]) => {
                    (read.limit, words) = (Some(clamped(value)?).filter(|count| *count > 0), rest)
                }
                (b"block", [value, rest @ ..]) => {
                    let ms = integer(value).map_err(|_| "timeout is not an integer or out of range")?;
                    (read.block_ms, words) = (Some(ms.try_into().map_err(|_| "timeout is negative")?), rest);
                }
                (b"group", [_, _, ..]) if !has_group => return Err(only_for_groups("GROUP")),
                (b"group", [group, consumer, rest @ ..]) => {
                    (read.member, words) = (Some(member(group, Some(consumer))?), rest)
                }
                (b"noack", _) if !has_group => return Err(only_for_groups("NOACK")),
                (b"noack", _) => no_ack = true,
                _ => return Err(SYNTAX_ERROR.into()),
            }
        }
        let (keys, ids) = words.split_at(words.len() / 2);
        if keys.len() != ids.len() {
            let (name, symbol) = if has_group { ("xreadgroup", '>') } else { ("xread", '$') };
            let rule = format!("for each stream key an ID or '{symbol}' must be specified.");
            return Err(format!("Unbalanced '{name}' list of streams: {rule}").into());
        }
        if keys.len() > MAX_OPS {
            return Err(format!("{} streams exceed the limit of {MAX_OPS}; read fewer at a time", keys.len()).into());
        }
        if has_group {
            read.member.as_mut().ok_or("Missing GROUP option for XREADGROUP")?.no_ack = no_ack;
        }
        for (key, word) in keys.iter().zip(ids) {
            read.sources.push(Source {
                key: stored_key(database, key.clone()),
                after: position(word, has_group)?,
                entries: None,
            });
        }
        Ok(read)
    }

    /// Reads that find a missing group before any key has delivered its entries.
    fn checks(&self) -> Vec<CacheOp> {
        let Some(member) = self.member.as_ref().filter(|_| self.sources.len() > 1) else { return Vec::new() };
        let (check, arguments) = (ElementOp { limit: Some(0), ..op(ElementAction::GroupPending) }, member.pack());
        self.sources.iter().map(|source| check.on(source.key.clone(), arguments.clone())).collect()
    }

    fn ops(&self) -> Vec<CacheOp> {
        let one = |Source { key, after, .. }: &Source| {
            if let Some(member) = &self.member {
                let arguments = StreamOptions { id: *after, ..member.clone() }.pack();
                return existing(ElementOp { limit: self.limit, ..op(ElementAction::GroupRead) }, key, arguments);
            }
            let options =
                StreamOptions { id: after.and_then(StreamId::successor), may_truncate: true, ..Default::default() };
            let limit = if options.id.is_some() { self.limit } else { Some(0) };
            ElementOp { limit, ..op(ElementAction::StreamRange) }.on(key.clone(), options.pack())
        };
        self.sources.iter().map(one).collect()
    }

    fn decode(&self, op: &CacheOp, result: &CacheResult) -> Result<StreamResult, Failure> {
        let found = failure_of(Shape::Stream(Form::Entries), result).map_or_else(|| reply::decode(result), Err)?;
        if self.member.is_some() && (!result.existed || found.fault() == StreamFault::NoGroup) {
            return Err(reply::no_key_or_group(op, " in XREADGROUP with GROUP option"));
        }
        Ok(found)
    }

    fn take(&mut self, at: usize, found: StreamResult) {
        let source = &mut self.sources[at];
        let is_history = self.member.is_some() && source.after.is_some();
        source.entries = Some(found.entries).filter(|entries| is_history || !entries.is_empty());
        if self.member.is_none() {
            source.after.get_or_insert(found.id.unwrap_or_default());
        }
    }

    fn found(&self) -> impl Iterator<Item = (&Bytes, &Vec<StreamEntry>)> {
        self.sources.iter().filter_map(|source| Some((&source.key, source.entries.as_ref()?)))
    }

    fn write(&self, out: &mut Replies) {
        match self.found().count() {
            0 => out.null_array(),
            count if out.is_resp3 => out.map(count),
            count => out.array(count),
        }
        for (key, entries) in self.found() {
            if !out.is_resp3 {
                out.array(2);
            }
            out.bulk(split_database(key).1);
            reply::list(out, entries, reply::entry);
        }
    }

    /// Returns false if a shutdown kept it from running.
    async fn attempt(&mut self, runner: &mut Runner<'_>) -> Result<bool, Failure> {
        for (ops, is_check) in [(self.checks(), true), (self.ops(), false)] {
            let (mut results, mut failure) = (Vec::new(), None);
            let error = execute(runner, &ops, &mut results).await.err();
            for (at, result) in results.iter().enumerate() {
                match self.decode(&ops[at], result) {
                    Ok(_) if is_check => {}
                    Ok(found) => self.take(at, found),
                    Err(own) => failure = failure.or(Some(own)),
                }
            }
            // What one key has delivered must reach the client, even if another has failed. After an unknown outcome, the
            // client finds it among its pending entries instead, unless it has none.
            let is_unknown = error.as_ref().is_some_and(|error| error.kind == ErrorKind::OutcomeUnknown);
            if self.member.as_ref().is_some_and(|member| member.no_ack || !is_unknown) && self.found().next().is_some()
            {
                break;
            }
            if error.as_ref().is_some_and(|error| runner.is_abandoned(error)) {
                return Ok(false);
            }
            error.map(Failure::from).or(failure).map_or(Ok(()), Err)?;
        }
        Ok(true)
    }

    fn cursors(&self) -> impl Iterator<Item = (Bytes, Option<StreamCursor>)> {
        self.sources.iter().map(|source| {
            let (StreamId { ms, sequence }, group) =
                (source.after.unwrap_or_default(), self.member.as_ref().map(|one| one.group.clone()));
            (source.key.clone(), Some(StreamCursor { group, ms, sequence }))
        })
    }
}

/// Executes operations in order, until their results fill a reply.
async fn execute(runner: &mut Runner<'_>, ops: &[CacheOp], results: &mut Vec<CacheResult>) -> Result<(), Error> {
    let (topic, mut bytes) = (runner.target.topic, 0);
    if !topic.exists() {
        results.extend(ops.iter().map(missing_result));
    }
    while let rest @ [first, ..] = &ops[results.len()..]
        && bytes < MAX_RESULT_BYTES
    {
        let partition = topic.partition_of(&first.key);
        let ops = Vec::from_iter(rest.iter().take_while(|op| topic.partition_of(&op.key) == partition).cloned());
        let (count, request) =
            (ops.len(), Cache { topic_id: topic.id, partition, ops, accepts_faults: true, ..Cache::default() });
        let response: CacheOk = if first.is_write() {
            runner.writer.sequence += 1;
            let writer = |resent_after_ms| Some(CacheWriter { resent_after_ms, ..*runner.writer });
            runner.io.write(|after_ms| Cache { writer: writer(after_ms), ..request.clone() }).await?
        } else {
            runner.io.call(request).await?
        };
        if !(1..=count).contains(&response.results.len()) {
            return Err(Error::new(ErrorKind::Internal, "the response has the wrong number of results"));
        }
        bytes += response.results.iter().map(|result| result.value.len()).sum::<usize>();
        results.extend(response.results);
    }
    Ok(())
}

/// In a transaction or a script, a read does not block.
pub(super) fn in_block(run: &mut Execution<'_>, words: &[Bytes], has_group: bool, replies: &mut Replies) -> Ran {
    let (mut read, mut bytes) = (Read::parse(words, has_group, run.database)?, 0);
    for op in read.checks() {
        read.decode(&op, &run.execute(op.clone())?)?;
    }
    for (at, op) in read.ops().into_iter().enumerate() {
        let result = run.execute(op.clone())?;
        read.take(at, read.decode(&op, &result)?);
        bytes += result.value.len();
        if bytes >= MAX_RESULT_BYTES {
            break;
        }
    }
    read.write(replies);
    Ok(())
}

/// Whether a read has the option `BLOCK`.
pub(crate) fn blocks(words: &[Bytes]) -> bool {
    Read::parse(&words[1..], is(&words[0], "xreadgroup"), 0).is_ok_and(|read| read.block_ms.is_some())
}

/// Returns whether the command has its reply.
pub(crate) async fn run(runner: &mut Runner<'_>, words: &[Bytes]) -> Result<bool, Failure> {
    let (mut read, mut waiter) = (Read::parse(&words[1..], is(&words[0], "xreadgroup"), runner.target.database)?, None);
    loop {
        if !read.attempt(runner).await? {
            return Ok(false);
        }
        let Some(block_ms) = read.block_ms.filter(|_| read.found().next().is_none()) else { break };
        let timeout_ms = Some(block_ms).filter(|ms| (1..MAX_BLOCK_MS).contains(ms));
        let waiter = waiter.get_or_insert_with(|| Waiter::new(runner, ValueType::Stream, read.cursors(), timeout_ms));
        match waiter.round(runner, true).await? {
            Woken::Ready(_) => {}
            Woken::Empty => break,
            Woken::Gone => return Ok(false),
        }
    }
    runner.io.reply(|replies| read.write(replies));
    Ok(true)
}
