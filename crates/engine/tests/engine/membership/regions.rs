//! The region allowlist in routing.

use super::*;

/// Publishes through a node of region `eu` with this allowlist to a leader in region `us`.
fn publish_abroad(allowed: &[&str], forwards: bool) -> Result<Frame, Error> {
    let config = |number| {
        let mut config = member(number, 3, 1);
        config.limits.routing.force_gateway = forwards;
        let settings = &mut peers(&mut config).member;
        settings.profile.region = if number == 0 { "eu" } else { "us" }.into();
        settings.profile.lacks_broker_role = number == 0;
        settings.allowed_regions = allowed.iter().map(|region| region.to_string()).collect();
        config
    };
    let mut cluster = Cluster::of((0..3).map(config).collect());
    cluster.until_ready();
    cluster.advance(2_000);
    let topic = cluster.create(1, TOPIC, 2);
    cluster.advance(2_000);
    cluster.attempt(0, &publish(topic, 0), batch(&["a"]))
}

#[test]
fn clients_are_forwarded_and_redirected_only_to_allowed_regions() {
    for allowed in [&[][..], &["us"]] {
        assert!(publish_abroad(allowed, true).is_ok());
        assert!(publish_abroad(allowed, false).unwrap_err().details.leader_address.is_some());
    }
    for forwards in [true, false] {
        let error = publish_abroad(&["asia"], forwards).unwrap_err();
        assert!(error.message.contains("region") && error.details.leader_address.is_none(), "{error}");
    }
}
