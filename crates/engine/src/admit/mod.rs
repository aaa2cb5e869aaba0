//! Dispatches every request to the function that validates and authorizes it.

mod access;
mod amqp;
mod backup;
mod dry_run;
mod reconcile;
mod tenancy;

use lockgate_catalog::access::Action;
use lockgate_catalog::access::tenant::TenancyChange;
use lockgate_catalog::features::LEVEL_1;
use lockgate_catalog::limits::MAX_PARTITIONS_PER_TOPIC;
use lockgate_engine_base::admission::{
    Admission, Admitted, Query, Source, at_most, check_feature, find_topic, invalid, page,
};
use lockgate_engine_base::api::{ClusterRequest, ControllerRequest, NodeRequest, Properties, Request, SecretRequest};
use lockgate_engine_base::config::limits::{Limits, PAGE};
use lockgate_engine_cache::admission as cache;
use lockgate_engine_group::group::admission as group;
use lockgate_engine_group::group::share::admission as share_groups;
use lockgate_engine_group::transaction::admission as transaction;
use lockgate_engine_queue::{admission as queue, share_admission as share_work};
use lockgate_engine_stream::stream::{admission as stream, mirror};
use lockgate_wire::{Error, ErrorKind, NodeId, PartitionId, SubscriptionId, TopicId, proto};

pub(crate) use self::reconcile::{Continued, reconcile};

