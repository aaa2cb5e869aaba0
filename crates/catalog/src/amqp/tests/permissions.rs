//! Grants on exchanges, and RabbitMQ's permissions.

use super::*;
use crate::access::Grant;

#[test]
fn a_publish_needs_its_exchange_or_all_its_queues() {
    let mut broker = Broker::new(1);
    broker.all(["q1", "q2"].map(declare));
    let view = broker.0.view();
    let queues = Vec::from_iter(view.topics());
    for (text, exchange, is_allowed) in [
        ("publish:exchange:ev*", "events", true),
        ("publish:exchange:events", "", false),
        ("publish:exchange:amq.default", "", true),
        ("publish:exchange:default/other/events", "events", false),
        ("write:amqp:default/default/^ev.*s$", "events", true),
        ("write:amqp:default/default/^q", "", false),
        ("write:amqp:default/default/", "events", false),
        ("read:amqp:default/default/.*", "events", false),
        ("publish:topic:q*", "events", true),
        ("publish:topic:q1", "events", false),
        ("publish:topic:events", "events", false),
    ] {
        let grant = Grant::parse(text).unwrap();
        assert_eq!(Grant::parse(&grant.to_string()).as_ref(), Ok(&grant));
        assert_eq!(authorize_publish([&grant].into_iter(), NAMESPACE, exchange, &queues).is_ok(), is_allowed, "{text}");
    }
}

#[test]
fn a_tag_counts_only_beside_a_permission() {
    let grants = ["assume:tag:policymaker", "read:amqp:default/shop/^$"].map(|text| Grant::parse(text).unwrap());
    let may = |namespace| Permissions::new(grants.iter(), namespace).may_set_policies();
    assert_eq!(["default/shop", NAMESPACE].map(may), [true, false]);
}
