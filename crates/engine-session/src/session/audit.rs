//! The audit log: one line for each administrative change, with its author, and a bounded number for failed logins.

use std::collections::{BTreeMap, VecDeque};

use lockgate_catalog::view::ClusterView;
use lockgate_engine_base::api::output::Level;
use lockgate_engine_base::api::{Origin, Outcome, Request, SessionKey};
use lockgate_engine_base::config::limits::FAILED_LOGIN_LOG_EVERY_MS;
use lockgate_engine_base::runtime::{Env, Outbox};
use lockgate_wire::name::shown;
use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::proto::{Advice, NodeIntent, PrincipalKind};
use lockgate_wire::{MonoTime, Op, TopicId, proto};

use super::state::Session;

/// A Kafka connection's commit without a membership is routine if it follows another this closely.
const ROUTINE_COMMIT_MS: u64 = 60_000;
/// Even routine commits are logged this often.
const ROUTINE_LOG_EVERY_MS: u64 = 3_600_000;

/// A Kafka connection whose commit without a membership has been logged.
struct Committer {
    group: String,
    logged: MonoTime,
    last: MonoTime,
}

/// A change in flight.
struct Pending {
    request_id: u64,
    line: String,
    /// Counts once the line is written.
    committer: Option<Committer>,
}

#[derive(Default)]
pub(crate) struct Audit {
    /// The lines of changes in flight, by session and operation. They outlive the session, as the change may.
    pending: BTreeMap<(SessionKey, u16), VecDeque<Pending>>,
    committers: BTreeMap<SessionKey, Committer>,
    next_failed_login: MonoTime,
    unlogged_failed_logins: u64,
}

impl Audit {
    /// Notes an admitted change. A forwarded one is logged by its gateway.
    pub(super) fn requested(&mut self, env: &Env, session: &Session, origin: Origin, request: &Request) {
        let now = env.now.mono;
        let group = match request {
            Request::CommitOffsets(body) if body.is_kafka => Some(&body.group),
            _ => None,
        };
        if origin.key().is_forwarded() || group.is_some_and(|group| self.is_routine_commit(now, origin.key(), group)) {
            return;
        }
        let committer = group.map(|group| Committer { group: group.clone(), logged: now, last: now });
        let name = || Op::from_number(origin.op).map_or("unknown", Op::name).to_owned();
        let change = describe(&env.view, request).unwrap_or_else(name);
        let author = session.identity.principal().map_or("an anonymous client".to_owned(), ToString::to_string);
        let line = format!("{change}, by {author} from {}", session.client.address);
        let pending = Pending { request_id: origin.request_id, line, committer };
        self.pending.entry((origin.key(), origin.op)).or_default().push_back(pending);
    }

    /// In Kafka's protocol, a reset looks like the commit of a consumer that assigns its own partitions. Only such a
    /// consumer keeps repeating it.
    fn is_routine_commit(&mut self, now: MonoTime, key: SessionKey, group: &str) -> bool {
        let is_current = |known: &Committer| {
            now.ms_since(known.last) < ROUTINE_COMMIT_MS && now.ms_since(known.logged) < ROUTINE_LOG_EVERY_MS
        };
        if let Some(known) = self.committers.get_mut(&key).filter(|known| known.group == group && is_current(known)) {
            known.last = now;
            return true;
        }
        self.committers.retain(|_, known| is_current(known));
        false
    }

    /// Logs a change unless it was rejected.
    pub(super) fn completed(&mut self, outbox: &mut Outbox, origin: Origin, outcome: Option<&Outcome>) {
        let key = (origin.key(), origin.op);
        let Some(lines) = self.pending.get_mut(&key) else { return };
        let at = lines.iter().position(|pending| pending.request_id == origin.request_id);
        let Some(Pending { line, committer, .. }) = at.and_then(|at| lines.remove(at)) else { return };
        if lines.is_empty() {
            self.pending.remove(&key);
        }
        match outcome {
            Some(Ok(_)) => {
                outbox.log(Level::Info, format!("audit: {line}"));
                self.committers.extend(committer.map(|committer| (origin.key(), committer)));
            }
            Some(Err(error)) if error.advice() != Advice::Unknown => {}
            _ => outbox.log(Level::Info, format!("audit: {line}; outcome unknown")),
        }
    }

