//! The types of JSON values. Released output may not gain a type, and released input may not lose one. `null` and
//! `absent` count as types, so the same rule covers nullability and requiredness.
//!
//! An entry is `LOCATION = TYPE | TYPE`. Locations that start with `request` or `response` come from the OpenAPI
//! description. The CLI has no schema, so those that start with `json` are sampled from its output.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

const ABSENT: &str = "absent";
const NULL: &str = "null";

/// Released numbers that may be null. Only a leader knows these offsets, and 0 would be a valid but wrong one.
const UNKNOWN_OFFSETS: &[&str] = &[
    "json leaderless partition: .earliest_offset",
    "json leaderless partition: .high_watermark",
    "response Partition.earliest_offset",
    "response Partition.high_watermark",
];

/// The possible types at each location.
#[derive(Default)]
pub(super) struct Types(BTreeMap<String, BTreeSet<String>>);

impl Types {
    pub(super) fn parse(entries: &BTreeSet<String>) -> Self {
        let mut types = Self::default();
        for entry in entries {
            let (location, names) = entry.rsplit_once(" = ").expect(entry);
            names.split(" | ").for_each(|name| types.add(location, name));
        }
        types
    }

    pub(super) fn entries(&self) -> BTreeSet<String> {
        self.0.iter().map(|(location, names)| format!("{location} = {}", joined(names))).collect()
    }

    fn add(&mut self, location: &str, name: &str) {
        self.0.entry(location.to_owned()).or_default().insert(name.to_owned());
    }

    /// Adds the values seen at one location. A field that only some of the objects have is optional.
    pub(super) fn add_samples(&mut self, location: &str, samples: &[&Value]) {
        samples.iter().for_each(|sample| self.add(location, type_of(sample)));
        let items: Vec<&Value> = samples.iter().filter_map(|sample| sample.as_array()).flatten().collect();
        if !items.is_empty() {
            self.add_samples(&format!("{location}[]"), &items);
        }
        let objects: Vec<_> = samples.iter().filter_map(|sample| sample.as_object()).collect();
        for name in objects.iter().flat_map(|object| object.keys()).collect::<BTreeSet<_>>() {
            let location = format!("{location}.{name}");
            let values: Vec<&Value> = objects.iter().filter_map(|object| object.get(name)).collect();
            self.add_samples(&location, &values);
            if values.len() < objects.len() {
                self.add(&location, ABSENT);
            }
        }
    }

    /// Adds the parameters, bodies and responses of an OpenAPI description.
    pub(super) fn add_description(&mut self, description: &Value) {
        for (path, methods) in members(&description["paths"]) {
            for (method, operation) in members(methods) {
                let route = format!("{} {path}", method.to_uppercase());
                self.add_request(description, &format!("request {route}"), operation);
                for (status, response) in members(&operation["responses"]) {
                    self.add_content(description, &format!("response {route} {status}"), response);
                }
            }
        }
        for (status, response) in members(&description["components"]["responses"]) {
            self.add_content(description, &format!("response {status}"), response);
        }
    }

    /// Treats a request as an object whose fields are its parameters and its body.
    fn add_request(&mut self, description: &Value, location: &str, operation: &Value) {
        self.add(location, "object");
        for parameter in items(&operation["parameters"]) {
            let location = format!("{location}.{}", parameter["name"].as_str().unwrap());
            self.add_schema(description, &location, &parameter["schema"]);
            if parameter["required"] != true {
                self.add(&location, ABSENT);
            }
        }
        if let Some(body) = operation.get("requestBody") {
            let location = format!("{location}.body");
            self.add_content(description, &location, body);
            if body["required"] != true {
                self.add(&location, ABSENT);
            }
        }
    }

    fn add_content(&mut self, description: &Value, location: &str, message: &Value) {
        members(&message["content"]).for_each(|(_, media)| self.add_schema(description, location, &media["schema"]));
    }

    /// A reference has its target's name as its type. The target is added once for requests and once for responses.
    fn add_schema(&mut self, description: &Value, location: &str, schema: &Value) {
        if let Some(reference) = schema["$ref"].as_str() {
            let name = reference.rsplit('/').next().unwrap();
            self.add(location, name);
            let target = format!("{} {name}", source_of(location));
            if !self.0.contains_key(&target) {
                self.0.insert(target.clone(), BTreeSet::new());
                self.add_schema(description, &target, description.pointer(&reference[1..]).expect(reference));
            }
            return;
        }
        let parts: Vec<&Value> = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|key| items(&schema[key])).collect();
        parts.iter().for_each(|part| self.add_schema(description, location, part));
        match &schema["type"] {
            Value::String(name) => self.add(location, name),
            Value::Null if parts.is_empty() => self.add(location, "any"),
            names => items(names).for_each(|name| self.add(location, name.as_str().unwrap())),
        }
        for (key, suffix) in [("items", "[]"), ("additionalProperties", "{}")] {
            if schema[key].is_object() {
                self.add_schema(description, &format!("{location}{suffix}"), &schema[key]);
            }
        }
        for (name, field) in members(&schema["properties"]) {
            let location = format!("{location}.{name}");
            self.add_schema(description, &location, field);
            if !items(&schema["required"]).any(|required| required == name) {
                self.add(&location, ABSENT);
            }
        }
    }

    /// The differences that break a program written against `released`.
    pub(super) fn breaks(&self, released: &Self) -> Vec<String> {
        let mut found = Vec::new();
        for (location, before) in &released.0 {
            match self.0.get(location) {
                Some(now) if is_compatible(location, before, now) => {}
                Some(now) => found.push(format!("{location} was {}, and is {}", joined(before), joined(now))),
                // A sampled array may be empty.
                None if source_of(location) == "json" && location.ends_with("[]") => {}
                None => found.push(format!("{location} was removed")),
            }
        }
        for (location, now) in self.0.iter().filter(|(location, _)| source_of(location) == "request") {
            let is_new_field = !released.0.contains_key(location)
                && !location.ends_with([']', '}'])
                && location.rsplit_once('.').is_some_and(|(object, _)| released.0.contains_key(object));
            if is_new_field && !now.contains(ABSENT) {
                found.push(format!("{location} is new and required"));
            }
        }
        found
    }
}

