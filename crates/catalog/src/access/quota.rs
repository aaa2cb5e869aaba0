//! The quotas of tenants and principals.

use std::collections::BTreeMap;

use lockgate_wire::group::GROUPS_TOPIC;
use lockgate_wire::name::shown;
use lockgate_wire::{Error, ErrorKind, Reason, proto, value};

use super::holder::Holder;
use super::tenant::tenant_of;
use crate::ClusterView;

/// Limits by [`Quota::name`].
pub type Quotas = BTreeMap<String, u64>;

/// Below this rate, a single batch would stall a tenant for hours.
const MIN_RATE: u64 = 1_000;

/// Something whose use can be limited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Quota {
    /// Bytes per second into its topics.
    PublishRate,
    /// Bytes per second out of them.
    ReadRate,
    /// Their size, without replication.
    StoredBytes,
    /// Their partitions.
    Partitions,
    /// Its principals' connections.
    Connections,
}

impl Quota {
    /// Every quota.
    pub const ALL: [Self; 5] =
        [Self::PublishRate, Self::ReadRate, Self::StoredBytes, Self::Partitions, Self::Connections];

    /// Those that a user or an API key can have.
    pub const OF_PRINCIPALS: [Self; 3] = [Self::PublishRate, Self::ReadRate, Self::Connections];

    /// Its stable name.
    pub fn name(self) -> &'static str {
        match self {
            Self::PublishRate => "publish_rate",
            Self::ReadRate => "read_rate",
            Self::StoredBytes => "stored_bytes",
            Self::Partitions => "partitions",
            Self::Connections => "connections",
        }
    }

    /// The quota with this name.
    pub fn parse(name: &str) -> Result<Self, Error> {
        Self::ALL.into_iter().find(|quota| quota.name() == name).ok_or_else(|| {
            invalid(format!("there is no quota {}; allowed: {}", shown(name), Self::ALL.map(Self::name).join(", ")))
        })
    }

    /// Parses a limit as people write it. `None`: unlimited.
    pub fn parse_limit(self, text: &str) -> Result<Option<u64>, Error> {
        let (limit, form) = match self {
            _ if text.is_empty() || value::is_unlimited(text) => return Ok(None),
            Self::PublishRate | Self::ReadRate => (value::size(text.trim_end_matches("/s")), "a rate such as 10MiB/s"),
            Self::StoredBytes => (value::size(text), "a size such as 50GiB"),
            Self::Partitions | Self::Connections => (value::count(text), "a whole number"),
        };
        limit.map(Some).ok_or_else(|| invalid(format!("{} = {}: expected {form}, or none", self.name(), shown(text))))
    }

    /// The error for a request that a hard limit rejects.
    pub fn exceeded(self, holder: Holder<'_>, used: u64, limit: u64) -> Error {
        let (kind, remedy) = match self {
            Self::StoredBytes => (
                ErrorKind::QuotaExceeded,
                "purge or delete topics, settle messages, set segment_ms on queues, delete keys",
            ),
            Self::Partitions => (ErrorKind::QuotaExceeded, "ask for fewer, delete topics"),
            Self::Connections => (ErrorKind::LimitReached, "close connections"),
            Self::PublishRate | Self::ReadRate => (ErrorKind::LimitReached, "slow down"),
        };
        let message = format!(
            "{holder} uses {used} of its {} quota of {limit}; {remedy}, or have an operator run {}",
            self.name(),
            holder.command(self)
        );
        let error = Error::new(kind, message).with_limit(limit);
        if self == Self::Connections { error.with_reason(Reason::ConnectionQuota) } else { error }
    }
}

/// A change of quotas, in its stored form.
#[derive(Clone, PartialEq, prost::Message)]
pub struct QuotaChange {
    /// The request.
    #[prost(message, required, tag = "1")]
    pub request: proto::ChangeQuota,
}

// The generated message has no floating-point field, but derives only `PartialEq`.
impl Eq for QuotaChange {}

impl From<proto::ChangeQuota> for QuotaChange {
    fn from(request: proto::ChangeQuota) -> Self {
        Self { request }
    }
}

impl QuotaChange {
    /// Changes the limits of the tenant or the principal.
    pub fn apply(&self, quotas: &mut Quotas) -> Result<(), Error> {
        for name in &self.request.remove {
            quotas.remove(self.parse(name)?.name());
        }
        for (name, &limit) in &self.request.set {
            if matches!(self.parse(name)?, Quota::PublishRate | Quota::ReadRate) && limit < MIN_RATE {
                let message = format!("{name} = {limit}: a rate must be at least {MIN_RATE} bytes per second, or none");
                return Err(invalid(message).with_limit(MIN_RATE));
            }
            quotas.insert(name.clone(), limit);
        }
        Ok(())
    }

    fn parse(&self, name: &str) -> Result<Quota, Error> {
        let quota = Quota::parse(name)?;
        if self.request.principal.is_none() || Quota::OF_PRINCIPALS.contains(&quota) {
            return Ok(quota);
        }
        let allowed = Quota::OF_PRINCIPALS.map(Quota::name).join(", ");
        Err(invalid(format!("only a tenant has the quota {name}; allowed for users and API keys: {allowed}")))
    }
}

/// The partitions of a tenant's topics.
pub fn partitions_of(view: &ClusterView, tenant: &str) -> u64 {
    let prefix = format!("{tenant}/");
    let topics = view.topics_after(&prefix).take_while(|topic| topic.name.starts_with(&prefix));
    topics.filter(|topic| !topic.is_system()).map(|topic| topic.partitions.len() as u64).sum()
}

/// Checks that a topic's tenant may have this many more partitions.
pub(crate) fn check_partitions(view: &ClusterView, topic: &str, added: usize) -> Result<(), Error> {
    let Some(name) = tenant_of(topic).filter(|_| topic != GROUPS_TOPIC) else { return Ok(()) };
    let limit = view.access.tenants.get(name).and_then(|tenant| tenant.quotas.get(Quota::Partitions.name()));
    match limit.map(|limit| (partitions_of(view, name), *limit)) {
        Some((used, limit)) if used + added as u64 > limit => {
            let mut error = Quota::Partitions.exceeded(Holder::Tenant(name), used, limit);
            error.message.insert_str(0, &format!("cannot add {added} partitions: "));
            Err(error)
        }
        _ => Ok(()),
    }
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidSetting, message)
}
