//! Encodes blocks, and sends them to their leader. A script travels as its digest, unless the leader lacks its source.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_wire::proto::{BlockResult, CacheTransaction, CacheTransactionOk, CacheWriter, WatchedKey};
use lockgate_wire::transaction::MAX_BLOCKS;
use lockgate_wire::{Error, ErrorKind, Reason};

use super::plan::{MAX_BLOCK_BYTES, Needs, Statement};
use super::{Runner, digest_in, malformed};
use crate::commands::is;
use crate::parser::commands_of;
use crate::pubsub::broadcast;
use crate::reply::Replies;

/// The commands in a request with several blocks.
pub(super) const SHARED_REQUEST_BYTES: usize = 256 << 10;
/// How long a connection assumes that the cluster still lacks the feature "script digests".
const WITHOUT_DIGESTS_MS: u64 = 10_000;

/// Commands that run atomically.
#[derive(Default)]
pub(super) struct Block {
    pub(super) commands: Bytes,
    pub(super) needs: Needs,
    /// Sources by their digests.
    scripts: BTreeMap<Bytes, Bytes>,
}

#[derive(Default)]
pub(super) struct BlockBuilder {
    commands: Replies,
    block: Block,
}

impl BlockBuilder {
    /// Returns the command's size.
    pub(super) fn push(&mut self, Statement { words, needs, script, .. }: &Statement) -> usize {
        /// Above the encoding around a word.
        const HEADER_BYTES: usize = 16;
        let before = self.commands.bytes.len();
        self.commands.bytes.reserve(HEADER_BYTES + words.iter().map(|word| word.len() + HEADER_BYTES).sum::<usize>());
        self.commands.strings(words);
        self.block.needs = self.block.needs.union(*needs);
        self.block.scripts.extend(script.clone().map(|source| (words[1].clone(), source)));
        self.commands.bytes.len() - before
    }

    pub(super) fn finish(self) -> Block {
        Block { commands: self.commands.bytes.freeze(), ..self.block }
    }
}

impl Block {
    pub(super) fn of(statements: &[Statement]) -> Self {
        let mut builder = BlockBuilder::default();
        statements.iter().for_each(|statement| _ = builder.push(statement));
        builder.finish()
    }

    /// The commands as a leader up to 0.5.0 needs them, with a source for each digest. `None`: they are too large.
    fn with_sources(&self) -> Option<Bytes> {
        if self.scripts.is_empty() {
            return Some(self.commands.clone());
        }
        let mut commands = Replies::default();
        for words in commands_of(self.commands.clone()) {
            let mut words = words.expect("a builder has encoded them");
            if let Some(source) = digest_in(&words).and_then(|digest| self.scripts.get(digest)) {
                words[1] = source.clone();
                words[0] = if is(&words[0], "evalsha") { "eval" } else { "eval_ro" }.into();
            }
            commands.strings(&words);
            if commands.bytes.len() > MAX_BLOCK_BYTES {
                return None;
            }
        }
        Some(commands.bytes.freeze())
    }
}

/// Returns the results of the first blocks, at least one. The others have not run.
pub(super) async fn send(
    runner: &mut Runner<'_>,
    partition: u32,
    blocks: &[&Block],
    watches: Vec<WatchedKey>,
) -> Result<Vec<BlockResult>, Error> {
    let needs = blocks.iter().map(|block| block.needs).fold(Needs::default(), Needs::union);
    let mut request = CacheTransaction {
        topic_id: runner.target.topic.id,
        partition,
        blocks: blocks.iter().map(|block| block.commands.clone()).collect(),
        watches,
        database: runner.target.database,
        resp3: runner.io.with(|io| io.replies.is_resp3),
        write_only: needs.writes && !needs.reads,
        stores_nothing: !needs.stores,
        accepts_large_reply: true,
        by_digest: blocks.len() > MAX_BLOCKS || blocks.iter().any(|block| !block.scripts.is_empty()),
        ..Default::default()
    };
    loop {
        if request.by_digest && runner.io.with(|io| io.now.mono < io.without_digests_until) {
            request = CacheTransaction { blocks: for_older_leader(blocks), by_digest: false, ..request };
        }
        if request.blocks.is_empty() {
            let message = format!(
                "the transaction exceeds the limit of {MAX_BLOCK_BYTES} bytes with its scripts; split it, or finalize \
                 the upgrade"
            );
            let error = Some(Error::new(ErrorKind::RequestTooLarge, message).to_proto());
            return Ok(vec![BlockResult { error, ..Default::default() }]);
        }
        match call(runner, &request, needs).await {
            Err(error) if error.kind == ErrorKind::NotSupported && request.by_digest => {
                runner.io.with(|io| io.without_digests_until = io.now.mono.plus_ms(WITHOUT_DIGESTS_MS));
            }
            Ok(mut results) => {
                if request.by_digest && (results.len() > 1 || request.scripts.is_empty()) {
                    results.pop_if(|last| lacks_script(last));
                }
                if !results.is_empty() {
                    return Ok(results);
                }
                request.scripts = blocks[0].scripts.values().cloned().collect();
                request.scripts.first().ok_or_else(malformed)?;
            }
            failed => return failed,
        }
    }
}

fn lacks_script(result: &BlockResult) -> bool {
    result.error.clone().is_some_and(|error| Error::from_proto(error).reason() == Some(Reason::UnknownScript))
}

fn for_older_leader(blocks: &[&Block]) -> Vec<Bytes> {
    let mut bytes = 0;
    let expanded = blocks.iter().take(MAX_BLOCKS).map_while(|block| block.with_sources());
    let fits = |block: &Bytes| {
        bytes += block.len();
        bytes <= SHARED_REQUEST_BYTES.max(block.len())
    };
    expanded.take_while(fits).collect()
}

async fn call(runner: &mut Runner<'_>, request: &CacheTransaction, needs: Needs) -> Result<Vec<BlockResult>, Error> {
    let CacheTransactionOk { mut results, .. } = if needs.writes {
        runner.writer.sequence += 1;
        let writer = |resent_after_ms| Some(CacheWriter { resent_after_ms, ..*runner.writer });
        runner.io.write(|after_ms| CacheTransaction { writer: writer(after_ms), ..request.clone() }).await?
    } else {
        runner.io.call(request.clone()).await?
    };
    if !(1..=request.blocks.len()).contains(&results.len()) {
        return Err(malformed());
    }
    for result in results.iter_mut().filter(|result| !result.messages.is_empty()) {
        if let Err(error) = broadcast(runner, &result.messages, drop).await {
            let message = format!("the transaction was applied, but its messages may be lost: {}", error.message);
            // Messages are delivered at most once anyway, but a reply can be the only copy of what the block has removed.
            if needs.reads {
                runner.io.with(|io| io.count_error(b"publish", format!("-ERR {message}").as_bytes()));
            } else {
                result.error = Some(Error::new(ErrorKind::OutcomeUnknown, message).to_proto());
            }
        }
    }
    Ok(results)
}
