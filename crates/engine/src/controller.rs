//! The catalog's replica and what it is asked: topics and producer ids. Lives on shard 0.
//!
//! A change is planned against the newest view, proposed, and answered when it is applied and every shard has opened
//! what it brings, so that whoever was told of a topic finds it served. A refusal that tells of topics waits for that too.

mod apply;
mod checkpoints;
mod cluster;
mod external;
mod growth;
mod remote;
mod waiting;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use lockgate_catalog::access::{ApiKey, Grant, PrincipalKind};
use lockgate_catalog::features::MEMBERSHIP;
use lockgate_catalog::plan::{self, NewTopic};
use lockgate_catalog::view::ClusterView;
use lockgate_catalog::{Catalog, Command};
use lockgate_consensus::Base;
use lockgate_storage::journal::Purpose;
use lockgate_wire::group::GROUPS_TOPIC;
use lockgate_wire::replication::Envelope;
use lockgate_wire::{Error, ErrorKind, GroupId, LogIndex, MonoTime, NodeId, ReplicaId, ShardId, Term, proto};

use self::checkpoints::CheckpointTimer;
pub(crate) use self::checkpoints::catalog_of;
use self::growth::Growths;
use self::remote::Ask;
pub(crate) use self::remote::OF_NODE;
use self::waiting::{Waiting, gives, lets_in, shuts_out};
use crate::api::ControllerRequest;
use crate::api::{Origin, Response};
use crate::background::Background;
use crate::config::NodeConfig;
use crate::core::{Core, FileOwner};
use crate::limits::{CHECKPOINT_ENTRIES, PRODUCER_ID_BLOCK};
use crate::metadata::{History, MetadataLog, RaftLog, Resignation};
use crate::output::Level;
use crate::settings;

/// Where the controller lives.
pub(crate) const METADATA_SHARD: ShardId = ShardId(0);
/// The metadata's Raft group.
pub(crate) const METADATA_GROUP: GroupId = GroupId(0);

/// The metadata's replica on a node: the only one of a node that stands alone, else one for each of the first nodes.
pub(crate) fn metadata_replica(node: &NodeConfig) -> ReplicaId {
    ReplicaId(if node.peers.is_some() { node.node.0.into() } else { 1 })
}

fn stale_access() -> Error {
    let message = "users, API keys or permissions changed, and this broker has not applied the change yet; retry";
    Error::new(ErrorKind::Recovering, message)
}

/// What a proposed command is for.
enum Wanted {
    Cluster,
    Request(Origin),
    /// An API key, which is told to who asked for it and to nobody else.
    ApiKey(Origin, ApiKey),
    ProducerIds,
    /// Added partitions are opened.
    Opening,
    /// This node says something of itself.
    OfNode,
    /// An operator's request, with its response.
    Response(Origin, Box<Response>),
    /// A change of the planner.
    Reconciliation,
    /// The registration of this node.
    Registration(NodeId),
}

enum Done {
    Made,
    Checkpointed(Base),
    Removed,
    /// The leader's catalog is here, and takes the place of this one when the Raft log agrees.
    Staged,
}

