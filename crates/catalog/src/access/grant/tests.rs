use proptest::prelude::*;

use super::*;

fn grant(text: &str) -> Grant {
    Grant::parse(text).unwrap()
}

#[test]
fn a_grant_is_kept_in_its_full_form() {
    let cases = [
        ("publish:topic:orders*", "publish:topic:default/default/orders*"),
        ("subscribe:topic:shop/*", "subscribe:topic:default/shop/*"),
        ("manage:topic:a/b/c", "manage:topic:a/b/c"),
        ("view:cluster:*", "view:cluster:*"),
    ];
    for (written, full) in cases {
        assert_eq!(grant(written).to_string(), full);
        assert_eq!(grant(full), grant(written));
    }
}

#[test]
fn what_means_nothing_is_no_grant() {
    let wrong =
        ["", "publish", "publish:topic", "assume:topic:a", "publish:cluster:*", "write:group:a", "manage:cluster:a"];
    for text in wrong {
        let error = Grant::parse(text).unwrap_err();
        assert_eq!(error.kind, ErrorKind::InvalidRequest, "{text}");
        assert!(error.message.contains("publish:topic:NAME"), "{error}");
    }
    for text in ["publish:topic:", "publish:topic:a/b/c/d", "publish:topic:a b", "publish:topic:a//b"] {
        assert_eq!(Grant::parse(text).unwrap_err().kind, ErrorKind::InvalidName, "{text}");
    }
}

#[test]
fn a_star_stays_within_its_part() {
    let everything_here = grant("publish:topic:*");
    assert!(everything_here.topic_rights("default/default/orders").allow(Action::Publish));
    assert!(!everything_here.topic_rights("default/shop/orders").allow(Action::Publish));
    assert!(!everything_here.topic_rights("default/default/orders").allow(Action::Subscribe));
    assert!(everything_here.topic_rights("default/default/orders").allow(Action::View), "who publishes may look");
    assert!(!everything_here.topic_rights("*/*/*").allow(Action::Publish), "it does not cover all topics");
    assert!(Grant::all().any(|grant| grant.topic_rights("*/*/*").allow(Action::Publish)));
}

/// A pattern against a text, as plainly as can be.
fn plainly(pattern: &[u8], text: &[u8]) -> bool {
    match (pattern.first(), text.first()) {
        (Some(b'*'), _) => plainly(&pattern[1..], text) || (!text.is_empty() && plainly(pattern, &text[1..])),
        (Some(wanted), Some(found)) => wanted == found && plainly(&pattern[1..], &text[1..]),
        (pattern, text) => pattern.is_none() && text.is_none(),
    }
}

#[test]
fn a_grant_includes_what_is_narrower_and_meets_what_allows_some_of_the_same() {
    let all = grant("publish:topic:*");
    for (other, is_included, is_met) in [
        ("publish:topic:orders*", true, true),
        ("publish:topic:default/*/orders", false, true),
        ("publish:topic:shop/*", false, false),
        ("subscribe:topic:orders", false, false),
        ("manage:cluster:*", false, false),
    ] {
        let other = grant(other);
        assert_eq!(
            (all.includes(&other), all.meets(&other), other.meets(&all)),
            (is_included, is_met, is_met),
            "{other}"
        );
    }
    let (view, manage) = (grant("view:cluster:*"), grant("manage:cluster:*"));
    assert!(manage.meets(&view) && !view.meets(&manage) && !manage.includes(&view), "who manages may look, too");
}

/// Every text of up to so many letters, which are `a` and `b`.
fn texts(letters: u32) -> impl Iterator<Item = Vec<u8>> {
    let text = |length: u32, bits: u32| (0..length).map(|at| if bits >> at & 1 == 0 { b'a' } else { b'b' }).collect();
    (0..=letters).flat_map(move |length| (0..1 << length).map(move |bits| text(length, bits)))
}

