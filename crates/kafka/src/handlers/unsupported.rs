//! Error responses for the client APIs that Lockgate lacks. Clients would retry a closed connection without end.

use bytes::BufMut;
use kafka_protocol::messages::{self as kafka, ApiKey};

use crate::errors::{Code, Fatal, Result};
use crate::reader::{ByTopic, Reader};
use crate::response::{Body, Writer, encode, text, topic_name};

/// `UNSUPPORTED_VERSION`, which clients do not retry.
const ERROR: i16 = 35;

fn reason(api: ApiKey) -> String {
    format!("Lockgate does not support {api:?}; see \"Kafka clients\" in its manual")
}

pub(crate) fn reject(api: ApiKey, request: &mut Reader) -> Result<Body> {
    // The versions that Kafka 4 removed from these APIs have the layout of their successors.
    let (version, why) = (request.version.max(api.valid_versions().min), Some(text(reason(api))));
    macro_rules! failed {
        ($response:ident $(, $why:ident)?) => {
            encode(&kafka::$response::default().with_error_code(ERROR)$(.with_error_message($why))?, version)
        };
    }
    macro_rules! each_failed {
        ($response:ident.$list:ident, $names:expr, $item:ty, $name:ident) => {{
            let item = |name: String| <$item>::default().$name(text(name).into()).with_error_code(ERROR);
            encode(&kafka::$response::default().$list($names.into_iter().map(item).collect()), version)
        }};
    }
    match api {
        ApiKey::ShareGroupHeartbeat => failed!(ShareGroupHeartbeatResponse, why),
        ApiKey::ShareFetch => failed!(ShareFetchResponse, why),
        ApiKey::ShareAcknowledge => failed!(ShareAcknowledgeResponse, why),
        ApiKey::UpdateFeatures => failed!(UpdateFeaturesResponse, why),
        ApiKey::UnregisterBroker => failed!(UnregisterBrokerResponse, why),
        ApiKey::AddRaftVoter => failed!(AddRaftVoterResponse, why),
        ApiKey::RemoveRaftVoter => failed!(RemoveRaftVoterResponse, why),
        ApiKey::DescribeQuorum => failed!(DescribeQuorumResponse),
        ApiKey::AddPartitionsToTxn => failed!(AddPartitionsToTxnResponse),
        ApiKey::ListTransactions => failed!(ListTransactionsResponse),
        ApiKey::CreateDelegationToken => failed!(CreateDelegationTokenResponse),
        ApiKey::RenewDelegationToken => failed!(RenewDelegationTokenResponse),
        ApiKey::ExpireDelegationToken => failed!(ExpireDelegationTokenResponse),
        ApiKey::DescribeDelegationToken => failed!(DescribeDelegationTokenResponse),
        ApiKey::GetTelemetrySubscriptions => failed!(GetTelemetrySubscriptionsResponse),
        ApiKey::PushTelemetry => failed!(PushTelemetryResponse),
        ApiKey::ListConfigResources => failed!(ListConfigResourcesResponse),
        ApiKey::ShareGroupDescribe => each_failed!(
            ShareGroupDescribeResponse.with_groups,
            request.array(Reader::string)?,
            kafka::share_group_describe_response::DescribedGroup,
            with_group_id
        ),
        ApiKey::DescribeTopicPartitions => {
            let topic = kafka::describe_topic_partitions_response::DescribeTopicPartitionsResponseTopic::default()
                .with_error_code(ERROR);
            let topics = request.structs(|one| Ok(topic.clone().with_name(Some(topic_name(one.string()?)))))?;
            encode(&kafka::DescribeTopicPartitionsResponse::default().with_topics(topics), version)
        }
        _ => reject_partitions(api, request),
    }
}

/// Topics with plain arrays of partition numbers.
fn numbers(request: &mut Reader) -> Result<ByTopic<()>> {
    request.structs(|topic| Ok((topic.string()?, topic.array(|one| Ok((one.i32()?, ())))?)))
}

/// Responses with an error for each requested partition.
fn reject_partitions(api: ApiKey, request: &mut Reader) -> Result<Body> {
    let version = request.version;
    // The partitions, the first version that starts with a throttle time, and the empty fields after each error.
    let (topics, throttled_from, rest): (_, _, &[u8]) = match api {
        ApiKey::Produce if version < 3 => {
            if let (0, _timeout_ms) = (request.i16()?, request.i32()?) {
                return Err(Fatal(
                    "its record format is not supported; configure the client for Kafka 0.11 or later".into(),
                ));
            }
            (request.topics(|one| one.bytes().map(drop))?, i16::MAX, if version < 2 { &[0xff; 8] } else { &[0xff; 16] })
        }
        ApiKey::Fetch if version < 4 => {
            let _limits = (request.fixed(12)?, request.since(3, Reader::i32)?);
            (request.topics(|one| one.fixed(12).map(drop))?, 1, &[0; 12])
        }
        ApiKey::OffsetForLeaderEpoch if version < 2 => {
            (request.topics(|one| one.i32().map(drop))?, 2, if version < 1 { &[0xff; 8] } else { &[0xff; 12] })
        }
        ApiKey::AlterReplicaLogDirs => {
            (request.structs(|one| one.string().and_then(|_path| numbers(one)))?.concat(), 0, &[])
        }
        _ => return Err(Fatal("it is not supported".into())),
    };
    let error = if api == ApiKey::Produce { Code::UnsupportedForMessageFormat.code() } else { ERROR };
    let mut out = if version >= throttled_from { Writer::unthrottled(request.is_flexible) } else { Writer::new(false) };
    out.structs(topics, |out, (name, partitions)| {
        out.string(&name);
        out.structs(partitions, |out, (index, ())| {
            if api == ApiKey::OffsetForLeaderEpoch {
                out.bytes.put_i16(error);
                out.bytes.put_i32(index);
            } else {
                out.bytes.put_i32(index);
                out.bytes.put_i16(error);
            }
            out.bytes.put_slice(rest);
        });
    });
    // Produce has its throttle time at the end.
    if api == ApiKey::Produce && version > 0 {
        out.bytes.put_i32(0);
    }
    out.end_struct();
    Ok(out.finish())
}
