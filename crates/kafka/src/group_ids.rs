//! The [group ids](lockgate_catalog::group_id) of a Kafka login, as full group names.

use lockgate_catalog::ClusterView;
use lockgate_catalog::defaults::KAFKA_DEFAULTS;
pub(crate) use lockgate_catalog::group_id::ESCAPED;
use lockgate_catalog::group_id::{escape, unescape};
use lockgate_wire::TopicName;
use lockgate_wire::name::DEFAULT_PART;

use crate::errors::NativeResult;
use crate::topics::Namespace;

pub(crate) fn to_native(view: &ClusterView, namespace: &Namespace, id: &str) -> NativeResult<TopicName> {
    match TopicName::parse(&namespace.full(id)) {
        Ok(name) if id.matches('/').count() != 1 || is_released_form(view, namespace) => Ok(name),
        _ => TopicName::parse(&namespace.full(&escape(id))),
    }
}

/// Earlier releases read `a/b` as a group in the default tenant's namespace `a`.
fn is_released_form(view: &ClusterView, login: &Namespace) -> bool {
    view.defaults_version < KAFKA_DEFAULTS && login.0.split('/').next() == Some(DEFAULT_PART)
}

/// The id under which a group is listed, if it is in this namespace. A shortened id is listed by its native name.
pub(crate) fn to_kafka(view: &ClusterView, namespace: &Namespace, full: &str) -> Option<String> {
    let name = namespace.own(full)?;
    let leads_back = |id: &String| to_native(view, namespace, id).is_ok_and(|native| native.as_str() == full);
    Some(unescape(name).filter(leads_back).unwrap_or_else(|| name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip(id: &str) -> (String, Option<String>) {
        let (view, namespace) = (ClusterView::default(), Namespace("t/n/".into()));
        let name = to_native(&view, &namespace, id).unwrap();
        (name.topic().to_owned(), to_kafka(&view, &namespace, name.as_str()))
    }

    #[test]
    fn ids_keep_their_stored_names() {
        let unchanged = ["a_20b", "__k.plain", "__k._"].map(|id| (id, id));
        let escaped = [("a b_", "__k.a_20b_5f"), ("a/b", "__k.a_2fb"), ("ö", "__k._c3_b6"), ("", "__k.")];
        for (id, name) in unchanged.into_iter().chain(escaped) {
            assert_eq!(round_trip(id), (name.into(), Some(id.into())));
        }
        assert_eq!(round_trip("acme/shop/g"), ("g".into(), None));
    }

    #[test]
    fn an_upgraded_cluster_reads_a_slash_as_a_namespace_even_without_topics() {
        let name = to_native(&ClusterView::default(), &Namespace("default/default/".into()), "a/b").unwrap();
        assert_eq!(name.as_str(), "default/a/b");
    }

    #[test]
    fn long_ids_stay_distinct_and_addressable() {
        let [one, other] = [300, 301].map(|length| round_trip(&" ".repeat(length)));
        assert_ne!(one.0, other.0);
        assert_eq!(round_trip(one.1.as_ref().unwrap()), one);
    }
}
