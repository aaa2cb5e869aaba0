//! Serves the OpenAPI description: what the handlers declare, and what all of them have in common.

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::http::header;
use axum::routing::get;
use serde_json::{Value, json};
use utoipa::OpenApi;

use crate::Api;
use crate::error::ApiError;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Lockgate",
        description = "Administration, streams and queues over HTTP. Any node serves every route.",
        license(name = "Apache-2.0")
    ),
    components(schemas(ApiError))
)]
pub(crate) struct Base;

/// The errors of any operation.
const ERRORS: &[(&str, &str)] = &[
    ("400", "The request is malformed, or a value is out of range."),
    ("401", "Credentials are missing or invalid."),
    (
        "403",
        "The principal lacks the permission, the tenant is at a quota, or the request is from another origin's page.",
    ),
    ("404", "The object does not exist."),
    ("410", "The position is no longer available."),
    ("413", "The request is too large."),
    ("421", "A request without credentials has a Host other than localhost or an IP address."),
    ("429", "A limit on a count, or the tenant's rate quota, is reached."),
    ("500", "Stored data is damaged."),
    ("503", "Not applied; retry."),
];

/// The further errors of an operation that changes something.
const CHANGE_ERRORS: &[(&str, &str)] = &[
    ("408", "The body arrived too slowly."),
    ("409", "The change conflicts with the current state."),
    ("412", "A precondition does not hold."),
    ("415", "The body is not JSON."),
    ("504", "The change may or may not have been applied."),
    ("507", "The disk or the cache is full; not applied."),
];

pub(crate) fn router(description: utoipa::openapi::OpenApi) -> Router<Api> {
    let text = Arc::new(LazyLock::new(move || complete(json!(description)).to_string()));
    let serve = move || async move { ([(header::CONTENT_TYPE, "application/json")], (**text).clone()) };
    Router::new().route("/v1/openapi.json", get(serve))
}

fn complete(mut description: Value) -> Value {
    let content = json!({ "application/json": { "schema": { "$ref": "#/components/schemas/Error" } } });
    for (code, text) in ERRORS.iter().chain(CHANGE_ERRORS) {
        description["components"]["responses"][code] = json!({ "description": text, "content": content });
    }
    let paths = description["paths"].as_object_mut().into_iter().flat_map(|paths| paths.values_mut());
    for (method, operation) in paths.filter_map(Value::as_object_mut).flatten() {
        for (code, _) in ERRORS.iter().chain(CHANGE_ERRORS.iter().filter(|_| method != "get")) {
            operation["responses"][code] = json!({ "$ref": format!("#/components/responses/{code}") });
        }
        // The handlers' modules are the tags.
        operation["tags"] = json!([operation["tags"][0].as_str().and_then(|module| module.rsplit("::").next())]);
    }
    description["components"]["securitySchemes"] = json!({
        "bearer": { "type": "http", "scheme": "bearer", "description": "An API key or a token." },
        "basic": { "type": "http", "scheme": "basic", "description": "A user and a password." },
    });
    description["security"] = json!([{ "bearer": [] }, { "basic": [] }]);
    add_node_routes(&mut description["paths"]);
    description
}

/// The routes that the node serves itself, also while it starts.
fn add_node_routes(paths: &mut Value) {
    let object = json!({ "application/json": { "schema": { "type": "object" } } });
    for (name, summary) in [
        ("live", "Liveness probe"),
        ("ready", "Readiness probe: the node has recovered and is not shutting down"),
        ("starting", "Startup probe: recovery has finished"),
    ] {
        paths[format!("/v1/system/{name}")]["get"] = json!({
            "operationId": name, "tags": ["system"], "summary": summary, "security": [{}],
            "responses": {
                "200": { "description": "The probe passes.", "content": object },
                "421": { "description": "The Host is neither localhost nor an IP address." },
                "503": { "description": "The probe fails.", "content": object },
            },
        });
    }
    paths["/v1/events"]["get"] = json!({
        "operationId": "follow_events", "tags": ["system"],
        "summary": "Follow this node's events. `Last-Event-ID` resumes, and the event `missed` reports a gap.",
        "responses": {
            "200": {
                "description": "Server-sent events, until the node shuts down.",
                "content": { "text/event-stream": { "schema": { "type": "string" } } },
            },
            "401": { "description": "Credentials are missing or invalid." },
            "403": { "$ref": "#/components/responses/403" },
            "421": { "description": "The Host is neither localhost nor an IP address." },
            "503": { "$ref": "#/components/responses/503" },
        },
    });
}
