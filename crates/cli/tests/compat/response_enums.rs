//! The enumerations in HTTP responses. A client generated from the OpenAPI description fails on an unknown value, so
//! these are closed once released. Those that occur only in requests may grow.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::support::Broker;

const SEPARATOR: &str = " = ";

/// One entry per value: `http-response-value LOCATION = VALUE`.
pub(super) fn inventory(broker: &Broker) -> BTreeSet<String> {
    values(&serde_json::from_str(&broker.get("/v1/openapi.json").1).unwrap())
}

/// The new values of released enumerations.
pub(super) fn additions(released: &BTreeSet<String>, current: &BTreeSet<String>) -> Vec<String> {
    let location = |entry: &String| entry.split_once(SEPARATOR).map(|(location, _)| location.to_owned());
    let closed: BTreeSet<String> = released.iter().filter_map(location).collect();
    assert!(!closed.is_empty(), "no response enumeration is pinned");
    current.difference(released).filter(|entry| closed.contains(&location(entry).unwrap())).cloned().collect()
}

fn values(description: &Value) -> BTreeSet<String> {
    let mut pending: Vec<(String, &Value)> = Vec::new();
    for (path, methods) in description["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            pending.push((format!("{method} {path}"), &operation["responses"]));
        }
    }
    let (mut found, mut visited) = (BTreeSet::new(), BTreeSet::new());
    while let Some((location, node)) = pending.pop() {
        if let Some(reference) = node["$ref"].as_str().filter(|reference| visited.insert(*reference)) {
            let name = reference.rsplit('/').next().unwrap();
            pending.push((name.to_owned(), description.pointer(&reference[1..]).expect(reference)));
        }
        let values = node["enum"].as_array().into_iter().flatten();
        found.extend(values.map(|value| format!("http-response-value {location}{SEPARATOR}{value}")));
        // The alternatives of a `oneOf` share a location, so a new tag of a union counts as a new value.
        pending.extend(node.as_array().into_iter().flatten().map(|item| (location.clone(), item)));
        pending.extend(node.as_object().into_iter().flatten().map(|(key, child)| (format!("{location}.{key}"), child)));
    }
    found
}

#[test]
fn only_released_response_enumerations_are_closed() {
    let describe = |allowed: &[&str], other_field: &str| {
        let enumeration = json!({ "enum": allowed });
        let fields = json!({ "named": { "$ref": "#/State" }, "inline": enumeration, other_field: enumeration });
        let operation = json!({ "requestBody": enumeration, "responses": { "200": { "$ref": "#/Node" } } });
        values(&json!({ "paths": { "/": { "put": operation } }, "Node": fields, "State": enumeration }))
    };
    let added = additions(&describe(&["up"], "old"), &describe(&["up", "down"], "new"));
    assert_eq!(added, [r#"http-response-value Node.inline = "down""#, r#"http-response-value State = "down""#]);
}
