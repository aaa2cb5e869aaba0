//! The supported APIs and versions, request headers, and dispatch.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::api_versions_response::{ApiVersion, FinalizedFeatureKey, SupportedFeatureKey};
use kafka_protocol::messages::{ApiKey, ApiVersionsResponse};
use lockgate_wire::frame::HARD_MAX_FRAME_BYTES;
use lockgate_wire::name::MAX_CLIENT_ID_BYTES;
use lockgate_wire::{OutFrame, proto};

use crate::context::Cx;
use crate::errors::{Code, Fatal, Result};
use crate::handlers::{
    acls, client_quotas, configs, consumer_protocol, epochs, fetch, group_admin, group_offsets, membership, metadata,
    offsets, placement, produce, replicas, sasl, scram_users, share, topic_admin, transactions, unsupported,
};
use crate::reader::{MAX_ANONYMOUS_ITEMS, Reader};
use crate::response::{Body, encode, text};
use crate::topics;

/// An API, and its lowest and highest version.
pub(crate) const APIS: &[(ApiKey, i16, i16)] = &[
    (ApiKey::Produce, 3, 13),
    (ApiKey::Fetch, 4, 18),
    (ApiKey::ListOffsets, 0, 10),
    (ApiKey::Metadata, 0, 13),
    (ApiKey::OffsetCommit, 0, 9),
    (ApiKey::OffsetFetch, 0, 9),
    (ApiKey::FindCoordinator, 0, 6),
    (ApiKey::JoinGroup, 0, 9),
    (ApiKey::Heartbeat, 0, 4),
    (ApiKey::LeaveGroup, 0, 5),
    (ApiKey::SyncGroup, 0, 5),
    (ApiKey::DescribeGroups, 0, 6),
    (ApiKey::ListGroups, 0, 5),
    (ApiKey::SaslHandshake, 0, 1),
    (ApiKey::ApiVersions, 0, 4),
    (ApiKey::CreateTopics, 0, 7),
    (ApiKey::DeleteTopics, 0, 6),
    (ApiKey::DeleteRecords, 0, 2),
    (ApiKey::InitProducerId, 0, 5),
    (ApiKey::OffsetForLeaderEpoch, 2, 4),
    (ApiKey::AddPartitionsToTxn, 0, 3),
    (ApiKey::AddOffsetsToTxn, 0, 4),
    (ApiKey::EndTxn, 0, 5),
    (ApiKey::WriteTxnMarkers, 1, 1),
    (ApiKey::TxnOffsetCommit, 0, 5),
    (ApiKey::DescribeProducers, 0, 0),
    (ApiKey::DescribeTransactions, 0, 0),
    (ApiKey::ListTransactions, 0, 1),
    (ApiKey::DescribeConfigs, 0, 4),
    (ApiKey::AlterConfigs, 0, 2),
    (ApiKey::SaslAuthenticate, 0, 2),
    (ApiKey::CreatePartitions, 0, 3),
    (ApiKey::DeleteGroups, 0, 2),
    (ApiKey::IncrementalAlterConfigs, 0, 1),
    (ApiKey::OffsetDelete, 0, 0),
    (ApiKey::DescribeCluster, 0, 2),
    (ApiKey::DescribeAcls, 0, 3),
    (ApiKey::CreateAcls, 0, 3),
    (ApiKey::DeleteAcls, 0, 3),
    (ApiKey::DescribeUserScramCredentials, 0, 0),
    (ApiKey::AlterUserScramCredentials, 0, 0),
    (ApiKey::DescribeClientQuotas, 0, 1),
    (ApiKey::AlterClientQuotas, 0, 1),
    (ApiKey::DescribeLogDirs, 0, 4),
    (ApiKey::AlterReplicaLogDirs, 1, 2),
    (ApiKey::ElectLeaders, 0, 2),
    (ApiKey::AlterPartitionReassignments, 0, 1),
    (ApiKey::ListPartitionReassignments, 0, 0),
    (ApiKey::ConsumerGroupHeartbeat, 0, 1),
    (ApiKey::ConsumerGroupDescribe, 0, 1),
    (ApiKey::ShareGroupHeartbeat, 1, 1),
    (ApiKey::ShareGroupDescribe, 1, 1),
    (ApiKey::ShareFetch, 1, 2),
    (ApiKey::ShareAcknowledge, 1, 2),
    (ApiKey::DescribeShareGroupOffsets, 0, 1),
    (ApiKey::AlterShareGroupOffsets, 0, 0),
    (ApiKey::DeleteShareGroupOffsets, 0, 0),
];

