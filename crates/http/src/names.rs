//! The names that applications use, where those are not valid native names: AMQP queue names and Kafka group ids.
//!
//! A request's name is converted without a lookup, so its error does not reveal what exists.

use lockgate_catalog::amqp::topic_name;
use lockgate_catalog::{ClusterView, group_id};
use lockgate_wire::amqp::MAX_NAME_BYTES;
use lockgate_wire::name::{DEFAULT_PART, check_tenant_name};

/// The full name of a topic, or of the topic of an AMQP queue.
pub(crate) fn topic_in(tenant: &str, namespace: &str, name: &str) -> String {
    if check_tenant_name(name).is_ok() || !(1..=MAX_NAME_BYTES).contains(&name.len()) {
        return format!("{tenant}/{namespace}/{name}");
    }
    topic_name(&format!("{tenant}/{namespace}"), name)
}

/// The same for a name that may start with its namespace and tenant. An empty name stays empty.
pub(crate) fn topic(text: &str) -> String {
    let [tenant, namespace, name] = split(text);
    if name.is_empty() { text.to_owned() } else { topic_in(tenant, namespace, name) }
}

/// The full name of a consumer group, given its name or its Kafka id.
pub(crate) fn group_in(tenant: &str, namespace: &str, id: &str) -> String {
    format!("{tenant}/{namespace}/{}", group_id::to_name(id))
}

/// The same for a name that may start with its namespace and tenant.
pub(crate) fn group(text: &str) -> String {
    let [tenant, namespace, id] = split(text);
    group_in(tenant, namespace, id)
}

/// The AMQP name of the topic with this full name, if it differs.
pub(crate) fn amqp_name(view: &ClusterView, topic: &str) -> Option<String> {
    let name = &view.topic_by_name(topic)?.amqp.as_ref()?.queue.name;
    (name != split(topic)[2]).then(|| name.clone())
}

/// The Kafka id of the group with this full name, if it differs.
pub(crate) fn kafka_id(group: &str) -> Option<String> {
    let id = group_id::of_name(group);
    (id != split(group)[2]).then_some(id)
}

/// Further slashes belong to the last part.
fn split(text: &str) -> [&str; 3] {
    text.splitn(3, '/').fold([DEFAULT_PART; 3], |[_, tenant, namespace], name| [tenant, namespace, name])
}
