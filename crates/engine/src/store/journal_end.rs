//! Keeps the [record of the synced journal's newest file](crate::recovery::journal_end) up to date.

use crate::api::output::Lane;
use crate::recovery::journal_end::record;
use crate::runtime::{Env, FileOwner, Outbox};

/// See the module.
#[derive(Default)]
pub(super) struct JournalEnd {
    /// The file of the writes in flight.
    writing: u64,
    recorded: u64,
}

impl JournalEnd {
    pub(super) fn write_started(&mut self, file: u64) {
        self.writing = file;
    }

    pub(super) fn write_is_durable(&mut self, env: &Env, outbox: &mut Outbox) {
        if std::mem::replace(&mut self.recorded, self.writing) != self.writing {
            outbox.file(Lane::Background, FileOwner::JournalEnd, record(&env.node, env.shard, self.writing));
        }
    }
}