/// The supported API keys, each with its lowest and highest version.
pub fn versions() -> Vec<(i16, i16, i16)> {
    APIS.iter().map(|&(api, min, max)| (api as i16, min, max)).collect()
}

pub(crate) fn is_produce(request: &[u8]) -> bool {
    request.starts_with(&(ApiKey::Produce as i16).to_be_bytes())
}

/// Whether it is an administrative request that reads this broker's view before any listing has refreshed that.
fn reads_view(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::Metadata
            | ApiKey::DescribeCluster
            | ApiKey::DescribeProducers
            | ApiKey::CreatePartitions
            | ApiKey::ElectLeaders
            | ApiKey::AlterPartitionReassignments
            | ApiKey::ListGroups
            | ApiKey::DeleteGroups
            | ApiKey::ShareGroupDescribe
            | ApiKey::DescribeShareGroupOffsets
            | ApiKey::AlterShareGroupOffsets
            | ApiKey::DeleteShareGroupOffsets
    )
}

/// Whether it fails on a view that may be stale. Clients may not repeat it, so it outlasts a short controller outage.
fn needs_current_view(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::DescribeConfigs
            | ApiKey::DescribeClientQuotas
            | ApiKey::ListPartitionReassignments
            | ApiKey::DescribeAcls
            | ApiKey::DeleteAcls
            | ApiKey::DescribeUserScramCredentials
    )
}

/// Serves one request, and returns its response with the length, if it gets one.
pub(crate) async fn serve(cx: Cx, request: Bytes) -> Result<Option<OutFrame>> {
    if cx.with(|state| state.login.expects_raw_token()) {
        return Ok(frame(BytesMut::new(), vec![sasl::raw_token(&cx, request).await?]));
    }
    let mut reader = Reader::new(request);
    let (key, version, correlation_id) = (reader.i16()?, reader.i16()?, reader.i32()?);
    let mut header = BytesMut::from(&correlation_id.to_be_bytes()[..]);
    let api = ApiKey::try_from(key).map_err(|()| Fatal(format!("Kafka's API {key} is not supported")))?;
    let is_supported = APIS.iter().any(|&(one, min, max)| one == api && (min..=max).contains(&version));
    if !is_supported && api == ApiKey::ApiVersions {
        // In the layout of version 0, which every client can read.
        return Ok(frame(header, api_versions(&cx, 0, Code::UnsupportedVersion.code())?));
    }
    if !is_supported && !(0..=api.valid_versions().max).contains(&version) {
        return Err(Fatal(format!("Kafka's {api:?} version {version} is not supported")));
    }
    let in_request = |Fatal(why)| Fatal(format!("invalid Kafka request {api:?} version {version}: {why}"));
    let client_id = reader.string().map_err(in_request)?;
    (reader.version, reader.is_flexible) = (version, api.request_header_version(version) >= 2);
    reader.tagged_fields().map_err(in_request)?;
    if reader.is_flexible && api != ApiKey::ApiVersions {
        header.put_u8(0);
    }
    cx.with(|state| state.pipelines.is_submitting = is_supported && api == ApiKey::Produce);
    cx.with(|state| state.offset_watch.started(api, cx.clock.now()));
    open_session(&cx, &client_id).await?;
    let (bytes, limit) = (reader.remaining(), cx.ordinary_request_bytes());
    if api != ApiKey::Produce && bytes > limit {
        return Err(in_request(Fatal(format!("it has {bytes} bytes, and only Produce may exceed {limit}"))));
    }
    let is_login = matches!(api, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate);
    let has_namespace = cx.with(|state| state.login.namespace.is_some());
    if !is_login && !has_namespace && topics::namespace(&cx).await.is_err() {
        reader.max_items = MAX_ANONYMOUS_ITEMS;
    } else if is_supported && reads_view(api) {
        topics::refresh_view(&cx).await;
    } else if is_supported && needs_current_view(api) {
        topics::confirm_view(&cx).await;
    }
    let body = match api {
        _ if !is_supported => unsupported::reject(api, &mut reader),
        // The frequent ones avoid the allocation for the largest state of all the others.
        ApiKey::Produce => produce::produce(&cx, &mut reader).await,
        ApiKey::Fetch => fetch::fetch(&cx, &mut reader).await,
        _ => Box::pin(dispatch(&cx, api, &mut reader, &client_id)).await,
    };
    if api == ApiKey::AddOffsetsToTxn && cx.with(|state| state.backlog.is_librdkafka) {
        cx.with(|state| state.offset_watch.added(cx.clock.now()));
    }
    Ok(frame(header, body.map_err(in_request)?))
}

