//! Admission: every request is validated, authorized and checked against the view here, and nowhere else.
//!
//! Authorization comes before existence, so a principal learns nothing about topics that it may not use.

mod access;
mod cache;
mod groups;
mod tenancy;
pub(super) mod work;

use bytes::Bytes;
use lockgate_catalog::TopicKind;
use lockgate_catalog::access::tenant::{TenancyChange, Tenant};
use lockgate_catalog::access::{Action, PrincipalKind};
use lockgate_catalog::features::{GROUPS, KAFKA};
use lockgate_catalog::settings::Timestamps;
use lockgate_catalog::view::{ClusterView, TopicView};
use lockgate_wire::batch::{BatchHeader, Codec, MAX_DECOMPRESSED_BYTES, RecordRef, find_record, validate};
use lockgate_wire::filter::Filter;
use lockgate_wire::name::{TopicName, check_cursor_name};
use lockgate_wire::proto::{self, Ack, start_position::At};
use lockgate_wire::{Error, ErrorKind, NodeId, Offset, PartitionId, ProducerId, SubscriptionId, TopicId, WallMs};
use std::sync::Arc;

use super::identity::{Identity, find_partition};
use crate::api::{
    ClusterRequest, ControllerRequest, PartitionRequest, Request, SecretRequest, Start, WorkRequest, not_enabled,
};
use crate::config::NodeConfig;
use crate::limits::{
    CHECKED_COMPRESSION_RATIO, CHECKED_DECOMPRESSED_BYTES_MIN, FIRST_FORWARDED_SUBSCRIPTION, Limits, PAGE,
};
use crate::routing::topology::find_topic;

/// The payload of a fetch that names no limit.
const DEFAULT_FETCH_BYTES: u32 = 1 << 20;