fn is_compatible(location: &str, before: &BTreeSet<String>, now: &BTreeSet<String>) -> bool {
    match source_of(location) {
        "request" => before.iter().all(|name| admits(now, name)),
        // A sample of null does not show the value's other type.
        "json" if before.iter().all(|name| name == NULL) => !now.contains(ABSENT),
        _ => now.iter().all(|name| admits(before, name) || (name == NULL && UNKNOWN_OFFSETS.contains(&location))),
    }
}

fn admits(types: &BTreeSet<String>, name: &str) -> bool {
    types.contains(name) || (name == "integer" && types.contains("number")) || (name != ABSENT && types.contains("any"))
}

fn source_of(location: &str) -> &str {
    location.split_once(' ').expect(location).0
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => NULL,
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn joined(names: &BTreeSet<String>) -> String {
    names.iter().map(String::as_str).collect::<Vec<_>>().join(" | ")
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// An API that accepts and returns a `Partition` with these fields.
fn api(fields: &Value, required: &[&str]) -> Types {
    let message = json!({ "content": { "application/json": { "schema": { "$ref": "#/Partition" } } } });
    let mut types = Types::default();
    types.add_description(&json!({
        "paths": { "/": { "put": { "requestBody": message, "responses": { "200": message } } } },
        "Partition": { "type": "object", "properties": fields, "required": required },
    }));
    Types::parse(&types.entries())
}

#[test]
fn responses_may_only_narrow_and_requests_only_widen() {
    let integer = json!({ "n": { "type": "integer" } });
    let narrow = api(&integer, &["n"]);
    for (wide, types) in [
        (api(&integer, &[]), "absent | integer"),
        (api(&json!({ "n": { "type": ["integer", "null"] } }), &["n"]), "integer | null"),
        (api(&json!({ "n": { "oneOf": [{ "type": "integer" }, { "type": "string" }] } }), &["n"]), "integer | string"),
        (api(&json!({ "n": { "type": "number" } }), &["n"]), "number"),
        (api(&json!({ "n": {} }), &["n"]), "any"),
    ] {
        assert_eq!(wide.breaks(&narrow), [format!("response Partition.n was integer, and is {types}")]);
        assert_eq!(narrow.breaks(&wide), [format!("request Partition.n was {types}, and is integer")]);
    }
}

#[test]
fn a_new_request_field_must_be_optional() {
    let (released, fields) = (api(&json!({}), &[]), json!({ "n": { "type": "array", "items": { "type": "string" } } }));
    assert!(api(&fields, &[]).breaks(&released).is_empty());
    assert_eq!(api(&fields, &["n"]).breaks(&released), ["request Partition.n is new and required"]);
}

#[test]
fn an_unknown_offset_may_be_null_but_not_absent() {
    let released = api(&json!({ "high_watermark": { "type": "integer" } }), &["high_watermark"]);
    let nullable = json!({ "high_watermark": { "type": ["integer", "null"] } });
    assert!(api(&nullable, &["high_watermark"]).breaks(&released).is_empty());
    assert_eq!(api(&nullable, &[]).breaks(&released).len(), 1);
}

#[test]
fn a_printed_integer_stays_an_integer() {
    let printed = |output: Value| {
        let mut types = Types::default();
        types.add_samples("json list: ", &[&output]);
        types
    };
    let released = printed(json!([{ "n": 1 }]));
    for changed in [json!({ "n": null }), json!({ "n": "1" }), json!({ "n": 1.5 }), json!({})] {
        assert_eq!(printed(json!([changed])).breaks(&released).len(), 1, "{changed}");
        assert_eq!(printed(json!([{ "n": 1 }, changed])).breaks(&released).len(), 1, "{changed}");
    }
    assert!(printed(json!([{ "n": 2, "new": null }])).breaks(&released).is_empty());
    assert!(released.breaks(&printed(json!([{ "n": null }]))).is_empty());
}
