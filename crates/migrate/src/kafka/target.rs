//! The Lockgate cluster that receives the copy.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use lockgate_client::core::Resend;
use lockgate_client::{Client, ClientError, ErrorKind};
use lockgate_wire::name::TopicName;
use lockgate_wire::op::Body;
use lockgate_wire::proto::{self, MirrorProgress};

use crate::concurrently;
use crate::fault::{Cause, Fault, Result};
use crate::kafka::Selection;
use crate::login::Login;

/// For a check without a target.
pub(crate) const DEFAULT_NAMESPACE: &str = "default/default/";
/// The setting that makes a stream a mirror.
pub(crate) const MIRROR: &str = "mirror";
/// A request's timeout also allows for sending all appends in flight at this rate.
const SLOW_LINK_BYTES_PER_MS: u64 = 128;

/// One namespace of the target.
pub struct Target {
    pub(crate) client: Client,
    /// `TENANT/NAMESPACE/`.
    pub(crate) namespace: String,
    pub(crate) login: Login,
    /// Whether applications need credentials. It starts as whether the copier has used some.
    pub requires_login: bool,
    pub(crate) timeout: Duration,
    /// The bytes of the appends in flight.
    appending: Cell<u64>,
}

/// An append's part of [`Target::appending`].
struct InFlight<'a>(&'a Cell<u64>, u64);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - self.1);
    }
}

/// The identity of a mirror's source, or `None` for any other topic.
pub(crate) fn mirrored(topic: &proto::DescribeTopicOk) -> Option<&str> {
    topic
        .settings
        .iter()
        .find(|setting| setting.name == MIRROR && setting.value != "none")
        .map(|setting| &*setting.value)
}

/// `None` if the copier's login on the target lacks the permission.
pub(crate) fn if_allowed<T>(result: Result<T>) -> Result<Option<T>> {
    if let Err(Fault { cause: Cause::Client(error), .. }) = &result
        && matches!(&**error, ClientError::Refused(error) if error.kind == ErrorKind::Forbidden)
    {
        return Ok(None);
    }
    result.map(Some)
}

impl Target {
    /// `namespace` is `NAMESPACE` in the login's tenant, or `TENANT/NAMESPACE`.
    pub async fn new(client: Client, namespace: &str, timeout: Duration) -> std::result::Result<Self, ClientError> {
        let login = Login::read(&client).await?;
        let tenant = &login.tenant;
        let namespace =
            if namespace.contains('/') { format!("{namespace}/") } else { format!("{tenant}/{namespace}/") };
        TopicName::parse(&format!("{namespace}topic"))
            .map_err(|error| ClientError::InvalidArgument(format!("invalid namespace: {}", error.message)))?;
        Ok(Self { client, namespace, requires_login: !login.is_anonymous, login, timeout, appending: Cell::new(0) })
    }

    pub(crate) fn full_name(&self, topic: &str) -> String {
        format!("{}{topic}", self.namespace)
    }

    /// A request waits behind the appends in flight.
    fn request_timeout(&self) -> Duration {
        self.timeout + Duration::from_millis(self.appending.get() / SLOW_LINK_BYTES_PER_MS)
    }

    /// Sends a request that is idempotent or conditional.
    pub(crate) async fn call<A: Body>(&self, request: &impl Body) -> std::result::Result<A, ClientError> {
        Ok(self.client.request(request, self.request_timeout(), Resend::Safe).await?.0)
    }

    pub(crate) async fn describe(&self, topic: &str) -> Result<Option<proto::DescribeTopicOk>> {
        match self.call(&proto::DescribeTopic { name: self.full_name(topic) }).await {
            Err(ClientError::NotFound(_)) => Ok(None),
            described => Ok(Some(described?)),
        }
    }

