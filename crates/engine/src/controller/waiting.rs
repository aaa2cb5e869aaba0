//! Answers that wait until every shard of this node goes by the catalog that they tell of.

use lockgate_catalog::Command;
use lockgate_wire::{Error, ErrorKind, MonoTime};

use super::Controller;
use crate::api::{Origin, Outcome};
use crate::core::Core;
use crate::limits::{LOOK_MS, VIEW_WAIT_MS, VIEW_WAITERS};

/// An answer or a refusal that waits for all shards to take a view.
pub(super) struct Waiting {
    pub(super) version: u64,
    pub(super) origin: Origin,
    pub(super) outcome: Outcome,
    pub(super) deadline: MonoTime,
    /// It took something from somebody, or somebody asked for the newest: that is not said before it is so everywhere.
    pub(super) withdraws: bool,
}

impl Waiting {
    pub(super) fn answer(self, core: &mut Core, everywhere: u64) {
        let Self { version, origin, outcome, withdraws, .. } = self;
        if withdraws && version > everywhere {
            let message = "the change is committed, but not all shards of this broker have applied it yet; retry until the \
                 request succeeds";
            return core.refuse(origin, &Error::new(ErrorKind::OutcomeUnknown, message));
        }
        core.reply(origin, outcome);
    }
}

/// Whether a change may take something from somebody.
pub(super) fn withdraws(command: &Command) -> bool {
    match command {
        Command::SetPassword { .. } | Command::DeletePrincipal { .. } | Command::ChangeGrants { .. } => true,
        Command::ChangeTenancy { change, .. } => change.withdraws(),
        _ => false,
    }
}

/// Whether a change gives somebody permissions.
pub(super) fn gives(command: &Command) -> bool {
    match command {
        Command::CreatePrincipal { .. } => true,
        Command::ChangeTenancy { change, .. } => change.gives(),
        Command::ChangeGrants { grant, .. } => !grant.is_empty(),
        _ => false,
    }
}

/// Whether a planned change takes a credential or a permission from somebody.
pub(super) fn shuts_out(command: &Command) -> bool {
    match command {
        Command::ChangeGrants { revoke, .. } => !revoke.is_empty(),
        _ => withdraws(command),
    }
}

/// Whether a change gives somebody a credential or a permission.
pub(super) fn lets_in(command: &Command) -> bool {
    gives(command) || matches!(command, Command::SetPassword { .. })
}

/// Who only asks for the newest gives up earlier.
pub(super) fn patience_ms(origin: Origin, of_others: u64) -> u64 {
    if origin.is_refresh { LOOK_MS } else { of_others }
}

impl Controller {
    /// A refusal may tell of the catalog too: whoever is refused because a topic exists finds it on every shard, or has waited
    /// for [`VIEW_WAIT_MS`].
    pub(super) fn refuse_when_taken(&mut self, core: &mut Core, origin: Origin, error: &Error) {
        let tells = matches!(
            error.kind,
            ErrorKind::TopicExists
                | ErrorKind::TopicNotFound
                | ErrorKind::VersionMismatch
                | ErrorKind::PrincipalExists
                | ErrorKind::PrincipalNotFound
        );
        if !tells || self.catalog.version() <= self.taken_everywhere() {
            return core.refuse(origin, error);
        }
        if self.waiting.len() >= VIEW_WAITERS {
            let message = format!(
                "{VIEW_WAITERS} requests are waiting for all shards to apply the latest catalog state; retry shortly"
            );
            return core.refuse(origin, &Error::new(ErrorKind::Overloaded, message).with_limit(VIEW_WAITERS as u64));
        }
        core.count_refusal(origin, error);
        self.wait(core, origin, Err(error.clone()), false);
    }

    pub(super) fn wait(&mut self, core: &Core, origin: Origin, outcome: Outcome, withdraws: bool) {
        let deadline = core.now.mono.plus_ms(patience_ms(origin, VIEW_WAIT_MS));
        let version = self.catalog.version();
        self.waiting.push(Waiting { version, origin, outcome, deadline, withdraws });
    }
}
