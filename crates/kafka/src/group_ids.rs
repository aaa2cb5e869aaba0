//! Kafka's group ids, which are any text, as native group names.
//!
//! An id that is a valid name stays as it is, so a native name always addresses its group. Other ids are escaped. The
//! mapping locates stored offsets, and must never change.

use std::fmt::Write;

use lockgate_catalog::ClusterView;
use lockgate_catalog::defaults::KAFKA_DEFAULTS;
use lockgate_wire::TopicName;
use lockgate_wire::name::{DEFAULT_PART, MAX_NAME_BYTES};
use ring::digest::{SHA256, digest};

use crate::errors::NativeResult;
use crate::topics::Namespace;

/// Starts an escaped id. In the rest, `_` and two hex digits stand for a byte.
pub(crate) const ESCAPED: &str = "__k.";
/// An id that is too long keeps its start, followed by `__` and this much of its hash.
const HASH_BYTES: usize = 16;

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

fn escape(id: &str) -> String {
    let mut name = ESCAPED.to_owned();
    for byte in id.bytes().take(MAX_NAME_BYTES) {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-') {
            name.push(byte.into());
        } else {
            _ = write!(name, "_{byte:02x}");
        }
    }
    if name.len() > MAX_NAME_BYTES {
        name.replace_range(MAX_NAME_BYTES - 2 * HASH_BYTES - 2.., "__");
        digest(&SHA256, id.as_bytes()).as_ref()[..HASH_BYTES].iter().for_each(|byte| _ = write!(name, "{byte:02x}"));
    }
    name
}

fn unescape(name: &str) -> Option<String> {
    let mut pieces = name.strip_prefix(ESCAPED)?.split('_');
    let mut id = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (hex, rest) = piece.split_at_checked(2)?;
        id.push(u8::from_str_radix(hex, 16).ok()?);
        id.extend(rest.bytes());
    }
    String::from_utf8(id).ok()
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