proptest! {
    #[test]
    fn patterns_meet_when_some_text_fits_both(one in "[ab*]{0,3}", two in "[ab*]{0,3}") {
        let fits_both = |text: Vec<u8>| plainly(one.as_bytes(), &text) && plainly(two.as_bytes(), &text);
        // The shortest text that fits both is no longer than both together.
        prop_assert_eq!(parts_meet(one.as_bytes(), two.as_bytes()), texts(6).any(fits_both));
    }

    #[test]
    fn patterns_match_as_the_plain_definition_says(pattern in "[ab*]{0,8}", text in "[ab]{0,10}") {
        prop_assert_eq!(part_covers(pattern.as_bytes(), text.as_bytes()), plainly(pattern.as_bytes(), text.as_bytes()));
    }

    #[test]
    fn a_pattern_that_covers_another_matches_whatever_that_one_does(
        wide in "[ab*]{0,5}", narrow in "[ab*]{0,5}", text in "[ab]{0,6}",
    ) {
        if part_covers(wide.as_bytes(), narrow.as_bytes()) && plainly(narrow.as_bytes(), text.as_bytes()) {
            prop_assert!(plainly(wide.as_bytes(), text.as_bytes()));
        }
    }
}

#[test]
fn transactional_ids_need_their_own_grant() {
    let may = |text: &str, action, id: &str| grant(text).allows_transaction(action, &format!("default/default/{id}"));
    assert!(may("publish:transaction:pay-*", Action::Publish, "pay-a/b: c"));
    assert!(may("publish:transaction:pay", Action::View, "pay"));
    assert!(!may("publish:transaction:pay", Action::Publish, "pay/1"));
    assert!(!may("publish:transaction:pay", Action::Publish, "*"));
    assert!(!may("view:transaction:pay", Action::Publish, "pay"));
    for text in ["publish:topic:*/*/*", "manage:topic:pay*", "manage:topic:shop/*", "manage:cluster:*"] {
        assert!(!may(text, Action::View, "pay"), "{text}");
    }
    assert_eq!(grant("publish:transaction:pay").feature(), PROVISIONING);
}

#[test]
fn namespace_managers_use_every_transactional_id() {
    for text in ["manage:topic:*/*/*", "manage:topic:a/b/*", "manage:namespace:a/b", "manage:tenant:a"] {
        assert!(grant(text).allows_transaction(Action::Publish, "a/b/pay/1"), "{text}");
        assert!(grant(text).meets(&grant("publish:transaction:a/b/pay")), "{text}");
    }
}

#[test]
fn a_fine_grained_grant_allows_one_operation() {
    let actions = [Action::Read, Action::Write, Action::Create, Action::Delete, Action::Alter, Action::Configure];
    let rights = |word: &str| grant(&format!("{word}:topic:a")).topic_rights("default/default/a");
    for held in actions {
        let allowed: Vec<_> = actions.into_iter().filter(|action| rights(held.name()).allow(*action)).collect();
        assert_eq!(allowed, [held]);
        assert!(rights("all").allow(held) && !rights("view").allow(held) && !rights("inspect").allow(held));
        assert!(rights(held.name()).allow(Action::View) && !rights(held.name()).allow(Action::Manage));
        assert_eq!(grant(&format!("{}:topic:a", held.name())).feature(), PROVISIONING);
    }
    assert!(!rights("all").allow(Action::Manage));
    assert!(!grant("all:topic:*").allows_transaction(Action::View, "default/default/a"));
}

#[test]
fn revoking_a_bundle_covers_its_operations() {
    for (bundle, part) in [("publish", "write"), ("subscribe", "read"), ("manage", "delete")] {
        let (bundle, part) = (grant(&format!("{bundle}:topic:a*")), grant(&format!("{part}:topic:ab")));
        assert!(bundle.includes(&part) && !part.includes(&bundle));
        assert!(bundle.meets(&part) && grant("all:topic:ab").meets(&bundle));
    }
    assert!(grant("subscribe:topic:a").meets(&grant("read:group:g")));
    assert!(!grant("read:topic:a").meets(&grant("read:group:g")));
}

#[test]
fn an_invalid_namespace_is_reported_as_it_was_written() {
    let message = Grant::parse("manage:namespace:*/*").unwrap_err().message;
    assert!(message.contains("`*/*`") && message.contains("manage:tenant:"), "{message}");
}

#[test]
fn only_its_own_grant_allows_a_reset() {
    let allows = |text: &str, action| grant(text).allows_group(action, "default/default/g");
    assert!(allows("reset:group:g", Action::Reset) && allows("reset:group:g", Action::View));
    assert!(!allows("reset:group:g", Action::Read) && !allows("reset:group:g", Action::Delete));
    assert!(!allows("all:group:g", Action::Reset));
    assert_eq!(["reset:group:g", "deny-reset:group:g"].map(|text| grant(text).feature()), [LEVEL_1; 2]);
}