/// The controller of a node.
pub(crate) struct Controller {
    log: Box<dyn MetadataLog>,
    catalog: Catalog,
    history: History,
    /// The last committed entry, which the catalog has if it was for it.
    applied: (LogIndex, Term),
    /// The term in which it is led here, once everything before is applied.
    serving: Option<Term>,
    replica: ReplicaId,
    /// What it had is not relied on: another replica shall take its place.
    is_lost: bool,
    /// The log has a command that this build cannot read. What is behind it would make another catalog than the others have.
    is_stuck: bool,
    /// For one that follows others: the log up to here was committed before the start, and is to be applied before anybody
    /// goes by the catalog. `None`: it stands alone, and has its whole log when it serves.
    follows_from: Option<LogIndex>,
    /// The newest replica of a partition that the log had at the start.
    begun_before: ReplicaId,
    /// Requests that are with the leader, by their ids.
    asks: BTreeMap<u64, Ask>,
    last_ask: u64,
    /// The leader's catalog that is being written down, and who sent it.
    staged: Option<(NodeId, Envelope)>,
    /// Whether the newest view was given out.
    view_is_out: bool,
    proposed: VecDeque<(LogIndex, Wanted)>,
    /// The last proposed change that gives somebody permissions. Until it is applied nobody knows all that a revocation has to take.
    gives_at: LogIndex,
    /// The last proposed change that shuts somebody out. Until it is applied his requests are still let through.
    shuts_out_at: LogIndex,
    waiting: Vec<Waiting>,
    growths: Growths,
    /// The newest view that each shard has taken.
    taken: Vec<u64>,
    /// Producer ids of the last block that are not given out yet.
    producer_ids: std::ops::Range<i64>,
    producer_ids_expire: MonoTime,
    /// Who waits for the next block.
    producers: VecDeque<Origin>,
    background: Background<Done>,
    checkpoints: Vec<LogIndex>,
    /// The file is there that says that one of them may be ahead of the log.
    is_marked: bool,
    entries_since_checkpoint: u64,
    checkpointing: bool,
    timer: CheckpointTimer,
    /// The journal asks for a checkpoint, so that its files can go.
    is_written_down: bool,
    /// The newest checkpoint is older than the journal's base: until there is a new one, the journal has to keep what is
    /// below its base.
    is_behind_base: bool,
}

impl Controller {
    /// A controller over the catalog of a checkpoint, or an empty one.
    pub(crate) fn new(
        node: &NodeConfig,
        replica: ReplicaId,
        catalog: Catalog,
        applied: (LogIndex, Term),
        checkpoints: Vec<LogIndex>,
    ) -> Self {
        Self {
            log: Box::new(RaftLog::default()),
            catalog,
            history: History::default(),
            applied,
            serving: None,
            replica,
            is_lost: false,
            is_stuck: false,
            follows_from: None,
            begun_before: ReplicaId(0),
            asks: BTreeMap::new(),
            last_ask: OF_NODE,
            staged: None,
            view_is_out: false,
            proposed: VecDeque::new(),
            gives_at: LogIndex(0),
            shuts_out_at: LogIndex(0),
            waiting: Vec::new(),
            growths: Growths::default(),
            taken: vec![0; usize::from(node.shards)],
            producer_ids: 0..0,
            producer_ids_expire: MonoTime(0),
            producers: VecDeque::new(),
            background: Background::new(FileOwner::Catalog),
            checkpoints,
            is_marked: false,
            entries_since_checkpoint: 0,
            checkpointing: false,
            timer: CheckpointTimer::default(),
            is_written_down: true,
            is_behind_base: false,
        }
    }

    /// The view, if it changed since it was asked for the last time. None before the log is replayed.
    ///
    /// While it may be older than what this node went by before its start, that is in it as `presumed`, and the access rules are those of
    /// that: what was withdrawn from somebody is not given back meanwhile. Where the log cannot be read any further, others go by what is behind
    /// that, and the view is as old as one of a start: it stands for both.
    pub(crate) fn new_view(&mut self, presumed: Option<Arc<ClusterView>>) -> Option<Arc<ClusterView>> {
        if self.is_external() {
            return None;
        }
        if !self.is_caught_up() || self.view_is_out || !self.catalog.view().is_initialised() || self.is_founding() {
            return None;
        }
        self.view_is_out = true;
        let mut view = self.catalog.view();
        let presumed = presumed.or_else(|| self.is_stuck.then(|| Arc::new(view.clone())));
        if let Some(presumed) = &presumed {
            view.access = presumed.access.clone();
        }
        (view.begun_before, view.presumed) = (self.begun_before, presumed);
        Some(Arc::new(view))
    }

