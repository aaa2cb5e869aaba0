//! Plans requests against the newest view, and proposes their commands.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_catalog::Command;
use lockgate_catalog::amqp::AmqpChange;
use lockgate_catalog::capacity::{ReplicaCapacity, added_replicas};
use lockgate_catalog::change::ClusterChange;
use lockgate_catalog::features::{BACKUPS, CACHE_TRANSACTIONS, MEMBERSHIP};
use lockgate_catalog::manual::with_assignment;
use lockgate_catalog::plan::{self, NewTopic};
use lockgate_catalog::settings::needed_features;
use lockgate_catalog::view::ClusterView;
use lockgate_engine_base::admission::find_topic;
use lockgate_engine_base::api::{ControllerRequest, Origin, Outcome, Response};
use lockgate_engine_base::config::limits::PRODUCER_ID_BLOCK;
use lockgate_engine_base::config::settings;
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_storage::journal::Purpose;
use lockgate_wire::group::GROUPS_TOPIC;
use lockgate_wire::{Error, ErrorKind, LogIndex, NodeId, proto};

use super::access::{gives, lets_in, may_create_principal, shuts_out};
use super::amqp::{Planned, plan_change};
use super::relay::{self, OF_NODE};
use super::{Controller, Wanted};

const MAX_BATCH_BYTES: &str = "max_batch_bytes";

/// Gives a queue or cache its default size limit. The table's default stays low for the topics that predate this one.
pub(super) fn default_batch_limit(env: &Env, kind: proto::TopicKind, settings: &mut BTreeMap<String, String>) {
    if kind != proto::TopicKind::Stream
        && env.has_large_values()
        && settings.get(MAX_BATCH_BYTES).is_none_or(String::is_empty)
        && let Some(value) = env.node.topic_limits(true).large_batch_setting()
    {
        settings.insert(MAX_BATCH_BYTES.into(), value);
    }
}