async fn open_session(cx: &Cx, client_id: &str) -> Result<()> {
    if cx.with(|state| state.hello.is_some()) {
        return Ok(());
    }
    let client_id = client_id[..client_id.floor_char_boundary(MAX_CLIENT_ID_BYTES)].to_owned();
    let hello = proto::Hello {
        client_id,
        client_name: "kafka".into(),
        features: lockgate_wire::op::ACCEPTS_GAPS,
        max_frame_bytes: HARD_MAX_FRAME_BYTES,
        ..Default::default()
    };
    let response = cx.call(hello).await.map_err(|error| Fatal(error.message))?;
    cx.with(|state| state.hello = Some(response));
    Ok(())
}

async fn dispatch(cx: &Cx, api: ApiKey, request: &mut Reader, client_id: &str) -> Result<Body> {
    match api {
        ApiKey::ApiVersions => api_versions(cx, request.version, 0),
        ApiKey::SaslHandshake => sasl::handshake(cx, request),
        ApiKey::SaslAuthenticate => sasl::authenticate(cx, request).await,
        ApiKey::Metadata => metadata::metadata(cx, request).await,
        ApiKey::DescribeCluster => metadata::describe_cluster(cx, request).await,
        ApiKey::FindCoordinator => metadata::find_coordinator(cx, request).await,
        ApiKey::InitProducerId => transactions::producer::init_producer_id(cx, request).await,
        ApiKey::AddPartitionsToTxn => transactions::producer::add_partitions(cx, request).await,
        ApiKey::AddOffsetsToTxn => transactions::producer::add_offsets(cx, request).await,
        ApiKey::TxnOffsetCommit => transactions::producer::commit_offsets_in_transaction(cx, request).await,
        ApiKey::EndTxn => transactions::producer::end(cx, request).await,
        ApiKey::ListTransactions => transactions::admin::list(cx, request).await,
        ApiKey::DescribeTransactions => transactions::admin::describe(cx, request).await,
        ApiKey::DescribeProducers => transactions::admin::describe_producers(cx, request).await,
        ApiKey::WriteTxnMarkers => transactions::admin::write_markers(cx, request).await,
        ApiKey::ListOffsets => offsets::list_offsets(cx, request).await,
        ApiKey::OffsetForLeaderEpoch => epochs::end_offsets(cx, request).await,
        ApiKey::DeleteRecords => offsets::delete_records(cx, request).await,
        ApiKey::JoinGroup => membership::join(cx, request, client_id).await,
        ApiKey::SyncGroup => membership::sync(cx, request).await,
        ApiKey::Heartbeat => membership::heartbeat(cx, request).await,
        ApiKey::LeaveGroup => membership::leave(cx, request).await,
        ApiKey::ConsumerGroupHeartbeat => consumer_protocol::heartbeat(cx, request, client_id).await,
        ApiKey::ConsumerGroupDescribe => consumer_protocol::describe(cx, request).await,
        ApiKey::ShareGroupHeartbeat => share::members::heartbeat(cx, request, client_id).await,
        ApiKey::ShareGroupDescribe => share::members::describe(cx, request).await,
        ApiKey::ShareFetch | ApiKey::ShareAcknowledge => share::serve(cx, request, api == ApiKey::ShareFetch).await,
        ApiKey::DescribeShareGroupOffsets => share::offsets::describe(cx, request).await,
        ApiKey::AlterShareGroupOffsets => share::offsets::alter(cx, request).await,
        ApiKey::DeleteShareGroupOffsets => share::offsets::delete(cx, request).await,
        ApiKey::OffsetCommit => group_offsets::commit(cx, request).await,
        ApiKey::OffsetFetch => group_offsets::fetch(cx, request).await,
        ApiKey::OffsetDelete => group_offsets::delete(cx, request).await,
        ApiKey::ListGroups => group_admin::list(cx, request).await,
        ApiKey::DescribeGroups => group_admin::describe(cx, request).await,
        ApiKey::DeleteGroups => group_admin::delete(cx, request).await,
        ApiKey::CreateTopics => topic_admin::create(cx, request).await,
        ApiKey::DeleteTopics => topic_admin::delete(cx, request).await,
        ApiKey::CreatePartitions => topic_admin::create_partitions(cx, request).await,
        ApiKey::DescribeConfigs => configs::describe(cx, request).await,
        ApiKey::AlterConfigs => configs::alter(cx, request).await,
        ApiKey::IncrementalAlterConfigs => configs::alter_incrementally(cx, request).await,
        ApiKey::DescribeAcls => acls::describe(cx, request).await,
        ApiKey::CreateAcls => acls::create(cx, request).await,
        ApiKey::DeleteAcls => acls::delete(cx, request).await,
        ApiKey::DescribeUserScramCredentials => scram_users::describe(cx, request).await,
        ApiKey::AlterUserScramCredentials => scram_users::alter(cx, request).await,
        ApiKey::DescribeClientQuotas => client_quotas::describe(cx, request).await,
        ApiKey::AlterClientQuotas => client_quotas::alter(cx, request).await,
        ApiKey::DescribeLogDirs => replicas::describe_log_dirs(cx, request).await,
        ApiKey::AlterReplicaLogDirs => replicas::alter_log_dirs(cx, request).await,
        ApiKey::ElectLeaders => placement::elections::elect(cx, request).await,
        ApiKey::AlterPartitionReassignments => placement::reassignments::alter(cx, request).await,
        ApiKey::ListPartitionReassignments => placement::reassignments::list(cx, request).await,
        _ => unsupported::reject(api, request),
    }
}