/// An admitted request, by the component that handles it.
pub(crate) enum Admitted<'a> {
    Hello(&'a proto::Hello),
    Reconcile(&'a proto::Reconcile),
    Ping,
    Close,
    Topology(&'a [String]),
    Describe {
        name: String,
    },
    Query(Query<'a>),
    Inspect(proto::InspectNode),
    Controller(ControllerRequest),
    Secret(SecretRequest),
    Partition(PartitionId, PartitionRequest),
    /// The session knows the subscription's partition.
    Credit {
        subscription: SubscriptionId,
        bytes: u64,
    },
    Unsubscribe {
        subscription: SubscriptionId,
    },
}

/// A listing that is answered from the view.
pub(crate) enum Query<'a> {
    Topics { after: &'a str, limit: usize },
    Principals { kind: PrincipalKind, after: &'a str, limit: usize },
    Tenants { after: &'a str, limit: usize },
    Roles { after: &'a str, limit: usize },
    CertificateRules { after: &'a str, limit: usize },
    OwnIdentity,
    Providers(Arc<Tenant>),
    WorkGroups(Arc<TopicView>),
    Settings,
    Nodes,
    Replicas { node: NodeId, after: PartitionId, limit: usize },
}

impl Admitted<'_> {
    /// Whether a draining broker rejects it. Queries, unsubscribes and cursor commits are still served, so that a
    /// reader can save its position.
    pub(crate) fn is_new_work(&self) -> bool {
        use PartitionRequest::{Cache, Fetch, Publish, Subscribe, Work};
        matches!(
            self,
            Self::Hello(_)
                | Self::Reconcile(_)
                | Self::Controller(_)
                | Self::Secret(_)
                | Self::Partition(_, Publish { .. } | Subscribe { .. } | Fetch { .. } | Cache(_))
                | Self::Partition(_, Work(_, WorkRequest::Subscribe(_) | WorkRequest::Lease { .. }))
        )
    }

    /// The memory to reserve for its response.
    pub(crate) fn response_bytes(&self) -> u32 {
        match self {
            Self::Partition(
                _,
                PartitionRequest::Fetch { max_bytes, .. }
                | PartitionRequest::Work(_, WorkRequest::Lease { max_bytes, .. }),
            ) => *max_bytes as u32,
            Self::Partition(_, PartitionRequest::Cache(request)) => cache::response_bytes(request),
            _ => 0,
        }
    }
}

/// Where a request comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Client,
    /// A client, through a gateway that has admitted the request too.
    Gateway,
    /// A broker's own request.
    Broker,
}

/// What a request is checked against.
pub(crate) struct Admission<'a> {
    pub(crate) view: &'a ClusterView,
    pub(crate) node: &'a NodeConfig,
    pub(crate) identity: &'a mut Identity,
    pub(crate) source: Source,
    /// The timestamp for catalog changes.
    pub(crate) time: WallMs,
}

impl Admission<'_> {
    pub(crate) fn admit<'r>(&mut self, request: &'r Request) -> Result<Admitted<'r>, Error> {
        if self.source == Source::Gateway && !is_forwardable(request) {
            return Err(Error::new(ErrorKind::Forbidden, "a forwarded session carries only partition requests"));
        }
        Ok(match request {
            Request::Publish(body, batch) => self.publish(body, batch)?,
            Request::Hello(hello) => Admitted::Hello(hello),
            Request::Reconcile(reconcile) => Admitted::Reconcile(reconcile),
            Request::Auth(auth) => Admitted::Secret(SecretRequest::Authenticate(auth.clone())),
            Request::Ping(_) => Admitted::Ping,
            Request::Close(_) => Admitted::Close,
            Request::Topology(body) => topology(body, &self.node.limits)?,
            Request::ListTopics(body) => Admitted::Query(Query::Topics { after: &body.after, limit: page(body.limit) }),
            Request::DescribeTopic(body) => Admitted::Describe { name: self.named(&body.name, Action::View)? },
            Request::CreateTopic(body) => {
                if proto::TopicKind::try_from(body.kind).is_err() {
                    return Err(invalid(format!(
                        "unknown topic kind {}; expected stream (0), queue (1) or cache (2)",
                        body.kind
                    )));
                }
                work::check_dead_letter(self, &body.settings)?;
                self.manage_topic(&body.name, ControllerRequest::CreateTopic(body.clone()))?
            }
            Request::DeleteTopic(proto::DeleteTopic { name }) => {
                self.manage_topic(name, ControllerRequest::DeleteTopic { name: name.clone() })?
            }
            Request::AlterTopic(body) => {
                work::check_dead_letter(self, &body.set)?;
                let proto::AlterTopic { name, set, if_version } = body.clone();
                self.manage_topic(&body.name, ControllerRequest::AlterTopic { name, set, if_version })?
            }
            Request::AddPartitions(body) => {
                let proto::AddPartitions { name, partitions } = body.clone();
                self.manage_topic(&body.name, ControllerRequest::AddPartitions { name, partitions })?
            }
            Request::ListSettings(_) => self.view_cluster(Query::Settings)?,
            Request::ListNodes(_) => self.view_cluster(Query::Nodes)?,
            Request::ListReplicas(body) => {
                let after = PartitionId { topic: TopicId(body.after_topic_id), partition: body.after_partition };
                self.view_cluster(Query::Replicas { node: NodeId(body.node_id), after, limit: page(body.limit) })?
            }
            Request::InspectNode(body) => {
                self.identity.check_cluster(Action::View)?;
                at_most("connections", body.max_connections.into(), PAGE as u64)?;
                Admitted::Inspect(*body)
            }
            Request::ReplaceNode(body) => self.manage_cluster(ControllerRequest::ReplaceNode(NodeId(body.node_id)))?,
            Request::DescribeCluster(body) => {
                self.identity.check_cluster(Action::View)?;
                Admitted::Controller(ControllerRequest::Cluster(ClusterRequest::DescribeCluster(*body)))
            }
            Request::ChangeReplication(body) => self.manage_topic(
                &body.name,
                ControllerRequest::Cluster(ClusterRequest::ChangeReplication(body.clone())),
            )?,
            Request::ChangeNode(body) => {
                self.identity.check_node(NodeId(body.node_id))?;
                Admitted::Controller(ControllerRequest::Cluster(ClusterRequest::ChangeNode(*body)))
            }
            Request::CancelMoves(body) => {
                self.manage_cluster(ControllerRequest::Cluster(ClusterRequest::CancelMoves(body.clone())))?
            }
            Request::RecoverPartition(body) => {
                self.manage_cluster(ControllerRequest::Cluster(ClusterRequest::RecoverPartition(body.clone())))?
            }
            Request::RecoverCatalog(body) => {
                self.manage_cluster(ControllerRequest::Cluster(ClusterRequest::RecoverCatalog(*body)))?
            }
            Request::ExportCatalog(_) => {
                self.manage_cluster(ControllerRequest::Cluster(ClusterRequest::ExportCatalog))?
            }
            Request::ImportCatalog(body, export) => {
                self.manage_cluster(ControllerRequest::Cluster(ClusterRequest::ImportCatalog(*body, export.clone())))?
            }
            Request::ChangeSettings(body) => {
                let proto::ChangeSettings { set, if_version } = body.clone();
                self.manage_cluster(ControllerRequest::ChangeSettings { set, if_version })?
            }
            Request::AdoptProducer(body) => {
                let partition = self.locate(body.topic_id, body.partition, Action::Publish)?;
                tenancy::check_feature(self, KAFKA)?;
                let (producer, sequence) = (ProducerId(body.producer_id), body.sequence);
                Admitted::Partition(partition, PartitionRequest::AdoptProducer { producer, sequence })
            }
            Request::InitProducer(_) => {
                self.identity.check_any_topic(Action::Publish)?;
                Admitted::Controller(ControllerRequest::InitProducer)
            }
            Request::Subscribe(body @ proto::Subscribe { work: Some(work), .. }) => work::subscribe(self, body, work)?,
            Request::Subscribe(body) => self.subscribe(body)?,
            Request::Credit(body) => {
                Admitted::Credit { subscription: SubscriptionId(body.subscription_id), bytes: body.bytes }
            }
            Request::Unsubscribe(body) => Admitted::Unsubscribe { subscription: SubscriptionId(body.subscription_id) },
            Request::Fetch(body) => self.fetch(body)?,
            Request::ListOffsets(body) => {
                let time = body.timestamp_ms.map(WallMs);
                self.read(body.topic_id, body.partition, PartitionRequest::ListOffsets { time })?
            }
            Request::CommitCursor(body) => {
                let (name, offset, force) = (cursor_name(&body.name)?, Offset(body.offset), body.force);
                self.read(body.topic_id, body.partition, PartitionRequest::CommitCursor { name, offset, force })?
            }
            Request::GetCursor(body) => {
                let name = cursor_name(&body.name)?;
                self.read(body.topic_id, body.partition, PartitionRequest::GetCursor { name })?
            }
            Request::ListCursors(body) => {
                let (after, limit) = (body.after.clone(), page(body.limit));
                self.read(body.topic_id, body.partition, PartitionRequest::ListCursors { after, limit })?
            }
            Request::DeleteCursor(body) => {
                let name = cursor_name(&body.name)?;
                self.read(body.topic_id, body.partition, PartitionRequest::DeleteCursor { name })?
            }
            Request::Purge(body) => {
                let partition = self.locate(body.topic_id, body.partition, Action::Manage)?;
                Admitted::Partition(partition, PartitionRequest::Purge { before: body.before.map(Offset) })
            }
            Request::Lease(body) => work::lease(self, body)?,
            Request::Settle(body) => work::settle(self, body)?,
            Request::Extend(body) => work::extend(self, body)?,
            Request::DescribeWork(body) => work::describe(self, body)?,
            Request::ListMessages(body) => work::list(self, body)?,
            Request::Discard(body) => work::discard(self, body)?,
            Request::ChangeWorkGroup(body) => work::change_group(self, body)?,
            Request::ListWorkGroups(body) => Admitted::Query(Query::WorkGroups(
                find_topic(self.view, &self.named(&body.topic, Action::View)?)?.clone(),
            )),
            Request::OpenGroups(_) => Admitted::Controller(ControllerRequest::OpenGroups),
            Request::GroupHeartbeat(body) => groups::heartbeat(self, body)?,
            Request::LeaveGroup(body) => groups::leave(self, body)?,
            Request::CommitOffsets(body) => groups::commit(self, body)?,
            Request::DescribeGroup(body) => groups::describe(self, body)?,
            Request::ListGroups(body) => groups::list(self, body)?,
            Request::DeleteGroup(body) => groups::delete(self, body)?,
            Request::DeleteOffsets(body) => groups::delete_offsets(self, body)?,
            Request::ClassicGroup(body) => groups::classic(self, body)?,
            Request::Cache(body) => cache::execute(self, body)?,
            Request::ScanCache(body) => cache::scan(self, body)?,
            Request::WatchCache(body) => cache::watch(self, body)?,
            Request::WhoAmI(_) => Admitted::Query(Query::OwnIdentity),
            Request::ListTenants(body) => {
                Admitted::Query(Query::Tenants { after: &body.after, limit: page(body.limit) })
            }
            Request::ListRoles(body) => {
                self.identity.check_overseer()?;
                Admitted::Query(Query::Roles { after: &body.after, limit: page(body.limit) })
            }
            Request::ListCertificateRules(body) => {
                self.view_cluster(Query::CertificateRules { after: &body.after, limit: page(body.limit) })?
            }
            Request::ChangeTenant(body) => tenancy::change(self, TenancyChange::Tenant(body.clone()))?,
            Request::ChangeNamespace(body) => tenancy::change(self, TenancyChange::Namespace(body.clone()))?,
            Request::ChangeRole(body) => tenancy::change(self, TenancyChange::Role(body.clone()))?,
            Request::ChangeCertificateRule(body) => tenancy::change(self, TenancyChange::Certificate(body.clone()))?,
            Request::ChangeIdentityProvider(body) => tenancy::change_provider(self, body)?,
            Request::ListIdentityProviders(body) => tenancy::list_providers(self, body)?,
            Request::RotateSigningKey(body) => tenancy::rotate_key(self, body)?,
            Request::SetPassword(body) => access::set_password(self, body)?,
            Request::CreateUser(body) => access::create_user(self, body)?,
            Request::CreateApiKey(body) => access::create_api_key(self, body)?,
            Request::ListPrincipals(body) => access::list(self, body)?,
            Request::DeletePrincipal(body) => access::delete(self, body)?,
            Request::ChangeGrants(body) => access::change_grants(self, body)?,
        })
    }

    /// The full name of a topic on which the action is permitted.
    fn named(&self, name: &str, action: Action) -> Result<String, Error> {
        let name = TopicName::parse(name)?;
        self.identity.check_name(&name, action)?;
        Ok(name.to_string())
    }

    fn check_groups_feature(&self) -> Result<(), Error> {
        let is_enabled = self.node.uses_all_features() || self.view.has_features(GROUPS);
        if is_enabled { Ok(()) } else { Err(not_enabled(GROUPS, ErrorKind::NotSupported)) }
    }

    fn manage_topic(&self, name: &str, request: ControllerRequest) -> Result<Admitted<'static>, Error> {
        self.named(name, Action::Manage).map(|_| Admitted::Controller(request))
    }

    fn view_cluster<'r>(&self, query: Query<'r>) -> Result<Admitted<'r>, Error> {
        self.identity.check_cluster(Action::View).map(|()| Admitted::Query(query))
    }

    fn manage_cluster(&self, request: ControllerRequest) -> Result<Admitted<'static>, Error> {
        self.identity.check_cluster(Action::Manage).map(|()| Admitted::Controller(request))
    }

    /// The partition that a request names, if the action is permitted on it.
    pub(super) fn locate(&mut self, topic_id: u64, partition: u32, action: Action) -> Result<PartitionId, Error> {
        find_partition(cache::reject(self.identity.topic(self.view, topic_id, action)?)?, partition)
    }

    fn read(&mut self, topic_id: u64, partition: u32, request: PartitionRequest) -> Result<Admitted<'static>, Error> {
        Ok(Admitted::Partition(self.locate(topic_id, partition, Action::Subscribe)?, request))
    }

    fn publish(&mut self, body: &proto::Publish, batch: &Bytes) -> Result<Admitted<'static>, Error> {
        let topic = cache::reject(self.identity.topic(self.view, body.topic_id, Action::Publish)?)?;
        let partition = find_partition(topic, body.partition)?;
        let ack = Ack::try_from(body.ack)
            .map_err(|_| invalid(format!("unknown acknowledgement level {}; expected 0, 1 or 2", body.ack)))?;
        // The node's limits may have been lowered since the topic was configured.
        let max = self.node.topic_limits().max_batch_bytes();
        // A dead letter is larger than its original, and has nowhere else to go.
        let max = if self.source == Source::Broker { max } else { max.min(topic.config.max_batch_bytes) };
        let header = validate(batch, u32::try_from(max).unwrap_or(u32::MAX)).map_err(|error| error.to_error())?;
        // A field that was never filled in: every batch but the first would count as a duplicate.
        if header.producer_id == 0 {
            let message = "producer id 0 is invalid; use -1 for a non-idempotent batch, or the id from InitProducer";
            return Err(Error::new(ErrorKind::BadBatch, message));
        }
        // A gateway has already checked a forwarded batch.
        if self.source == Source::Client && topic.config.timestamps != Timestamps::Append {
            check_compressed_timestamps(&header, batch)?;
        }
        if self.source == Source::Client && topic.kind == TopicKind::Queue {
            work::check_messages(&header, batch)?;
        }
        if ack != Ack::Quorum && header.producer().is_some() {
            return Err(invalid("a batch from an idempotent producer requires acknowledgement level quorum"));
        }
        let (partitioning_version, batch) = (body.partitioning_version, batch.clone());
        Ok(Admitted::Partition(partition, PartitionRequest::Publish { ack, partitioning_version, header, batch }))
    }

    /// Clients choose ids below 2^48, and gateways the ones above.
    pub(super) fn subscription_id(&self, id: u64) -> Result<SubscriptionId, Error> {
        if id != 0 && (id >= FIRST_FORWARDED_SUBSCRIPTION) == (self.source == Source::Gateway) {
            return Ok(SubscriptionId(id));
        }
        let error = invalid(format!("subscription id {id} is not between 1 and 2^48 - 1"));
        Err(error.with_limit(FIRST_FORWARDED_SUBSCRIPTION - 1))
    }

    fn subscribe(&mut self, body: &proto::Subscribe) -> Result<Admitted<'static>, Error> {
        let subscription = self.subscription_id(body.subscription_id)?;
        let partition = self.locate(body.topic_id, body.partition, Action::Subscribe)?;
        let (start, credit, filter) =
            (start(body.start.as_ref())?, body.credit_bytes, Filter::new(body.filter.clone())?);
        Ok(Admitted::Partition(partition, PartitionRequest::Subscribe { subscription, start, credit, filter }))
    }

    fn fetch(&mut self, body: &proto::Fetch) -> Result<Admitted<'static>, Error> {
        let partition = self.locate(body.topic_id, body.partition, Action::Subscribe)?;
        let (max_bytes, max_wait_ms) = (self.long_poll(body.max_bytes, body.max_wait_ms)?, body.max_wait_ms);
        Ok(Admitted::Partition(
            partition,
            PartitionRequest::Fetch { offset: Offset(body.offset), max_bytes, max_wait_ms },
        ))
    }

    /// Checks how long a request wants to wait, and returns the size of its payload.
    fn long_poll(&self, max_bytes: u32, max_wait_ms: u32) -> Result<usize, Error> {
        let limits = &self.node.limits;
        if max_wait_ms > limits.fetch_wait_ms {
            let message = format!("max_wait_ms {max_wait_ms} exceeds the limit of {}", limits.fetch_wait_ms);
            return Err(invalid(message).with_limit(limits.fetch_wait_ms.into()));
        }
        let requested = if max_bytes == 0 { DEFAULT_FETCH_BYTES } else { max_bytes };
        // Half a frame leaves space for the body.
        Ok(requested.min(limits.max_frame_bytes / 2) as usize)
    }
}

