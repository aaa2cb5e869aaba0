//! Commands take and show AMQP queue names and Kafka group ids.

use serde_json::json;

use super::Fixture;

#[test]
fn commands_take_and_show_amqp_names() {
    let fixture = Fixture::new("");
    for (vhost, name, given) in
        [("/", "mail:high", "mail:high"), ("shop", "mail:high", "shop/mail:high"), ("/", "a/b:ü", "a/b:ü")]
    {
        let stored = fixture.json(&format!("amqp create-queue {name} --vhost {vhost}"))[0]["topic"].clone();
        fixture.pipe(&format!("queue put {given}"), "job\n");
        assert_eq!(fixture.count(stored.as_str().unwrap(), "ready"), 1);
        for command in ["consume", "consume --contains job", "queue peek", "queue take --max 1"] {
            assert_eq!(fixture.run(&format!("{command} {given}")), "job\n", "{command}");
        }
        for command in [
            "queue stats",
            "queue pause",
            "queue purge",
            "queue redrive",
            "queue group list",
            "topic alter --set lease_ms=9s",
        ] {
            assert_eq!(fixture.json(&format!("{command} {given}"))[0]["topic"], stored, "{command}");
        }
        fixture.run(&format!("queue group set q default dead_letter={given}"));
        assert_eq!(fixture.json("queue group list q")[0]["groups"][0]["settings"]["dead_letter"], stored);
        fixture.run("queue group set q default dead_letter=");
        assert_eq!(fixture.json(&format!("topic describe {given}"))[0]["amqp_name"], name);
        for listing in ["topic list", "node describe 1"] {
            assert!(fixture.run(listing).contains(given), "{listing}");
        }
        for deleted in [true, false] {
            assert_eq!(fixture.json(&format!("topic delete {given} --if-exists"))[0]["deleted"], deleted);
        }
        fixture.fails(&format!("queue stats {given}"), 1, given);
    }
    fixture.fails("queue create mail:high", 1, "amqp create-queue");
}

#[test]
fn a_slash_never_selects_the_wrong_queue() {
    let fixture = Fixture::new("");
    for queue in ["a/b:c", "b:c --vhost a", "a/b", "b --vhost a"] {
        fixture.run(&format!("amqp create-queue {queue}"));
    }
    fixture.fails("queue purge a/b:c", 2, "ambiguous");
    let name = |given: &str| fixture.json(&format!("topic describe {given}"))[0]["amqp_name"].clone();
    assert_eq!(json!(["default/default/a/b:c", "a/b"].map(name)), json!(["a/b:c", null]));
    for deleted in [true, false] {
        assert_eq!(fixture.json("topic delete a/b --if-exists")[0]["deleted"], deleted);
    }
    assert_eq!(name("a/b"), "a/b");
}

#[test]
fn commands_take_and_show_kafka_group_ids() {
    let fixture = Fixture::new("");
    for (topic, given, id, stored) in [
        ("t", "orders:sink", "orders:sink", "default/default/__k.orders_3asink"),
        ("shop/t", "shop/a:b", "a:b", "default/shop/__k.a_3ab"),
        ("u", "shop/a:b", "shop/a:b", "default/default/__k.shop_2fa_3ab"),
    ] {
        fixture.run(&format!("topic create {topic}"));
        fixture.pipe(&format!("produce {topic}"), "event\n");
        assert_eq!(fixture.run(&format!("consume {topic} --group {given}")), "event\n");
        fixture.run(&format!("group reset {given} --to earliest"));
        for name in [given, stored] {
            let group = &fixture.json(&format!("group describe {name}"))[0];
            assert_eq!(json!([group["group"], group["kafka_id"], group["lag"]]), json!([stored, id, 1]));
        }
        assert!(fixture.run("group list").contains(given));
        for deleted in [true, false] {
            assert_eq!(fixture.json(&format!("group delete {given} --if-exists"))[0]["deleted"], deleted);
        }
    }
}