fn api_versions(cx: &Cx, version: i16, error_code: i16) -> Result<Body> {
    let apis = APIS.iter().map(|&(api, min, max)| {
        // Some librdkafka versions silently send uncompressed batches unless Produce is advertised from version 0.
        let min = if api == ApiKey::Produce { 0 } else { min };
        ApiVersion::default().with_api_key(api as i16).with_min_version(min).with_max_version(max)
    });
    let mut response = ApiVersionsResponse::default().with_error_code(error_code).with_api_keys(apis.collect());
    // This selects the protocol of KIP-890 in the clients that have it.
    if version >= 3 && transactions::is_enabled(cx) {
        let name = text("transaction.version");
        let supported = SupportedFeatureKey::default().with_name(name.clone()).with_min_version(1).with_max_version(2);
        let level = FinalizedFeatureKey::default().with_name(name).with_min_version_level(2).with_max_version_level(2);
        (response.supported_features, response.finalized_features) = (vec![supported], vec![level]);
        response.finalized_features_epoch = 1;
    }
    encode(&response, version)
}

fn frame(header: BytesMut, body: Body) -> Option<OutFrame> {
    let length = header.len() + body.iter().map(Bytes::len).sum::<usize>();
    let head = [&(length as u32).to_be_bytes()[..], &header].concat().into();
    (!body.is_empty()).then_some(OutFrame { head, payload: body })
}