    /// The newest replica of a partition that this node may have started before this process.
    pub(crate) fn begun_before(&self) -> ReplicaId {
        self.begun_before
    }

    /// Whether the cluster's first commands are under way: nobody shall find it half made.
    fn is_founding(&self) -> bool {
        self.proposed.iter().any(|(_, wanted)| matches!(wanted, Wanted::Cluster))
    }

    pub(crate) fn serving(&mut self, core: &mut Core, term: Term) {
        self.serving = Some(term);
        self.view_is_out = false;
        self.log.activated();
        if !self.catalog.view().is_initialised() {
            let (cluster_id, node, time) = (core.node.cluster, core.node.node, core.now.wall);
            let command = Command::InitCluster { cluster_id, node, time };
            if self.propose(core, &command, Wanted::Cluster).is_err() {
                return core.log(Level::Error, "the cluster's bootstrap command was not accepted");
            }
            // At once, so that nobody finds the cluster without it.
            self.found_access(core);
        }
        let view = self.catalog.view();
        let growing = view.topics().filter(|topic| topic.growing().is_some());
        growing.for_each(|topic| self.growths.begin(topic.id, core.now.mono));
        self.look_for_principals(core);
    }

    /// Gives the cluster the key that was made with the data directory, unless it ever had another. Without room for it the
    /// next look tries again.
    fn found_access(&mut self, core: &mut Core) {
        let Some(key) = core.node.access.admin_key.clone() else { return };
        let command = Command::CreatePrincipal {
            kind: PrincipalKind::ApiKey,
            name: key.name().into(),
            credential: key.credential(),
            grants: Grant::all().collect(),
            is_founding: true,
            time: core.now.wall,
        };
        drop(self.propose(core, &command, Wanted::Cluster));
    }

    /// Says so when there is nobody who could authenticate, and everybody has to.
    fn look_for_principals(&self, core: &mut Core) {
        let access = &core.node.access;
        if self.catalog.access().principals().len() == 0 && access.is_exposed && access.admin_key.is_none() {
            let message = "no client can authenticate because there are no users or API keys; listen on a loopback \
                 address, create a key with `lockgate key create NAME --grant manage:cluster:*`, and restart";
            core.log(Level::Error, message);
        }
    }

    pub(crate) fn stepped_down(&mut self, core: &mut Core) {
        // A sole founder has had nobody to follow until now.
        if self.serving.is_some() && !core.host.is_sole(METADATA_GROUP) {
            self.follows_from.get_or_insert(self.applied.0);
        }
        (self.serving, self.gives_at, self.shuts_out_at) = (None, LogIndex(0), LogIndex(0));
        let unknown = Error::new(ErrorKind::OutcomeUnknown, "the controller stopped before the change was committed");
        for (_, purpose) in self.proposed.drain(..) {
            if let Wanted::Request(origin) | Wanted::ApiKey(origin, _) | Wanted::Response(origin, _) = purpose {
                core.refuse(origin, &unknown);
            }
        }
        // What waits for a view has been decided, and the view is on its way: it is answered as ever, in `look_after`.
        self.growths.stepped_down(core);
        let refusal = self.refusal();
        self.producers.drain(..).for_each(|origin| core.refuse(origin, &refusal));
        // Eviction relies on ascending ids, and the next controller issues higher ones.
        self.producer_ids = 0..0;
    }

    fn refusal(&self) -> Error {
        if self.follows_from.is_some() {
            return remote::no_controller();
        }
        Error::new(ErrorKind::Recovering, "the controller is not serving yet, or its journal failed; retry shortly")
    }

