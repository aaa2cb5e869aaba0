//! Rejects new records of a tenant that is at its quota of stored bytes.

use bytes::Bytes;
use lockgate_catalog::TopicView;
use lockgate_catalog::access::tenant::tenant_of;
use lockgate_wire::Error;
use lockgate_wire::batch::find_record;

use crate::admission::decompression_budget;
use crate::api::{Origin, ReplyTo};
use crate::runtime::Env;

/// Dead letters and redrives, which brokers publish, only move data. Tombstones delete it.
pub(super) fn refusal(env: &Env, topic: Option<&TopicView>, origin: Origin, batch: &Bytes) -> Option<Error> {
    let topic = topic.filter(|_| !env.full_tenants.is_empty() && matches!(origin.reply_to, ReplyTo::Session(_)))?;
    let error = env.full_tenants.get(tenant_of(&topic.name)?)?;
    let value = || find_record(batch, &mut decompression_budget(batch), |record| record.value.map(drop));
    (!topic.config.compacts() || !matches!(value(), Ok(None))).then(|| error.clone())
}
