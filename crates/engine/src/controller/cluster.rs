//! Proposing the changes of membership and placement, which are planned in [`crate::metadata`].

use lockgate_catalog::change::ClusterChange;
use lockgate_catalog::{Catalog, Command};
use lockgate_wire::{Error, ErrorKind, LogIndex, NodeId};

use super::{Controller, Wanted, remote, stale_access};
use crate::api::{Origin, Response};
use crate::core::Core;
use crate::metadata::History;

impl Controller {
    pub(crate) fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// Whether one of the planner's changes is not applied yet.
    pub(crate) fn is_reconciling(&self) -> bool {
        self.proposed.iter().any(|(_, wanted)| matches!(wanted, Wanted::Reconciliation))
    }

    /// Proposes a change of the planner.
    pub(crate) fn reconcile(&mut self, core: &mut Core, change: ClusterChange) -> Result<(), Error> {
        self.propose(core, &Command::ChangeCluster { change, time: core.now.wall }, Wanted::Reconciliation)
    }

    /// Proposes the registration in a node's heartbeat, if there is one. It is tried on a copy of the catalog first, so
    /// that the node gets the reason for a rejection. The node repeats it until its view has it.
    pub(crate) fn register(&mut self, core: &mut Core, from: NodeId, command: &[u8]) -> Result<(), Error> {
        if command.is_empty() {
            return Ok(());
        }
        let registration = match Command::decode(command) {
            Ok(Command::ChangeCluster { change: ClusterChange::Register(own), .. }) if own.node == from.0 => own,
            _ => return Err(Error::new(ErrorKind::InvalidRequest, format!("node {from} may register only itself"))),
        };
        let is_pending =
            self.proposed.iter().any(|(_, wanted)| matches!(wanted, Wanted::Registration(node) if *node == from));
        if is_pending || registration.is_in(&self.catalog.view()) || self.may_be_behind(core) {
            return Ok(());
        }
        let command = Command::ChangeCluster { change: ClusterChange::Register(registration), time: core.now.wall };
        self.catalog.clone().apply(LogIndex(self.catalog.applied().0 + 1), &command)?;
        let is_proposed = self.propose(core, &command, Wanted::Registration(from)).is_ok();
        core.metrics.cluster.registrations_accepted += u64::from(is_proposed);
        Ok(())
    }

    /// Like [`Self::execute`], for several commands. The response waits for the last one.
    pub(crate) fn execute_all(
        &mut self,
        core: &mut Core,
        origin: Origin,
        mut commands: Vec<Command>,
        response: Response,
    ) {
        let last = commands.pop();
        let is_stale = (1..self.catalog.access().version).contains(&origin.access_version);
        if is_stale || self.serving.is_none() {
            commands.clear();
        }
        let proposed = commands.iter().try_for_each(|command| self.propose(core, command, Wanted::Reconciliation));
        self.execute(core, origin, proposed.map(|()| (last, response)));
    }

    /// Carries out an operator's request: the command, if one is needed, and then the response.
    pub(crate) fn execute(
        &mut self,
        core: &mut Core,
        origin: Origin,
        planned: Result<(Option<Command>, Response), Error>,
    ) {
        if self.serving.is_none() {
            return core.refuse(origin, &self.refusal());
        }
        if (1..self.catalog.access().version).contains(&origin.access_version) {
            return core.refuse(origin, &stale_access());
        }
        match planned {
            Ok((Some(command), response)) => {
                if let Err(error) = self.propose(core, &command, Wanted::Response(origin, Box::new(response))) {
                    core.refuse(origin, &error);
                }
            }
            _ if self.may_be_behind(core) => core.refuse(origin, &remote::no_controller()),
            Ok((None, response)) => self.wait(core, origin, Ok(response), false),
            Err(error) => self.refuse_when_taken(core, origin, &error),
        }
    }
}