impl Controller {
    /// Handles a request. New replicas avoid the unreachable nodes in `away`, if enough others remain.
    pub(crate) fn handle(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        origin: Origin,
        request: ControllerRequest,
        away: BTreeSet<NodeId>,
    ) {
        // Until the bootstrap command is applied there is no broker for placement. The error is transient.
        if self.serving.is_none() || !self.catalog.view().is_initialised() {
            return outbox.reject(origin, &self.refusal());
        }
        let time = env.now.wall;
        let limits = env.node.topic_limits(env.has_large_values());
        let mut view = self.catalog.view();
        (view.away, view.filling) = (away, self.filling.clone());
        if request.places_replicas() {
            let capacity = self.replica_capacity(env, &view);
            view.away.extend(capacity.full_nodes());
        }
        let mut wanted = Wanted::Request(origin);
        // A node's own requests have version 0. So has a client's that was admitted before there was any key.
        let first_access_version = u64::from(!matches!(request, ControllerRequest::ChangeAccess { .. }));
        let command = match request {
            ControllerRequest::InitProducer => {
                self.producers.push_back(origin);
                return self.give_producer_ids(env, outbox, raft);
            }
            ControllerRequest::Newest => {
                if self.may_be_behind(env, raft) {
                    return outbox.reject(origin, &relay::no_controller());
                }
                let response = Ok(proto::AskControllerOk::default().into());
                return self.wait(env, origin, response, true);
            }
            // The admitting node has stale access rules. A revocation may have been acknowledged since.
            _ if (first_access_version..self.catalog.access().version).contains(&origin.access_version) => {
                Err(stale_access())
            }
            ControllerRequest::CreateTopic(proto::CreateTopic { settings: set, .. })
            | ControllerRequest::AlterTopic { set, .. }
                if needed_features(&set) & BACKUPS != 0 && !env.node.limits.backup.has_store =>
            {
                let message = "local retention needs an object store; set object_store.url on every node first";
                Err(Error::new(ErrorKind::InvalidRequest, message))
            }
            ControllerRequest::CreateTopic(topic) => {
                let kind = topic.kind();
                let proto::CreateTopic { name, partitions, replication_factor, mut settings, assignment, .. } = topic;
                // The setting's default stays off for the caches that predate it.
                let is_unset = settings.get("hash_tags").is_none_or(String::is_empty);
                if kind == proto::TopicKind::Cache && is_unset && env.has_features(CACHE_TRANSACTIONS) {
                    settings.insert("hash_tags".into(), "true".into());
                }
                default_batch_limit(env, kind, &mut settings);
                let topic = NewTopic { name, kind, partitions, replication_factor, settings };
                plan::create_topic(&view, &limits, topic, time).and_then(|new| with_assignment(&view, new, &assignment))
            }
            ControllerRequest::AlterTopic { name, mut set, if_version } => {
                if set.contains_key(MAX_BATCH_BYTES)
                    && let Ok(topic) = find_topic(&view, &name)
                {
                    default_batch_limit(env, topic.kind, &mut set);
                }
                plan::alter_topic(&view, &limits, &name, set, if_version, time)
            }
            ControllerRequest::AddPartitions(proto::AddPartitions { name, partitions, assignment }) => {
                plan::add_partitions(&view, &name, partitions, time)
                    .and_then(|new| with_assignment(&view, new, &assignment))
            }
            ControllerRequest::ChangeWorkGroup(change) => plan::change_work_group(&view, change, time),
            ControllerRequest::Amqp(change) => match plan_change(env, &view, change) {
                Ok(Planned::Command(command)) => Ok(command),
                Ok(Planned::Unchanged { .. }) if self.may_be_behind(env, raft) => Err(relay::no_controller()),
                Ok(Planned::Unchanged { since, change }) => return self.confirm_amqp(env, origin, &change, since),
                Err(error) => Err(error),
            },
            ControllerRequest::OpenGroups if view.topic_by_name(GROUPS_TOPIC).is_some() => {
                return self.wait(env, origin, Ok(proto::OpenGroupsOk {}.into()), false);
            }
            ControllerRequest::OpenGroups => {
                let brokers = view.lasting_brokers().count().max(1) as u32;
                plan::create_groups_topic(&view, brokers * u32::from(env.node.shards), time)
            }
            ControllerRequest::DeleteTopic { name } => plan::delete_topic(&name, time),
            ControllerRequest::ChangeSettings { set, if_version } => {
                settings::check(set).map(|set| Command::ChangeSettings { set, if_version, time })
            }
            ControllerRequest::Cluster(_) | ControllerRequest::Backup(_) => {
                return outbox.bug("a request bypassed the planner or the backup coordinator");
            }
            ControllerRequest::ReplaceNode(node) => Ok(Command::ReplaceNode { node, time }),
            // The reporting node's catalog may be unable to represent everything in this one.
            ControllerRequest::OfNode(command) if plan::changes_nothing(&view, &command) => {
                return outbox.respond(origin, proto::AskControllerOk::default());
            }
            ControllerRequest::OfNode(command) => Ok(command),
            ControllerRequest::ChangeAccess { command: Command::ChangeGrants { revoke, .. }, .. }
                if !revoke.is_empty() && self.applied.0 < self.gives_at =>
            {
                Err(Error::new(ErrorKind::Overloaded, "a permission grant is in progress; retry shortly"))
            }
            // The request may come from the principal being revoked, and would be applied after the revocation.
            ControllerRequest::ChangeAccess { command, .. }
                if lets_in(&command) && self.applied.0 < self.shuts_out_at =>
            {
                Err(Error::new(ErrorKind::Overloaded, "an access revocation is in progress; retry shortly"))
            }
            ControllerRequest::ChangeAccess { command, made } => {
                wanted = made.map_or(wanted, |key| Wanted::ApiKey(origin, key));
                plan::change_access(&view, command)
            }
        };
        match command {
            Ok(command) => {
                if let Err(error) = self.propose(env, raft, &command, wanted) {
                    outbox.reject(origin, &error);
                }
            }
            // The error is based on the local catalog, which may be stale.
            Err(_) if self.may_be_behind(env, raft) => outbox.reject(origin, &relay::no_controller()),
            Err(error) => self.reject_when_applied(env, outbox, origin, &error),
        }
    }