/// A gateway serves everything else itself.
fn is_forwardable(request: &Request) -> bool {
    use Request::{
        CommitCursor, CommitOffsets, Credit, DeleteCursor, DeleteGroup, Discard, Lease, LeaveGroup, Publish, Purge,
        Reconcile, Settle, Unsubscribe,
    };
    request.is_read_only()
        || matches!(
            request,
            Publish(..) | Credit(_) | Unsubscribe(_) | CommitCursor(_) | DeleteCursor(_) | Purge(_) | Reconcile(_)
        )
        || matches!(request, Lease(_) | Settle(_) | Discard(_) | LeaveGroup(_) | CommitOffsets(_) | DeleteGroup(_))
        || matches!(request, Request::DeleteOffsets(_) | Request::Cache(_))
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidRequest, message)
}

fn at_most(what: &str, value: u64, max: u64) -> Result<(), Error> {
    if value <= max {
        Ok(())
    } else {
        Err(invalid(format!("{value} {what}; at most {max} are allowed")).with_limit(max))
    }
}

/// How much of a compressed batch is checked.
fn decompression_budget(batch: &Bytes) -> usize {
    (batch.len() * CHECKED_COMPRESSION_RATIO).clamp(CHECKED_DECOMPRESSED_BYTES_MIN, MAX_DECOMPRESSED_BYTES)
}

