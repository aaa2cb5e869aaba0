//! Sends writes to Redis in pipelines of a bounded size.

use bytes::Bytes;

use crate::fault::Fault;
use crate::redis::client::{Command, Redis, command, word};

const PIPELINE_BYTES: usize = 1 << 20;
/// The temporary key of an interrupted export expires after this time.
const STAGING_TTL_MS: u64 = 10 * 60_000;

/// Commands that are not flushed are lost.
pub(super) struct Outbox<'a> {
    pub(super) redis: &'a mut Redis,
    commands: Vec<Command>,
    bytes: usize,
}

impl<'a> Outbox<'a> {
    pub(super) fn new(redis: &'a mut Redis) -> Self {
        Self { redis, commands: Vec::new(), bytes: 0 }
    }

    /// Adds a command, after it has sent the earlier ones if they fill a pipeline.
    pub(super) async fn push(
        &mut self,
        verb: &'static str,
        key: &Bytes,
        arguments: impl IntoIterator<Item = Bytes>,
    ) -> Result<(), Fault> {
        if self.bytes >= PIPELINE_BYTES {
            self.flush().await?;
        }
        self.append(command(verb).into_iter().chain([key.clone()]).chain(arguments).collect());
        Ok(())
    }

    /// Renews a temporary key, in the pipeline of the last command, which may have created it.
    pub(super) fn renew(&mut self, staging: &Bytes) {
        self.append(vec!["PEXPIRE".into(), staging.clone(), word(STAGING_TTL_MS)]);
    }

    fn append(&mut self, command: Command) {
        self.bytes += command.iter().map(|word| word.len() + size_of::<Bytes>()).sum::<usize>();
        self.commands.push(command);
    }

    /// A key that has expired meanwhile is no failure. The final comparison decides whether it is missing.
    pub(super) async fn flush(&mut self) -> Result<(), Fault> {
        self.bytes = 0;
        let replies = self.redis.pipeline(&std::mem::take(&mut self.commands)).await?;
        replies.into_iter().try_for_each(|reply| self.redis.unless_gone(reply).map(drop))
    }
}
