//! The names that applications use, where those are not valid native names: AMQP queue names and Kafka group ids.
//!
//! The name of a request's object is converted without a lookup, so its error does not reveal what exists.

use std::collections::BTreeMap;

use lockgate_catalog::access::Grant;
use lockgate_catalog::amqp::topic_name;
use lockgate_catalog::{ClusterView, group_id};
use lockgate_client::Client;
use lockgate_wire::TopicName;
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

/// Resolves an AMQP name in `dead_letter`. Unless the caller can see that queue, the broker reports the invalid setting.
pub(crate) async fn settings(client: &Client, mut settings: BTreeMap<String, String>) -> BTreeMap<String, String> {
    if let Some(value) = settings.get_mut("dead_letter").filter(|value| TopicName::parse(value).is_err()) {
        let stored = topic(value);
        if !stored.is_empty() && client.topology(&stored).await.is_ok() {
            *value = stored;
        }
    }
    settings
}

/// Replaces the AMQP queue names and Kafka group ids in grants with stored names. Any other text stays as it is.
pub fn stored_grants(grants: &[String]) -> Vec<String> {
    grants.iter().map(|grant| stored_grant(grant).unwrap_or_else(|| grant.clone())).collect()
}

fn stored_grant(grant: &str) -> Option<String> {
    let (action, object) = grant.split_once(':')?;
    let (kind, target) = object.split_once(':')?;
    let [tenant, namespace, name] = split(target);
    // A list in place of one grant has to remain an error, so a name with a separator needs its full namespace.
    let is_list = name.contains([',', ';', ' ']) && (target.matches('/').count() < 2 || name.contains(":topic:"));
    let is_mistyped = is_list || name.is_empty() || name.trim() != name || name.contains(char::is_control);
    if is_mistyped || Grant::parse(grant).is_ok() {
        return None;
    }
    let stored = match (kind, name.split_once('*')) {
        _ if name.len() > lockgate_wire::name::MAX_NAME_BYTES => return None,
        ("topic", None) => topic_in(tenant, namespace, name),
        ("group", None) => group_in(tenant, namespace, name),
        // Only the escaping of ids preserves prefixes. For queues, `a:*` would also cover `a_b`.
        ("group", Some((prefix, ""))) => group_in(tenant, namespace, prefix) + "*",
        _ => return None,
    };
    Some(format!("{action}:{kind}:{stored}")).filter(|grant| Grant::parse(grant).is_ok())
}

/// Further slashes belong to the last part.
fn split(text: &str) -> [&str; 3] {
    text.splitn(3, '/').fold([DEFAULT_PART; 3], |[_, tenant, namespace], name| [tenant, namespace, name])
}