    /// `principal` is an existing one's name. An unknown name is not logged, since it may be a misplaced password.
    pub(super) fn login_failed(&mut self, env: &Env, outbox: &mut Outbox, principal: Option<String>, address: &str) {
        if env.now.mono < self.next_failed_login {
            self.unlogged_failed_logins += 1;
            return;
        }
        self.next_failed_login = env.now.mono.plus_ms(FAILED_LOGIN_LOG_EVERY_MS);
        let principal = principal.unwrap_or("an unknown user or API key".into());
        let others = match std::mem::take(&mut self.unlogged_failed_logins) {
            0 => String::new(),
            count => format!(" ({count} more failed since the previous line)"),
        };
        outbox.log(Level::Warn, format!("audit: failed login as {principal} from {address}{others}"));
    }
}

fn assignment(body: &proto::AssignReplicas) -> String {
    let verb = match body.action() {
        proto::AssignAction::Set => "assign the replicas",
        proto::AssignAction::Cancel => "cancel the reassignment",
        proto::AssignAction::Release => "release the assignment",
        _ => "elect the preferred leaders",
    };
    let partitions = match &body.partitions[..] {
        [] => "all partitions".to_owned(),
        [one] if one.nodes.is_empty() => format!("partition {}", one.partition),
        [one] => format!("partition {} to nodes {:?}", one.partition, &one.nodes[..one.nodes.len().min(10)]),
        many => format!("{} partitions", many.len()),
    };
    let topic = if body.topic.is_empty() { "all topics".to_owned() } else { format!("topic {}", shown(&body.topic)) };
    format!("{verb} in {topic}, of {partitions}")
}

fn quota_holder(principal: &proto::PrincipalName) -> String {
    let kind = if principal.kind() == proto::PrincipalKind::User { "user" } else { "API key" };
    if principal.name.is_empty() { format!("every {kind}") } else { format!("{kind} {}", shown(&principal.name)) }
}

