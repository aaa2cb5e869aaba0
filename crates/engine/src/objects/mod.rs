//! A shard's own use of the object store: the check that it is the right one, and the reads of tiered streams.

mod cache;
mod marker;
mod reads;

use lockgate_wire::MonoTime;

use self::marker::MarkerCheck;
use self::reads::RemoteReads;
use crate::runtime::{Env, Outbox};

/// See the module.
#[derive(Default)]
pub(crate) struct Objects {
    pub(crate) marker: MarkerCheck,
    pub(crate) reads: RemoteReads,
}

impl Objects {
    pub(crate) fn deadline(&self, env: &Env, outbox: &Outbox) -> Option<MonoTime> {
        self.marker.deadline(env).into_iter().chain(self.reads.deadline(env, outbox)).min()
    }

    pub(crate) fn error(&self, env: &Env) -> Option<String> {
        self.marker.error(env).or_else(|| self.reads.error(env.now.mono))
    }
}