    pub(super) fn propose(
        &mut self,
        env: &Env,
        raft: &mut Raft,
        command: &Command,
        purpose: Wanted,
    ) -> Result<(), Error> {
        let capacity = match command {
            // These consume disk space, as publishes do.
            Command::CreateTopic { .. } | Command::AddPartitions { .. } => Purpose::Publish,
            Command::DeleteTopic { .. } | Command::DeletePrincipal { .. } => Purpose::Deletion,
            Command::ChangeAmqp { change, .. } if change.declares_queue() => Purpose::Publish,
            Command::ChangeAmqp { change, .. } if change.is_deletion() => Purpose::Deletion,
            _ => Purpose::Change,
        };
        let added = added_replicas(command);
        // A topic that exists gets that error from the catalog instead.
        let exists = |view: &ClusterView| matches!(command, Command::CreateTopic { name, .. } if view.topic_by_name(name).is_some());
        if let Some(view) = (!added.is_empty()).then(|| self.catalog.view()).filter(|view| !exists(view)) {
            self.replica_capacity(env, &view).check(&added)?;
        }
        let index = self.log.append(env, raft, command.encode(), capacity)?;
        self.capacity.proposed(index, added);
        self.proposed.push_back((index, purpose));
        if gives(command) {
            self.gives_at = index;
        }
        // The first user or key shuts out anonymous clients.
        let is_first = may_create_principal(command) && !self.catalog.access().is_required;
        if shuts_out(command) || is_first {
            self.shuts_out_at = index;
        }
        Ok(())
    }

    /// The capacity that is left after the proposed commands.
    pub(crate) fn replica_capacity(&mut self, env: &Env, view: &ClusterView) -> ReplicaCapacity {
        self.capacity.keep_pending(|index| self.proposed.binary_search_by_key(&index, |(at, _)| *at).is_ok());
        self.capacity.current(env, view)
    }

    pub(super) fn give_producer_ids(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        if self.producer_ids_expire <= env.now.mono && env.view.has_features(MEMBERSHIP) {
            self.producer_ids = 0..0;
        }
        while let Some(origin) = self.producers.front().copied() {
            let Some(id) = self.producer_ids.next() else { break };
            self.producers.pop_front();
            outbox.respond(origin, proto::InitProducerOk { producer_id: id, producer_epoch: 0 });
        }
        let allocating = self.proposed.iter().any(|(_, purpose)| matches!(purpose, Wanted::ProducerIds));
        if self.producers.is_empty() || allocating {
            return;
        }
        let command = Command::AllocateProducerIds { count: PRODUCER_ID_BLOCK, time: env.now.wall };
        if let Err(error) = self.propose(env, raft, &command, Wanted::ProducerIds) {
            self.producers.drain(..).for_each(|origin| outbox.reject(origin, &error));
        }
    }

    /// Whether one of the planner's changes is not applied yet.
    pub(crate) fn is_reconciling(&self) -> bool {
        self.proposed.iter().any(|(_, wanted)| matches!(wanted, Wanted::Reconciliation))
    }

    /// Proposes a change of the planner.
    pub(crate) fn reconcile(&mut self, env: &Env, raft: &mut Raft, change: ClusterChange) -> Result<(), Error> {
        self.propose(env, raft, &Command::ChangeCluster { change, time: env.now.wall }, Wanted::Reconciliation)
    }

    /// Proposes the registration in a node's heartbeat, if there is one. It is tried on a copy of the catalog first, so
    /// that the node gets the reason for a rejection. The node repeats it until its view has it.
    pub(crate) fn register(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        from: NodeId,
        command: &[u8],
    ) -> Result<(), Error> {
        if command.is_empty() {
            return Ok(());
        }
        let registration = match Command::decode(command) {
            Ok(Command::ChangeCluster { change: ClusterChange::Register(own), .. }) if own.node == from.0 => own,
            _ => return Err(Error::new(ErrorKind::InvalidRequest, format!("node {from} may register only itself"))),
        };
        let is_pending =
            self.proposed.iter().any(|(_, wanted)| matches!(wanted, Wanted::Registration(node) if *node == from));
        if is_pending || registration.is_in(&self.catalog.view()) || self.may_be_behind(env, raft) {
            return Ok(());
        }
        let command = Command::ChangeCluster { change: ClusterChange::Register(registration), time: env.now.wall };
        self.catalog.clone().apply(LogIndex(self.catalog.applied().0 + 1), &command)?;
        let is_proposed = self.propose(env, raft, &command, Wanted::Registration(from)).is_ok();
        outbox.metrics.cluster.registrations_accepted += u64::from(is_proposed);
        Ok(())
    }