fn page(limit: u32) -> usize {
    if limit == 0 { PAGE } else { PAGE.min(limit as usize) }
}

fn topology<'r>(body: &'r proto::Topology, limits: &Limits) -> Result<Admitted<'r>, Error> {
    if body.topics.len() > limits.topics_per_request as usize {
        let message = format!("{} topics in one request, at most {}", body.topics.len(), limits.topics_per_request);
        return Err(invalid(message).with_limit(limits.topics_per_request.into()));
    }
    Ok(Admitted::Topology(&body.topics))
}

fn cursor_name(name: &str) -> Result<String, Error> {
    check_cursor_name(name)?;
    Ok(name.to_owned())
}

fn start(start: Option<&proto::StartPosition>) -> Result<Start, Error> {
    Ok(match start.and_then(|start| start.at.as_ref()) {
        None => return Err(invalid("a subscription needs a start position")),
        Some(At::Earliest(_)) => Start::Earliest,
        Some(At::Latest(_)) => Start::Latest,
        Some(At::Offset(offset)) => Start::Offset(Offset(*offset)),
        Some(At::TimestampMs(time)) => Start::Time(WallMs(*time)),
        Some(At::Last(count)) => Start::Last(*count),
        Some(At::Cursor(name)) => Start::Cursor(cursor_name(name)?),
    })
}

/// A lookup by time trusts a batch's max timestamp, and would miss a later record. `validate` checks that only for
/// uncompressed batches. The work here is bounded by the batch's size; what exceeds that, or cannot be decoded, passes.
fn check_compressed_timestamps(header: &BatchHeader, batch: &Bytes) -> Result<(), Error> {
    if header.codec() == Ok(Codec::None) {
        return Ok(());
    }
    let mut budget = decompression_budget(batch);
    let is_later = |record: &RecordRef<'_>| {
        (record.timestamp_ms > header.max_timestamp).then_some((record.index, record.timestamp_ms))
    };
    let Ok(Some((index, timestamp))) = find_record(batch, &mut budget, is_later) else { return Ok(()) };
    let message = format!(
        "record {index} has the timestamp {timestamp}, above the batch's max timestamp {}; set that to the latest \
         record's timestamp",
        header.max_timestamp
    );
    Err(Error::new(ErrorKind::BadBatch, message))
}