    /// Handles a request. What is new is placed on nodes that are not `away`, if there are enough.
    pub(crate) fn handle(
        &mut self,
        core: &mut Core,
        origin: Origin,
        request: ControllerRequest,
        away: BTreeSet<NodeId>,
    ) {
        // Before the cluster's first command is applied there is no broker to place anything on: that passes.
        if self.serving.is_none() || !self.catalog.view().is_initialised() {
            return core.refuse(origin, &self.refusal());
        }
        let time = core.now.wall;
        let limits = core.node.topic_limits();
        let mut view = self.catalog.view();
        view.away = away;
        let mut wanted = Wanted::Request(origin);
        // A node's own requests have version 0. So has a client's that was admitted before there was any key.
        let first_access_version = u64::from(!matches!(request, ControllerRequest::ChangeAccess { .. }));
        let command = match request {
            ControllerRequest::InitProducer => {
                self.producers.push_back(origin);
                return self.give_producer_ids(core);
            }
            ControllerRequest::Newest => {
                if self.may_be_behind(core) {
                    return core.refuse(origin, &remote::no_controller());
                }
                let told = Ok(proto::AskControllerOk::default().into());
                return self.wait(core, origin, told, true);
            }
            // The node that let him ask is behind. Others may have been told since that he may not do this any more.
            _ if (first_access_version..self.catalog.access().version).contains(&origin.access_version) => {
                Err(stale_access())
            }
            ControllerRequest::CreateTopic(topic) => {
                let kind = topic.kind();
                let proto::CreateTopic { name, partitions, replication_factor, settings, .. } = topic;
                plan::create_topic(
                    &view,
                    &limits,
                    NewTopic { name, kind, partitions, replication_factor, settings },
                    time,
                )
            }
            ControllerRequest::AlterTopic { name, set, if_version } => {
                plan::alter_topic(&view, &limits, &name, set, if_version, time)
            }
            ControllerRequest::AddPartitions { name, partitions } => {
                plan::add_partitions(&view, &name, partitions, time)
            }
            ControllerRequest::ChangeWorkGroup(change) => plan::change_work_group(&view, change, time),
            ControllerRequest::OpenGroups if view.topic_by_name(GROUPS_TOPIC).is_some() => {
                return self.wait(core, origin, Ok(proto::OpenGroupsOk {}.into()), false);
            }
            ControllerRequest::OpenGroups => plan::create_groups_topic(&view, time),
            ControllerRequest::DeleteTopic { name } => plan::delete_topic(&name, time),
            ControllerRequest::ChangeSettings { set, if_version } => {
                settings::check(set).map(|set| Command::ChangeSettings { set, if_version, time })
            }
            ControllerRequest::Cluster(_) => return core.bug("a cluster request bypassed the planner"),
            ControllerRequest::ReplaceNode(node) => Ok(Command::ReplaceNode { node, time }),
            // Its own catalog may have no room for what this one has.
            ControllerRequest::OfNode(command) if plan::changes_nothing(&view, &command) => {
                return core.answer(origin, proto::AskControllerOk::default());
            }
            ControllerRequest::OfNode(command) => Ok(command),
            ControllerRequest::ChangeAccess { command: Command::ChangeGrants { revoke, .. }, .. }
                if !revoke.is_empty() && self.applied.0 < self.gives_at =>
            {
                Err(Error::new(ErrorKind::Overloaded, "a permission grant is in progress; retry shortly"))
            }
            // It may come from who is being shut out, and would be applied behind that.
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
                if let Err(error) = self.propose(core, &command, wanted) {
                    core.refuse(origin, &error);
                }
            }
            // It goes by what this node knows.
            Err(_) if self.may_be_behind(core) => core.refuse(origin, &remote::no_controller()),
            Err(error) => self.refuse_when_taken(core, origin, &error),
        }
    }

    fn propose(&mut self, core: &mut Core, command: &Command, purpose: Wanted) -> Result<(), Error> {
        let room = match command {
            // It takes room, as publishes do.
            Command::CreateTopic { .. } | Command::AddPartitions { .. } => Purpose::Publish,
            Command::DeleteTopic { .. } | Command::DeletePrincipal { .. } => Purpose::Deletion,
            _ => Purpose::Change,
        };
        let index = self.log.append(core, command.encode(), room)?;
        self.proposed.push_back((index, purpose));
        if gives(command) {
            self.gives_at = index;
        }
        // The first user or key shuts out anonymous clients.
        let is_first = matches!(command, Command::CreatePrincipal { is_founding: false, .. })
            && !self.catalog.access().is_required;
        if shuts_out(command) || is_first {
            self.shuts_out_at = index;
        }
        Ok(())
    }

    fn give_producer_ids(&mut self, core: &mut Core) {
        if self.producer_ids_expire <= core.now.mono && core.view.has_features(MEMBERSHIP) {
            self.producer_ids = 0..0;
        }
        while let Some(origin) = self.producers.front().copied() {
            let Some(id) = self.producer_ids.next() else { break };
            self.producers.pop_front();
            core.answer(origin, proto::InitProducerOk { producer_id: id, producer_epoch: 0 });
        }
        let allocating = self.proposed.iter().any(|(_, purpose)| matches!(purpose, Wanted::ProducerIds));
        if self.producers.is_empty() || allocating {
            return;
        }
        let command = Command::AllocateProducerIds { count: PRODUCER_ID_BLOCK, time: core.now.wall };
        if let Err(error) = self.propose(core, &command, Wanted::ProducerIds) {
            self.producers.drain(..).for_each(|origin| core.refuse(origin, &error));
        }
    }

    /// The newest view that every shard has taken.
    fn taken_everywhere(&self) -> u64 {
        self.taken.iter().copied().min().unwrap_or(0)
    }

    /// A shard has opened what this version of the view gives it.
    pub(crate) fn view_taken(&mut self, shard: usize, version: u64) {
        if let Some(taken) = self.taken.get_mut(shard) {
            *taken = version.max(*taken);
        }
    }

    /// Answers what waited for views, does what is due.
    pub(crate) fn look_after(&mut self, core: &mut Core, stopping: bool) {
        self.end_asks(core);
        self.answer_growths(core, stopping);
        self.tell_of_growths(core);
        if self.is_stuck {
            self.log.resign(core, Resignation::Stuck);
        }
        let everywhere = self.taken_everywhere();
        let now = core.now.mono;
        let ready = self.waiting.extract_if(.., |waiting| waiting.version <= everywhere || waiting.deadline <= now);
        ready.for_each(|waiting| waiting.answer(core, everywhere));
        let is_made = self.catalog.version() > 0;
        if is_made
            && self.catalog.access().principals().len() == 0
            && self.serving.is_some()
            && !stopping
            && !self.is_founding()
        {
            self.found_access(core);
        }
        let due =
            self.entries_since_checkpoint >= CHECKPOINT_ENTRIES || (stopping && self.entries_since_checkpoint > 0);
        let due = due || (!self.is_written_down && self.is_caught_up());
        let has_unsaved = self.entries_since_checkpoint > 0 && !self.checkpointing && self.is_caught_up();
        let due = due || self.timer.is_due(core, has_unsaved);
        if due && !self.checkpointing && !self.is_external() {
            self.checkpoint();
        }
        self.unmark();
        self.background.run(core);
    }

    pub(crate) fn deadline(&self) -> Option<MonoTime> {
        let waiting = self.waiting.iter().map(|waiting| waiting.deadline);
        waiting.chain(self.background.deadline()).chain(self.growths.deadline()).chain(self.ask_deadline()).min()
    }

    /// Whether nothing of the catalog is on its way.
    pub(crate) fn is_settled(&self) -> bool {
        let saved = self.is_external() || (self.background.is_idle() && self.entries_since_checkpoint == 0);
        self.proposed.is_empty()
            && self.asks.is_empty()
            && self.waiting.is_empty()
            && self.growths.is_idle()
            && (saved || self.background.error().is_some() || self.serving.is_none())
    }
}
