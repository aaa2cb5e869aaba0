//! `lockgate amqp`, and the HTTP routes that list the same definitions.

use std::fs;

use serde_json::{Value, json};

use crate::support::{Scratch, shown};

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
fn an_import_is_repeatable_and_lists_what_it_left_out() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    let export = json!({
        "rabbit_version": "4.2.0",
        "users": [{ "name": "guest" }],
        "policies": [{ "vhost": "/", "name": "ttl" }],
        "vhosts": [{ "name": "/" }, { "name": "shop" }],
        "exchanges": [
            { "vhost": "shop", "name": "events", "type": "topic", "durable": true, "arguments": [] },
            { "vhost": "shop", "name": "amq.rabbitmq.log", "type": "topic" },
            { "vhost": "shop", "name": "later", "type": "x-random" },
        ],
        "queues": [
            { "vhost": "shop", "name": "mail@eu", "type": "quorum", "arguments": { "x-message-ttl": 60000.0 } },
            { "name": "jobs" },
            { "vhost": "shop", "name": "log", "type": "stream" },
            { "vhost": "no spaces", "name": "jobs" },
            { "name": 7 },
            null,
        ],
        "bindings": [
            { "vhost": "shop", "source": "events", "destination": "mail@eu", "destination_type": "queue", "routing_key": "order.#" },
            { "vhost": "shop", "source": "events", "destination": "log" },
        ],
    });
    fs::write(scratch.file("export.json"), format!("\u{feff}{export:#}").replace('\n', "\r\n")).unwrap();
    for _ in 0..2 {
        let output =
            scratch.lockgate(&broker, &["amqp", "import", "export.json", "--strict", "--json"]).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{}", shown(&output));
        let report = parse(std::str::from_utf8(&output.stdout).unwrap());
        assert_eq!(json!([report["exchanges"], report["queues"], report["bindings"]]), json!([1, 2, 1]), "{report}");
        assert_eq!(["failed", "unsupported"].map(|list| report[list].as_array().unwrap().len()), [7, 1], "{report}");
        assert_eq!(report["failed"][0]["what"], "policy `ttl` in vhost `/`");
        assert_eq!(report["failed"][1]["what"], "exchange `later` in vhost `shop`");
    }
    let queues = parse(&scratch.run(&broker, &["amqp", "queues", "--vhost", "shop", "--json"]));
    assert_eq!(queues["queues"][0]["arguments"], json!({ "x-message-ttl": 60000, "x-queue-type": "quorum" }));
    let bindings = parse(&scratch.run(&broker, &["amqp", "bindings", "--json"]));
    assert_eq!(bindings["bindings"][0]["routing_key"], "order.#");
    assert_eq!(parse(&broker.get("/v1/amqp/bindings").1)["items"], bindings["bindings"]);
}

#[test]
fn an_anonymous_import_creates_no_user() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    let export = json!({ "users": [{ "name": "ann", "password": "secret" }], "queues": [{ "name": "jobs" }] });
    fs::write(scratch.file("export.json"), export.to_string()).unwrap();
    assert!(scratch.run(&broker, &["amqp", "import", "export.json"]).contains("not carried over"));
    let output = scratch.lockgate(&broker, &["amqp", "import", "export.json", "--strict"]).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", shown(&output));
    assert!(String::from_utf8_lossy(&output.stdout).contains("admin-key"), "{}", shown(&output));
    assert!(scratch.run(&broker, &["amqp", "import", "export.json", "--skip-users"]).contains("1 queue"));
}

