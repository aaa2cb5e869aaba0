//! A shard's own use of the object store: the check that it is the right one, and the reads of tiered streams.

mod cache;
mod marker;
mod reads;

use lockgate_backup::store::Outcome;
use lockgate_wire::MonoTime;

use self::marker::MarkerCheck;
use self::reads::RemoteReads;
use crate::api::output::Level;
use crate::config::limits::REPEAT_WARNING_MS;
use crate::runtime::{Env, Outbox};

/// See the module.
#[derive(Default)]
pub(crate) struct Objects {
    pub(crate) marker: MarkerCheck,
    pub(crate) reads: RemoteReads,
    /// When a failure may be logged again.
    next_warning: MonoTime,
}

impl Objects {
    pub(crate) fn log_failure(&mut self, env: &Env, outbox: &mut Outbox, outcome: &Outcome) {
        if let Some(failure) = outcome.as_ref().err().filter(|_| self.next_warning <= env.now.mono) {
            self.next_warning = env.now.mono.plus_ms(REPEAT_WARNING_MS);
            outbox.log(Level::Warn, format!("object store: {}", failure.message));
        }
    }

    pub(crate) fn deadline(&self, env: &Env, outbox: &Outbox) -> Option<MonoTime> {
        self.marker.deadline(env).into_iter().chain(self.reads.deadline(env, outbox)).min()
    }

    pub(crate) fn error(&self, env: &Env) -> Option<String> {
        self.marker.error(env).or_else(|| self.reads.error(env.now.mono))
    }
}