pub(crate) fn admit<'r>(admission: &mut Admission<'_>, request: &'r Request) -> Result<Admitted<'r>, Error> {
    if admission.source == Source::Gateway && !Properties::of(request).is_forwarded {
        return Err(Error::new(ErrorKind::Forbidden, "a forwarded session carries only partition requests"));
    }
    Ok(match request {
        Request::Publish(body, batch) => stream::publish(admission, body, batch)?,
        Request::Hello(hello) => Admitted::Hello(hello),
        Request::Reconcile(reconcile) => Admitted::Reconcile(reconcile),
        Request::Auth(auth) => Admitted::Secret(SecretRequest::Authenticate(auth.clone())),
        Request::Ping(_) => Admitted::Ping,
        Request::Close(_) => Admitted::Close,
        Request::Topology(body) => topology(body, &admission.node.limits)?,
        Request::ListTopics(body) => Admitted::Query(Query::Topics { after: &body.after, limit: page(body.limit) }),
        Request::DescribeTopic(body) => {
            let name = admission.named(&body.name, Action::View)?;
            admission.identity.check_not_denied(&name, Action::Inspect)?;
            Admitted::Describe { name }
        }
        Request::CreateTopic(body) => {
            if proto::TopicKind::try_from(body.kind).is_err() {
                return Err(invalid(format!(
                    "unknown topic kind {}; expected stream (0), queue (1) or cache (2)",
                    body.kind
                )));
            }
            check_assignment(admission, &body.assignment)?;
            queue::check_redirects(admission, &body.name, &body.settings)?;
            queue::check_suspension(admission, &body.name, &body.settings)?;
            admission.change_topic(&body.name, Action::Create, ControllerRequest::CreateTopic(body.clone()))?
        }
        Request::DeleteTopic(proto::DeleteTopic { name }) => {
            admission.change_topic(name, Action::Delete, ControllerRequest::DeleteTopic { name: name.clone() })?
        }
        Request::AlterTopic(body) => {
            queue::check_redirects(admission, &body.name, &body.set)?;
            queue::check_expiry(admission, &body.name, &body.set)?;
            queue::check_suspension(admission, &body.name, &body.set)?;
            // A time to live or a limit would remove an exclusive queue's messages.
            let known = admission.view.topic_by_name(&admission.named(&body.name, Action::Configure)?);
            known.map_or(Ok(()), |topic| admission.check_unlocked(topic))?;
            let proto::AlterTopic { name, set, if_version } = body.clone();
            Admitted::Controller(ControllerRequest::AlterTopic { name, set, if_version })
        }
        Request::AddPartitions(body) => {
            check_assignment(admission, &body.assignment)?;
            admission.change_topic(&body.name, Action::Alter, ControllerRequest::AddPartitions(body.clone()))?
        }
        Request::CheckTopic(body) => dry_run::check_topic(admission, body).map(|()| Admitted::CheckTopic)?,
        Request::ListSettings(_) => admission.view_cluster(Query::Settings)?,
        Request::ListNodes(_) => admission.view_cluster(Query::Nodes)?,
        Request::ListReplicas(body) => {
            let after = PartitionId { topic: TopicId(body.after_topic_id), partition: body.after_partition };
            admission.view_cluster(Query::Replicas { node: NodeId(body.node_id), after, limit: page(body.limit) })?
        }
        Request::InspectNode(body) if body.cache_id != 0 => {
            if body.unblock.is_some() {
                admission.identity.check_cluster(Action::Manage)?;
            }
            let action = if body.max_connections == 0 { Action::View } else { Action::Subscribe };
            admission.identity.topic(admission.view, body.cache_id, action)?;
            at_most("connections", body.max_connections.into(), lockgate_wire::cache::MAX_LISTED_CLIENTS.into())?;
            Admitted::Inspect(NodeRequest::Inspect(*body))
        }
        Request::InspectNode(body) => {
            if body.rebalance_shards {
                admission.identity.check_cluster(Action::Manage)?;
            }
            admission.identity.check_cluster(Action::View)?;
            at_most("connections", body.max_connections.into(), PAGE as u64)?;
            Admitted::Inspect(NodeRequest::Inspect(*body))
        }
        Request::ReadActivity(body) => read_activity(admission, body)?,
        Request::CloseConnection(body) => {
            admission.identity.check_cluster(Action::Manage)?;
            Admitted::Inspect(NodeRequest::Close(*body))
        }
        Request::ReplaceNode(body) => admission.manage_cluster(ControllerRequest::ReplaceNode(NodeId(body.node_id)))?,
        Request::DescribeCluster(body) => {
            admission.identity.check_cluster(Action::View)?;
            Admitted::Controller(ControllerRequest::Cluster(ClusterRequest::DescribeCluster(*body)))
        }
        Request::ChangeReplication(body) => {
            let request = ControllerRequest::Cluster(ClusterRequest::ChangeReplication(body.clone()));
            admission.change_topic(&body.name, Action::Manage, request)?
        }
        Request::ChangeNode(body) => {
            admission.identity.check_node(NodeId(body.node_id))?;
            Admitted::Controller(ControllerRequest::Cluster(ClusterRequest::ChangeNode(*body)))
        }
        Request::MoveReplica(body) => {
            admission.manage_cluster(ControllerRequest::Cluster(ClusterRequest::MoveReplica(body.clone())))?
        }
        Request::AssignReplicas(body) => {
            admission.identity.check_cluster(Action::Manage)?;
            check_feature(admission, LEVEL_1)?;
            at_most("partitions in one request", body.partitions.len() as u64, MAX_PARTITIONS_PER_TOPIC.into())?;
            Admitted::Controller(ControllerRequest::Cluster(ClusterRequest::AssignReplicas(body.clone())))
        }
        Request::CancelMoves(body) => {
            admission.manage_cluster(ControllerRequest::Cluster(ClusterRequest::CancelMoves(body.clone())))?
        }
        Request::RecoverPartition(body) => {
            admission.manage_cluster(ControllerRequest::Cluster(ClusterRequest::RecoverPartition(body.clone())))?
        }
        Request::RecoverCatalog(body) => {
            admission.manage_cluster(ControllerRequest::Cluster(ClusterRequest::RecoverCatalog(*body)))?
        }
        Request::ExportCatalog(_) => {
            admission.manage_cluster(ControllerRequest::Cluster(ClusterRequest::ExportCatalog))?
        }
        Request::ImportCatalog(body, export) => admission
            .manage_cluster(ControllerRequest::Cluster(ClusterRequest::ImportCatalog(*body, export.clone())))?,
        Request::Backup(body) => backup::operate(admission, body)?,
        Request::ArchivePartition(body) => backup::step(admission, body)?,
        Request::ChangeSettings(body) => {
            let proto::ChangeSettings { set, if_version } = body.clone();
            admission.manage_cluster(ControllerRequest::ChangeSettings { set, if_version })?
        }
        Request::InitProducer(_) => {
            let is_routed = admission.source == Source::Router && admission.identity.has_exchange_grant();
            if !is_routed && !admission.identity.has_kafka_grant(Action::Publish) {
                admission.identity.check_any_topic(Action::Publish)?;
            }
            Admitted::Controller(ControllerRequest::InitProducer)
        }
        Request::Subscribe(body) => match &body.work {
            Some(work) => queue::subscribe(admission, body, work)?,
            None => stream::subscribe(admission, body)?,
        },
        Request::Credit(body) => {
            Admitted::Credit { subscription: SubscriptionId(body.subscription_id), bytes: body.bytes }
        }
        Request::Unsubscribe(body) => Admitted::Unsubscribe { subscription: SubscriptionId(body.subscription_id) },
        Request::Fetch(body) => stream::fetch(admission, body)?,
        Request::Search(body) => stream::search(admission, body)?,
        Request::MeasureLag(body) => stream::measure_lag(admission, body)?,
        Request::AppendMirror(body, batches) => mirror::admit_append(admission, body, batches)?,
        Request::CheckpointMirror(body) => mirror::admit_checkpoint(admission, body)?,
        Request::AdoptProducer(body) => stream::adopt_producer(admission, body)?,
        Request::ListOffsets(body) => stream::list_offsets(admission, body)?,
        Request::CommitCursor(body) => stream::commit_cursor(admission, body)?,
        Request::GetCursor(body) => stream::get_cursor(admission, body)?,
        Request::ListCursors(body) => stream::list_cursors(admission, body)?,
        Request::DeleteCursor(body) => stream::delete_cursor(admission, body)?,
        Request::Purge(body) => stream::purge(admission, body)?,
        Request::Lease(body) => queue::lease(admission, body)?,
        Request::Settle(body) => queue::settle(admission, body)?,
        Request::Extend(body) => queue::extend(admission, body)?,
        Request::DescribeWork(body) => queue::describe(admission, body)?,
        Request::ListMessages(body) => queue::list(admission, body)?,
        Request::Redrive(body) => queue::redrive(admission, body)?,
        Request::Discard(body) => queue::discard(admission, body)?,
        Request::ChangeWorkGroup(body) if body.share.is_some() => share_work::change_group(admission, body)?,
        Request::ChangeWorkGroup(body) => queue::change_group(admission, body)?,
        Request::ListWorkGroups(body) => Admitted::Query(Query::WorkGroups(
            find_topic(admission.view, &admission.named(&body.topic, Action::View)?)?.clone(),
        )),
        Request::ChangeAmqp(body) => amqp::change(admission, body)?,
        Request::ListAmqp(body) => amqp::list(body)?,
        Request::AmqpReply(body, _) => amqp::reply(admission, body)?,
        Request::OpenGroups(_) => Admitted::Controller(ControllerRequest::OpenGroups),
        Request::GroupHeartbeat(body) => group::heartbeat(admission, body)?,
        Request::LeaveGroup(body) => group::leave(admission, body)?,
        Request::CommitOffsets(body) => group::commit(admission, body)?,
        Request::DescribeGroup(body) => group::describe(admission, body)?,
        Request::ListGroups(body) => group::list(admission, body)?,
        Request::RewindOffsets(body) => group::rewind_offsets(admission, body)?,
        Request::FetchGroups(body) => group::fetch(admission, body)?,
        Request::DeleteGroup(body) => group::delete(admission, body)?,
        Request::DeleteOffsets(body) => group::delete_offsets(admission, body)?,
        Request::ClassicGroup(body) => group::classic(admission, body)?,
        Request::ShareGroup(body) => share_groups::admit(admission, body)?,
        Request::ShareWork(body) => share_work::admit(admission, body)?,
        Request::ConsumerHeartbeat(body) => group::consumer_heartbeat(admission, body)?,
        Request::ChangeTransaction(body) => transaction::change(admission, body)?,
        Request::ListTransactions(body) => transaction::list(admission, body)?,
        Request::MarkTransaction(body) => transaction::mark(admission, body)?,
        Request::ReadIndex(body) => stream::read_index(admission, body)?,
        Request::ListProducers(body) => transaction::list_producers(admission, body)?,
        Request::Cache(body) => cache::execute(admission, body)?,
        Request::CacheTransaction(body) => cache::transact(admission, body)?,
        Request::ScanCache(body) => cache::scan(admission, body)?,
        Request::WatchCache(body) => cache::watch(admission, body)?,
        Request::AwaitKeys(body) => cache::await_keys(admission, body)?,
        Request::Broadcast(body) => cache::broadcast(admission, body)?,
        Request::Listen(body) => cache::listen(admission, body)?,
        Request::ListChannels(body) => cache::list_channels(admission, body)?,
        Request::WhoAmI(_) => Admitted::Query(Query::OwnIdentity),
        Request::ListTenants(body) => Admitted::Query(Query::Tenants { after: &body.after, limit: page(body.limit) }),
        Request::ListRoles(body) => {
            admission.identity.check_overseer()?;
            Admitted::Query(Query::Roles { after: &body.after, limit: page(body.limit) })
        }
        Request::ListCertificateRules(body) => {
            admission.view_cluster(Query::CertificateRules { after: &body.after, limit: page(body.limit) })?
        }
        Request::ChangeTenant(body) => tenancy::change(admission, TenancyChange::Tenant(body.clone()))?,
        Request::ChangeQuota(body) => tenancy::change(admission, TenancyChange::Quota((**body).clone().into()))?,
        Request::DescribeQuota(body) => {
            tenancy::check_quota_reader(admission, body).map(|()| Admitted::Quotas(body))?
        }
        Request::CheckQuota(body) => {
            let action = if body.is_read { Action::Consume } else { Action::Publish };
            admission.identity.topic(admission.view, body.topic_id, action).map(|_| Admitted::CheckQuota(*body))?
        }
        Request::ChangeNamespace(body) => tenancy::change(admission, TenancyChange::Namespace(body.clone()))?,
        Request::ChangeRole(body) => tenancy::change(admission, TenancyChange::Role(body.clone()))?,
        Request::ChangeCertificateRule(body) => tenancy::change(admission, TenancyChange::Certificate(body.clone()))?,
        Request::ChangeIdentityProvider(body) => tenancy::change_provider(admission, body)?,
        Request::ListIdentityProviders(body) => tenancy::list_providers(admission, body)?,
        Request::RotateSigningKey(body) => tenancy::rotate_key(admission, body)?,
        Request::SetPassword(body) => access::set_password(admission, body)?,
        Request::CreateUser(body) => access::create_user(admission, body)?,
        Request::CreateApiKey(body) => access::create_api_key(admission, body)?,
        Request::ListPrincipals(body) => access::list(admission, body)?,
        Request::DeletePrincipal(body) => access::delete(admission, body)?,
        Request::ChangeGrants(body) => access::change_grants(admission, body)?,
        Request::ProvisionPrincipal(body) => access::provision(admission, body)?,
    })
}