/// `None`: the operation's name has to do. Never includes a secret.
fn describe(view: &ClusterView, request: &Request) -> Option<String> {
    let list = |items: &[String]| format!("[{}]", items.iter().map(|item| shown(item)).collect::<Vec<_>>().join(", "));
    let settings = |set: &BTreeMap<String, String>| {
        list(&set.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>())
    };
    let principal = |kind: PrincipalKind, name: &str| {
        format!("{} {}", if kind == PrincipalKind::User { "user" } else { "API key" }, shown(name))
    };
    let set_or_delete = |is_deletion: bool| if is_deletion { "delete" } else { "set" };
    Some(match request {
        Request::CreateTopic(body) => format!("create topic {} with {}", shown(&body.name), settings(&body.settings)),
        Request::CloseConnection(body) => format!("close connection {} on node {}", body.connection_id, body.node_id),
        Request::InspectNode(body) if body.rebalance_shards && body.cache_id == 0 => {
            format!("rebalance the shards of node {}", body.node_id)
        }
        Request::DeleteTopic(body) => format!("delete topic {}", shown(&body.name)),
        Request::AlterTopic(body) => format!("set {} on topic {}", settings(&body.set), shown(&body.name)),
        Request::AddPartitions(body) => format!("expand topic {} to {} partitions", shown(&body.name), body.partitions),
        Request::Purge(body) => {
            let before = body.before.map(|offset| format!(" before offset {offset}")).unwrap_or_default();
            format!("purge partition {} of topic {}{before}", body.partition, view.topic(TopicId(body.topic_id))?.name)
        }
        Request::ChangeWorkGroup(body) => {
            let verb = match (body.delete, body.paused) {
                (true, _) => "delete",
                (_, Some(true)) => "pause",
                (_, Some(false)) => "resume",
                _ if body.create => "create",
                _ => "change",
            };
            format!(
                "{verb} work group {} of topic {} with {}",
                shown(&body.group),
                shown(&body.topic),
                settings(&body.set)
            )
        }
        Request::ChangeAmqp(body) if let Some(policy) = body.set_policy.as_ref().or(body.delete_policy.as_ref()) => {
            let verb = set_or_delete(body.set_policy.is_none());
            let kind = if policy.is_operator { "operator " } else { "" };
            format!("{verb} {kind}policy {} in namespace {}", shown(&policy.name), shown(&policy.namespace))
        }
        Request::ChangeAmqp(body) => describe_amqp(body.change.as_ref()?),
        Request::Discard(body) => {
            let topic = &view.topic(TopicId(body.topic_id))?.name;
            format!("purge work group {} in partition {} of topic {topic}", shown(&body.group), body.partition)
        }
        Request::CommitOffsets(body) if body.is_kafka => {
            format!("commit offsets of consumer group {} without being its member", shown(&body.group))
        }
        Request::CommitOffsets(body) => {
            format!("reset consumer group {}", shown(&body.group))
        }
        Request::DeleteOffsets(body) => format!("delete offsets of consumer group {}", shown(&body.group)),
        Request::ShareGroup(body) => {
            let verb = if body.step() == proto::ShareStep::Delete { "delete" } else { "configure" };
            format!("{verb} share group {}", shown(&body.group))
        }
        Request::ShareWork(proto::ShareWork { topic_id, partition, group, start_at, .. }) => {
            let topic = &view.topic(TopicId(*topic_id))?.name;
            let group = shown(group);
            let offset = (*start_at)?;
            format!("restart work group {group} at offset {offset} in partition {partition} of topic {topic}")
        }
        Request::DeleteGroup(body) => format!("delete consumer group {}", shown(&body.group)),
        Request::CreateUser(body) => format!("create user {} with {}", shown(&body.name), list(&body.grants)),
        Request::CreateApiKey(body) => format!("create API key {} with {}", shown(&body.name), list(&body.grants)),
        Request::SetPassword(body) => format!("set the password of user {}", shown(&body.user)),
        Request::DeletePrincipal(body) => format!("delete {}", principal(body.kind(), &body.name)),
        Request::ChangeGrants(body) => {
            format!(
                "grant {} and revoke {} for {}",
                list(&body.grant),
                list(&body.revoke),
                principal(body.kind(), &body.name)
            )
        }
        Request::ProvisionPrincipal(body) => {
            let scram = match body.scram_mechanism.as_str() {
                "" => String::new(),
                mechanism => format!(", and {} its {} credential", set_or_delete(body.delete_scram), shown(mechanism)),
            };
            let grant = list(&body.grant);
            let revoke = list(&body.revoke);
            format!("provision {}: grant {grant} and revoke {revoke}{scram}", principal(body.kind(), &body.name))
        }
        Request::ChangeSettings(body) => format!("set {}", settings(&body.set)),
        Request::ReplaceNode(body) => format!("replace node {}", body.node_id),
        Request::ChangeNode(body) => {
            let verb = match body.intent() {
                NodeIntent::Serve => "resume",
                NodeIntent::Drain => "drain",
                NodeIntent::Remove => "remove",
            };
            format!("{verb} node {}", body.node_id)
        }
        Request::ChangeReplication(body) => {
            format!("set the replication factor of topic {} to {}", shown(&body.name), body.replication_factor)
        }
        Request::MoveReplica(proto::MoveReplica { topic, partition, from_node, to_node }) => {
            format!("move partition {partition} of topic {} from node {from_node} to node {to_node}", shown(topic))
        }
        Request::AssignReplicas(body) => assignment(body),
        Request::CancelMoves(body) if body.topic.is_empty() => "cancel all moves".to_owned(),
        Request::CancelMoves(body) => format!("cancel moves of topic {}", shown(&body.topic)),
        Request::RecoverPartition(body) if body.give_up => {
            format!("give up partition {} of topic {}", body.partition, shown(&body.topic))
        }
        Request::RecoverPartition(body) => {
            format!("recover partition {} of topic {} from node {}", body.partition, shown(&body.topic), body.node_id)
        }
        Request::Backup(body) => {
            // The URL is left out, because a mistaken one may hold credentials.
            let action = format!("{:?}", body.action()).to_lowercase();
            let named = [("point", &body.point), ("topic", &body.topic), ("as", &body.name)];
            let named = named.iter().filter(|(_, value)| !value.is_empty());
            named.fold(format!("backup {action}"), |line, (name, value)| format!("{line} --{name} {}", shown(value)))
        }
        Request::RecoverCatalog(_) => "recover the catalog from this node".to_owned(),
        Request::ExportCatalog(_) => "export the catalog".to_owned(),
        Request::ImportCatalog(..) => "import a catalog".to_owned(),
        Request::ChangeTenant(body) => format!("{} tenant {}", set_or_delete(body.delete), shown(&body.name)),
        Request::ChangeNamespace(body) => {
            format!("{} namespace {}/{}", set_or_delete(body.delete), shown(&body.tenant), shown(&body.name))
        }
        Request::ChangeRole(body) if body.delete => format!("delete role {}", shown(&body.name)),
        Request::ChangeRole(body) => {
            format!("grant {} and revoke {} for role {}", list(&body.grant), list(&body.revoke), shown(&body.name))
        }
        Request::ChangeIdentityProvider(body) => {
            let name = format!("identity provider {} of tenant {}", shown(&body.name), shown(&body.tenant));
            match &body.provider {
                Some(provider) if provider.cluster_roles => {
                    format!("set {name} to issuer {}, with cluster roles", shown(&provider.issuer))
                }
                Some(provider) => format!("set {name} to issuer {}", shown(&provider.issuer)),
                None => format!("delete {name}"),
            }
        }
        Request::ChangeQuota(body) => {
            let proto::ChangeQuota { tenant, set, remove, principal, .. } = &**body;
            let set = set.iter().map(|(name, limit)| format!("{}={limit}", shown(name)));
            let all: Vec<_> = set.chain(remove.iter().map(|name| format!("{}=none", shown(name)))).take(10).collect();
            let holder = principal.as_ref().map_or_else(|| format!("tenant {}", shown(tenant)), quota_holder);
            format!("set the quotas of {holder} to [{}]", all.join(", "))
        }
        Request::RotateSigningKey(body) => {
            let previous = if body.revoke_previous { " and revoke the previous ones" } else { "" };
            format!("rotate the signing key of tenant {}{previous}", shown(&body.tenant))
        }
        Request::ChangeCertificateRule(body) => match &body.rule {
            Some(rule) => {
                format!("map certificate {} to {}", shown(&body.name), principal(rule.kind(), &rule.principal))
            }
            None => format!("delete the rule for certificate {}", shown(&body.name)),
        },
        _ => return None,
    })
}

fn describe_amqp(change: &Change) -> String {
    let named = |namespace: &str, name: &str| {
        format!("{} in namespace {}", shown(name), shown(if namespace.is_empty() { "default" } else { namespace }))
    };
    let binding = |one: &proto::AmqpBinding| {
        let destination = shown(&one.destination);
        let source = named(&one.namespace, &one.source);
        format!("{destination} and exchange {source}, with routing key '{}'", shown(&one.routing_key))
    };
    match change {
        Change::DeclareExchange(one) => format!("declare exchange {}", named(&one.namespace, &one.name)),
        Change::DeleteExchange(one) => format!("delete exchange {}", named(&one.namespace, &one.name)),
        Change::DeclareQueue(one) => format!("declare queue {}", named(&one.namespace, &one.name)),
        Change::DeleteQueue(one) => format!("delete queue {}", named(&one.namespace, &one.name)),
        Change::Bind(one) => format!("bind {}", binding(one)),
        Change::Unbind(one) => format!("unbind {}", binding(one)),
        Change::ReleaseConnection(_) => "delete a connection's exclusive queues".to_owned(),
    }
}
