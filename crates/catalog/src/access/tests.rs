use super::*;

fn principal(tenant: &str, grants: &[&str]) -> Principal {
    let grants = grants.iter().map(|text| Grant::parse(text).unwrap().to_string()).collect();
    Principal::of_session(&WhoAmIOk { tenant: tenant.into(), grants, ..Default::default() }).unwrap()
}

#[test]
fn a_deny_rule_overrides_every_grant() {
    for allowed in ["subscribe:topic:t/n/*", "all:topic:t/n/secret", "manage:namespace:t/n", "manage:tenant:t"] {
        let own = principal("", &[allowed, "deny-read:topic:t/n/sec*"]);
        let rights = own.topic_rights("t/n/secret");
        assert!(!rights.allow(Action::Subscribe) && rights.allow(Action::View), "{allowed}");
        assert!(!own.topic_rights("t/n/*").allow(Action::Subscribe), "{allowed}");
    }
}

#[test]
fn a_deny_rule_allows_nothing() {
    let own = principal("", &["deny-manage:topic:t/n/*", "deny-read:group:t/n/*", "deny-create:kafka:t/n/*"]);
    assert_eq!(own.topic_rights("t/n/a"), TopicRights::NONE);
    assert!(!own.may_on_group(Action::View, &TopicName::parse("t/n/g").unwrap()));
    assert!(!own.may_on_transaction(Action::View, "t/n/id"));
    assert!(own.effective_grants().all(|grant| !grant.reaches("t/n") && grant.feature() == SHARE_GROUPS));
}

#[test]
fn a_denied_prefix_covers_escaped_group_ids() {
    let own = principal("", &["read:group:t/n/*", "deny-read:group:t/n/pay_*"]);
    let group = |id: &str| TopicName::parse(&format!("t/n/{}", crate::group_id::to_name(id))).unwrap();
    let allowed = ["pay_eu", "pay_eu west", "shop west"].map(|id| own.may_on_group(Action::Read, &group(id)));
    assert_eq!(allowed, [false, false, true]);
}

#[test]
fn cluster_operations_stay_within_their_tenant() {
    let reach = |own: Principal| [None, Some("t")].map(|tenant| own.may_on_principals(Action::Alter, tenant));
    assert_eq!(reach(principal("", &["alter:kafka:*"])), [true, false]);
    assert_eq!(reach(principal("t", &["alter:kafka:t/n/*"])), [false, true]);
    assert_eq!(reach(principal("default", &["alter:kafka:*"])), [false, false]);
    assert_eq!(reach(principal("", &["alter:kafka:*", "assume:role:default/r"])), [false, false]);
}

#[test]
fn creating_topics_reveals_no_group() {
    let own = principal("", &["create:kafka:t/n/*"]);
    assert!(own.topic_rights("t/n/a").allow(Action::Create));
    assert!(!own.may_on_group(Action::View, &TopicName::parse("t/n/g").unwrap()));
}

#[test]
fn a_subject_has_no_tenant() {
    assert!(check_user_name("CN=app,O=The Shop").is_ok());
    for name in ["acme/CN=app", "CN=a/b", "CN=a\n", "=a"] {
        assert!(check_user_name(name).is_err(), "{name}");
    }
}