    /// The selected mirrors whose names pass the filter, with those names.
    pub(crate) async fn mirrors(
        &self,
        selection: &Selection,
        filter: impl Fn(&str) -> bool,
    ) -> Result<Vec<(String, proto::DescribeTopicOk)>> {
        let mut streams = self.streams(|name| selection.includes(name) && filter(name)).await?;
        streams.retain(|(_, topic)| mirrored(topic).is_some());
        Ok(streams)
    }

    /// The streams whose names pass the filter, with those names.
    pub(crate) async fn streams(&self, filter: impl Fn(&str) -> bool) -> Result<Vec<(String, proto::DescribeTopicOk)>> {
        let topics = self.client.admin().list_topics().await?;
        let streams = topics.iter().filter(|topic| topic.kind() == proto::TopicKind::Stream);
        let names = streams.filter_map(|topic| topic.name.strip_prefix(&self.namespace));
        let found = names
            .filter(|name| filter(name))
            .map(async |name| Ok(self.describe(name).await?.map(|topic| (name.to_owned(), topic))));
        concurrently(found).await.into_iter().filter_map(Result::transpose).collect()
    }

    /// Opens a mirror to producers, and changes these settings in the same step.
    pub(crate) async fn open(&self, topic: &str, topic_id: u64, mut set: BTreeMap<String, String>) -> Result<()> {
        let current = self.describe(topic).await?.filter(|current| current.topic_id == topic_id);
        let current = current.ok_or_else(|| Fault::lasting("the mirror was deleted", "run `migrate copy` again"))?;
        set.insert(MIRROR.into(), String::new());
        self.client.admin().alter_topic(&current.name, set, Some(current.version)).await?;
        Ok(())
    }
}

/// A partition of the target.
#[derive(Clone, Copy)]
pub(crate) struct Mirror<'a> {
    pub(crate) target: &'a Target,
    pub(crate) topic_id: u64,
    pub(crate) partition: u32,
}

impl Mirror<'_> {
    pub(crate) async fn offsets(self, timestamp_ms: Option<i64>) -> Result<proto::ListOffsetsOk> {
        let Self { target, topic_id, partition } = self;
        Ok(target.call(&proto::ListOffsets { topic_id, partition, timestamp_ms, ..Default::default() }).await?)
    }

    /// Stores the progress if there is one, and returns what is stored.
    pub(crate) async fn checkpoint(self, progress: Option<MirrorProgress>) -> Result<Option<MirrorProgress>> {
        let Self { target, topic_id, partition } = self;
        let stored: proto::CheckpointMirrorOk =
            target.call(&proto::CheckpointMirror { topic_id, partition, progress }).await?;
        Ok(stored.progress)
    }

    pub(crate) async fn append(self, offsets: &Range<u64>, batches: Bytes) -> Result<()> {
        let Self { target, topic_id, partition } = self;
        let request = proto::AppendMirror { topic_id, partition, offset: offsets.start, end_offset: offsets.end };
        let in_flight = InFlight(&target.appending, batches.len() as u64);
        target.appending.set(target.appending.get() + in_flight.1);
        let (proto::AppendMirrorOk {}, _) =
            target.client.request_with(&request, batches, target.request_timeout(), Resend::Safe).await?;
        Ok(())
    }

    pub(crate) async fn purge(self, before: u64) -> Result<()> {
        let Self { target, topic_id, partition } = self;
        target.call::<proto::PurgeOk>(&proto::Purge { topic_id, partition, before: Some(before) }).await?;
        Ok(())
    }

    /// The batches from an offset below the end, and the offset after them.
    pub(crate) async fn fetch(self, offset: u64, max_bytes: u32) -> Result<(Bytes, u64)> {
        let Self { target, topic_id, partition } = self;
        let request = proto::Fetch { topic_id, partition, offset, max_bytes, ..Default::default() };
        let (fetched, batches): (proto::FetchOk, _) =
            target.client.request(&request, target.request_timeout(), Resend::Safe).await?;
        if fetched.next_offset <= offset {
            return Err(Fault::transient(format!("the target returns no records at offset {offset}")));
        }
        Ok((batches, fetched.next_offset))
    }
}