/// Choosing the nodes of new partitions needs the same grant as moving replicas.
fn check_assignment(admission: &Admission<'_>, assignment: &[proto::ReplicaNodes]) -> Result<(), Error> {
    if assignment.is_empty() {
        return Ok(());
    }
    admission.identity.check_cluster(Action::Manage)?;
    check_feature(admission, LEVEL_1)
}

/// A listing needs no permission, because its response is redacted.
fn read_activity(admission: &mut Admission<'_>, body: &proto::ReadActivity) -> Result<Admitted<'static>, Error> {
    const MAX_TOPICS: u64 = 100;
    at_most("topics in one history", body.topic_ids.len() as u64, MAX_TOPICS)?;
    if body.topic_ids.is_empty() && body.window() != proto::ActivityWindow::Now {
        if !body.group.is_empty() {
            return Err(invalid("the history of a group's lag needs at least one topic"));
        }
        admission.identity.check_cluster(Action::View)?;
    }
    for id in &body.topic_ids {
        admission.identity.topic(admission.view, *id, Action::View)?;
    }
    Ok(Admitted::Inspect(NodeRequest::Activity(body.clone())))
}

fn topology<'r>(body: &'r proto::Topology, limits: &Limits) -> Result<Admitted<'r>, Error> {
    if body.topics.len() > limits.topics_per_request as usize {
        let message = format!("{} topics in one request, at most {}", body.topics.len(), limits.topics_per_request);
        return Err(invalid(message).with_limit(limits.topics_per_request.into()));
    }
    Ok(Admitted::Topology(&body.topics))
}