    /// Like [`Self::execute`], for several commands. The response waits for the last one.
    pub(crate) fn execute_all(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        origin: Origin,
        mut commands: Vec<Command>,
        response: Response,
    ) {
        let last = commands.pop();
        let is_stale = (1..self.catalog.access().version).contains(&origin.access_version);
        if is_stale || self.serving.is_none() {
            commands.clear();
        }
        let proposed = commands.iter().try_for_each(|command| self.propose(env, raft, command, Wanted::Reconciliation));
        self.execute(env, outbox, raft, origin, proposed.map(|()| (last, response)));
    }

    /// Checks that this node leads, and that the request was authorized by the current rules.
    pub(crate) fn check_requester(&self, origin: Origin) -> Result<(), Error> {
        self.serving.ok_or_else(|| self.refusal())?;
        if (1..self.catalog.access().version).contains(&origin.access_version) { Err(stale_access()) } else { Ok(()) }
    }

    /// Carries out an operator's request: the command, if one is needed, and then the response.
    pub(crate) fn execute(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        origin: Origin,
        planned: Result<(Option<Command>, Response), Error>,
    ) {
        if let Err(error) = self.check_requester(origin) {
            return outbox.reject(origin, &error);
        }
        match planned {
            Ok((Some(command), response)) => {
                if let Err(error) = self.propose(env, raft, &command, Wanted::Response(origin, Box::new(response))) {
                    outbox.reject(origin, &error);
                }
            }
            _ if self.may_be_behind(env, raft) => outbox.reject(origin, &relay::no_controller()),
            Ok((None, response)) => self.wait(env, origin, Ok(response), false),
            Err(error) => self.reject_when_applied(env, outbox, origin, &error),
        }
    }

    /// Whether a node report is proposed but not applied here. Nodes with faster disks may have applied it already.
    pub(crate) fn has_pending_registration(&self) -> bool {
        self.proposed.iter().any(|(_, wanted)| match wanted {
            Wanted::OfNode | Wanted::Registration(_) => true,
            Wanted::Request(origin) => origin.is_peer() && origin.request_id == OF_NODE,
            _ => false,
        })
    }

    /// Proposes this node's own report, if it is the catalog leader. `away` lists the unreachable nodes.
    pub(crate) fn take_node_report(&mut self, env: &Env, raft: &mut Raft, command: &Command, away: BTreeSet<NodeId>) {
        if self.serving.is_none() {
            return;
        }
        let mut view = self.catalog.view();
        view.away = away;
        if view.is_initialised() && !plan::changes_nothing(&view, command) {
            // A rejected proposal is retried later.
            drop(self.propose(env, raft, command, Wanted::OfNode));
        }
    }

    /// Opens the new partitions of the topics that have all their fences. Returns whether anything was proposed.
    #[inline]
    pub fn open_partitions(&mut self, env: &Env, raft: &mut Raft) -> bool {
        self.expansions.has_any() && self.propose_openings(env, raft)
    }

    fn propose_openings(&mut self, env: &Env, raft: &mut Raft) -> bool {
        let mut has_proposed = false;
        for (topic, command) in self.expansions.openings(&self.catalog, env.now) {
            let is_proposed = self.propose(env, raft, &command, Wanted::Opening).is_ok();
            self.expansions.opening_done(topic, is_proposed, env.now.mono);
            has_proposed |= is_proposed;
        }
        has_proposed
    }

    /// Responds once every broker has the catalog version `since`, or can no longer route without it.
    pub(super) fn confirm_amqp(&mut self, env: &Env, origin: Origin, change: &AmqpChange, since: u64) {
        let view = self.catalog.view();
        let response = Ok(change.response(&view).into());
        if change.needs_propagation() && since > self.propagation.routed_version {
            let mut audience = self.propagation.routing_audience(&view);
            audience.policy = change.policy().cloned().map(Box::new);
            self.propagation.hold(env.now.mono, audience, origin, response);
        } else {
            self.wait(env, origin, response, true);
        }
    }

    /// Responds once every shard has applied the current catalog.
    pub(super) fn wait(&mut self, env: &Env, origin: Origin, outcome: Outcome, withdraws: bool) {
        self.barrier.wait(env, self.catalog.version(), origin, outcome, withdraws);
    }

    pub(super) fn reject_when_applied(&mut self, env: &Env, outbox: &mut Outbox, origin: Origin, error: &Error) {
        self.barrier.reject_when_applied(env, outbox, self.catalog.version(), origin, error);
    }
}

fn stale_access() -> Error {
    let message = "users, API keys or permissions changed, and this broker has not applied the change yet; retry";
    Error::new(ErrorKind::Recovering, message)
}