#[test]
fn a_later_queue_gets_the_default_type_and_its_policies() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    let export = json!({
        "vhosts": [{ "name": "/", "metadata": { "default_queue_type": "quorum" } }],
        "policies": [{ "name": "p", "pattern": "", "apply-to": "quorum_queues", "definition": { "delivery-limit": 3 } }],
    });
    fs::write(scratch.file("export.json"), export.to_string()).unwrap();
    scratch.run(&broker, &["amqp", "import", "export.json"]);
    for _ in 0..2 {
        scratch.run(&broker, &["amqp", "create-queue", "jobs"]);
    }
    let get = |path: &str| parse(&broker.get(&format!("/api/{path}")).1);
    assert_eq!(parse(&scratch.run(&broker, &["amqp", "queues", "--json"]))["queues"][0]["policy"], "p");
    assert_eq!(get("vhosts/%2F")["default_queue_type"], "quorum");
    assert_eq!(get("operator-policies"), json!([]));
}

#[test]
fn policies_and_operator_policies_have_separate_names() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    let run = |line: &str| scratch.run(&broker, &line.split(' ').collect::<Vec<_>>());
    let effective = || parse(&run("amqp queues --json"))["queues"][0]["policy_definition"].clone();
    run("amqp create-queue jobs");
    run(r#"amqp set-policy cap ^jobs$ {"max-length":9} --priority -1"#);
    run(r#"amqp set-policy cap .* {"max-length":5} --operator --apply-to queues"#);
    assert!(run("amqp policies").contains("operator policy"));
    assert_eq!(effective(), json!({ "max-length": 5 }));
    run("amqp delete-policy cap --operator");
    assert_eq!(effective(), json!({ "max-length": 9 }));
    assert_eq!(parse(&run("amqp policies --json"))["policies"][0]["priority"], -1);
}

#[test]
fn an_import_names_the_problem_of_a_wrong_file() {
    let scratch = Scratch::new();
    let deep = "[".repeat(100_000);
    let cases = [
        ("", "empty"),
        ("{\"queues\": [", "line 1"),
        ("[]", "no queues"),
        ("{\"queues\": 3}", "not an array"),
        (deep.as_str(), "recursion"),
    ];
    for (content, problem) in cases {
        fs::write(scratch.file("export.json"), content).unwrap();
        let output = scratch.command(&["amqp", "import", "export.json"]).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{}", shown(&output));
        assert!(String::from_utf8_lossy(&output.stderr).contains(problem), "{}", shown(&output));
    }
}

#[test]
fn commands_and_routes_show_the_same_definitions() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    let run = |line: &str| scratch.run(&broker, &line.split(' ').collect::<Vec<_>>());
    run("amqp create-exchange events --type headers --arg alternate-exchange=amq.fanout");
    run("amqp create-queue jobs --arg x-max-priority=5");
    run("amqp create-queue mail");
    run("amqp bind events jobs --arg x-match=any --arg size=\"1\"");
    assert!(run("amqp exchanges").contains("alternate-exchange=amq.fanout"));
    assert_eq!(
        parse(&run("amqp bindings --json"))["bindings"][0]["arguments"],
        json!({ "size": "1", "x-match": "any" })
    );
    assert_eq!(parse(&broker.get("/v1/amqp/exchanges").1)["items"], parse(&run("amqp exchanges --json"))["exchanges"]);

    let first = parse(&broker.get("/v1/amqp/queues?limit=1").1);
    let second = parse(&broker.get(&format!("/v1/amqp/queues?after={}", first["next"].as_str().unwrap())).1);
    assert_eq!(
        json!([first["items"][0]["name"], second["items"][0]["name"], second["next"]]),
        json!(["jobs", "mail", null])
    );
    let flower = parse(&broker.get("/api/queues/%2F").1);
    assert_eq!(json!([flower[0]["name"], flower[0]["messages"], flower[0]["vhost"]]), json!(["jobs", 0, "/"]));
    assert_eq!(parse(&broker.get("/api/queues/").1), flower);

    run("amqp unbind events jobs --arg size=\"1\" --arg x-match=any");
    assert_eq!(parse(&run("amqp bindings --json"))["bindings"], json!([]));
    run("amqp delete-exchange events");
    run("amqp delete-queue jobs");
    assert_eq!(parse(&run("amqp exchanges --json"))["exchanges"], json!([]));
    assert!(!run("topic list").contains("jobs"));
}
