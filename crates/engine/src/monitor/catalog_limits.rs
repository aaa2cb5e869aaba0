//! Measures the catalog's limits, and the node's limit on replicas.

use lockgate_catalog::limits::{
    MAX_AMQP_BYTES, MAX_BINDINGS, MAX_CERTIFICATE_RULES, MAX_EXCHANGES, MAX_PARTITIONS, MAX_PRINCIPALS, MAX_ROLES,
    MAX_TENANTS,
};
use lockgate_engine_base::api::metrics::{Limit, LimitUse};
use lockgate_engine_base::runtime::Env;

const REPLICAS: Limit = Limit {
    name: "replicas",
    what: "replicas that this node has memory for",
    remedy: "delete unused topics or queues, add brokers, or restart it with more memory",
};

pub(crate) fn measure(env: &Env, limits: &mut LimitUse) {
    let view = &env.view;
    let access = &view.access;
    // The limit of topics equals that of partitions, which is reached first.
    let all = [
        ("partitions", "partitions of all topics and queues", view.partition_count(), MAX_PARTITIONS),
        ("principals", "users and API keys", access.principals().len(), MAX_PRINCIPALS),
        ("roles", "roles", access.roles.len(), MAX_ROLES),
        ("tenants", "tenants", access.tenants.len(), MAX_TENANTS),
        ("certificate_rules", "certificate rules", access.certificate_rules.len(), MAX_CERTIFICATE_RULES),
        ("exchanges", "exchanges", view.amqp.exchange_count(), MAX_EXCHANGES),
        ("bindings", "bindings", view.amqp.binding_count(), MAX_BINDINGS),
        ("amqp_bytes", "bytes of AMQP's definitions", view.amqp.bytes(), MAX_AMQP_BYTES),
    ];
    for (name, what, used, max) in all {
        limits.add(Limit { name, what, remedy: "delete unused ones" }, used, max);
    }
    if env.limits_replicas() {
        limits.add(REPLICAS, view.load(env.node.node).held, env.node.limits.cache_memory.replica_capacity() as usize);
    }
}
