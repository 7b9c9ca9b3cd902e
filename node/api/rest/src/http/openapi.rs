//! The OpenAPI document: the table of endpoints, with the texts of their rows in the manual. Pure.
//!
//! A test holds the manual to the table, so each endpoint is described in one place. The manual also names the parameters of
//! NSQ's endpoints, which the table lacks because they are not checked.

use bruit_config::BRUIT_VERSION;
use bruit_http::rights::Right;
use bruit_policy::KEYS;
use serde_json::{Map, Value, json};

use super::route::Route;

const MANUAL: &str = include_str!("../../../../manual/http.md");
const COMPONENTS: &str = include_str!("openapi.json");

/// The schema of each answer that has one. Other answers are described by the manual alone.
const ANSWERS: [(&str, &str); 20] = [
    ("/mesh/buffers", "Buffers"),
    ("/declare", "Declared"),
    ("/publish/batch", "PublishedBatch"),
    ("/publish", "Published"),
    ("/pull", "Pulled"),
    ("/read", "Reading"),
    ("/ack", "Settled"),
    ("/nack", "Settled"),
    ("/extend", "Settled"),
    ("/unsubscribe", "Unsubscribed"),
    ("/messages", "Messages"),
    ("/messages/find", "Found"),
    ("/messages/finish", "Changed"),
    ("/messages/cancel", "Changed"),
    ("/messages/promote", "Changed"),
    ("/messages/give", "Changed"),
    ("/health/live", "Health"),
    ("/health/ready", "Health"),
    ("/health/startup", "Health"),
    ("/health/safe", "Health"),
];
/// The endpoints that answer `OK`.
const WITH_TEXT: [&str; 3] = ["/pub", "/mpub", "/ping"];
/// The headers of a request that become those of its message. Its type is that of the body.
const KEPT_HEADERS: [&str; 4] = ["Idempotency-Key", "traceparent", "tracestate", "baggage"];
/// The endpoints that take a body.
const WITH_BODY: [&str; 5] = ["/pub", "/mpub", "/publish", "/routes/explain", "/config/{option}"];

/// Describe `routes`, except those of the web UI.
pub(super) fn document(routes: &[Route]) -> Value {
    let components: Value = serde_json::from_str(COMPONENTS).unwrap_or_default();
    let mut paths = json!({});
    for route in routes.iter().filter(|route| !route.path.starts_with("/ui/")) {
        paths[route.path][route.method.as_str().to_lowercase()] = operation(route, &components);
    }
    json!({
        "openapi": "3.1.0",
        "info": { "title": "bruit", "version": BRUIT_VERSION, "description": "Any node responds for the whole mesh." },
        "paths": paths,
        "components": { "schemas": components["schemas"], "securitySchemes": components["securitySchemes"] },
    })
}

fn operation(route: &Route, components: &Value) -> Value {
    let (names, summary) = row_of(route).unwrap_or_default();
    let mut parameters =
        Vec::from_iter(names.iter().map(|name| parameter(route, name, &components["parameters"])));
    let names_client = publishes(route) || route.path == "/pull";
    let kept = KEPT_HEADERS.into_iter().filter(|_| route.path == "/publish");
    let bookmark = (route.path == "/pull").then_some("Bruit-Bookmark");
    for name in kept.chain(names_client.then_some("Bruit-Client")).chain(bookmark) {
        let description = &components["headers"][name];
        parameters.push(json!({ "name": name, "in": "header", "description": description, "schema": { "type": "string" } }));
    }
    if let Some((_, name)) = route.path.strip_suffix('}').and_then(|path| path.split_once('{')) {
        parameters
            .push(json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }));
    }

    let words = route.path.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut operation = json!({
        "operationId": format!("{}_{}", route.method.as_str().to_lowercase(), Vec::from_iter(words).join("_")),
        "summary": summary,
        "parameters": parameters,
        "responses": responses(route, &components["headers"]),
        // Whether a token is needed depends on the settings.
        "security": if route.right == Right::Anyone { json!([]) } else { json!([{}, { "token": [] }]) },
    });
    if WITH_BODY.contains(&route.path) && !route.method.is_safe() {
        let mut content =
            json!({ "application/octet-stream": { "schema": { "type": "string", "format": "binary" } } });
        // Without this, generated clients take JSON only as a string, and encode it twice.
        if route.path == "/publish" {
            content["application/json"] =
                json!({ "schema": { "type": "object", "additionalProperties": true } });
        }
        operation["requestBody"] = json!({ "required": true, "content": content });
    } else if route.path == "/publish/batch" || is_report(route) {
        let schema =
            format!("#/components/schemas/{}", if is_report(route) { "BufferReport" } else { "Batch" });
        let content = json!({ "application/json": { "schema": { "$ref": schema } } });
        operation["requestBody"] = json!({ "required": true, "content": content });
    }
    operation
}

fn is_report(route: &Route) -> bool {
    route.path == "/mesh/buffers" && !route.method.is_safe()
}

fn publishes(route: &Route) -> bool {
    route.right == Right::Publish && !is_report(route)
}

fn responses(route: &Route, descriptions: &Value) -> Value {
    let of_schema = |name| json!({ "application/json": { "schema": { "$ref": format!("#/components/schemas/{name}") } } });
    let headers = |names: &[&str]| {
        let header = |name: &&str| {
            ((*name).to_owned(), json!({ "description": descriptions[name], "schema": { "type": "string" } }))
        };
        Value::from(Map::from_iter(names.iter().chain(&["X-Bruit-Hint"]).map(header)))
    };
    let schema = ANSWERS.iter().find(|(path, _)| *path == route.path).map(|(_, schema)| *schema);
    let schema = if is_report(route) { Some("BufferAccepted") } else { schema };

    let copies: &[&str] = if publishes(route) { &["X-Bruit-Copies"] } else { &[] };
    let mut success = json!({ "description": "Success", "headers": headers(copies) });
    if let Some(schema) = schema {
        success["content"] = of_schema(schema);
    } else if WITH_TEXT.contains(&route.path) {
        success["content"] = json!({ "text/plain": { "schema": { "type": "string" } } });
    }
    let refusal = json!({ "description": "A refusal, which says what to do", "headers": headers(&[]), "content": of_schema("Error") });
    let mut responses =
        json!({ "200": success, "400": refusal, "default": { "description": "Another refusal" } });
    if schema.is_some() || route.right == Right::Publish {
        ["401", "403", "404", "413"].into_iter().for_each(|status| responses[status] = refusal.clone());
        let content = of_schema(schema.filter(|schema| *schema == "Health").unwrap_or("Error"));
        let description = "Not now: try again, perhaps at another node";
        responses["503"] =
            json!({ "description": description, "headers": headers(&["Retry-After"]), "content": content });
    }
    responses
}

fn parameter(route: &Route, name: &str, descriptions: &Value) -> Value {
    let checked = route.parameters.iter().flatten().find(|parameter| parameter.name == name);
    let mut schema =
        Map::from_iter([("type".to_owned(), checked.map_or("string", |it| it.json_type()).into())]);
    if schema["type"] == "integer" {
        schema.insert("minimum".to_owned(), 0.into());
    }
    let description =
        [format!("{} {name}", route.path), name.to_owned()].into_iter().find_map(|key| descriptions.get(key));
    let of_policy = KEYS.iter().find(|(key, _)| *key == name && route.path == "/declare");
    let description =
        of_policy.map_or_else(|| json!(description), |(_, what)| json!(format!("The default for {what}")));
    json!({ "name": name, "in": "query", "required": is_required(route, name), "description": description, "schema": schema })
}

/// Whether a request without this parameter is refused.
fn is_required(route: &Route, name: &str) -> bool {
    let (path, changes) = (route.path, !route.method.is_safe());
    match name {
        "topic" => changes || matches!(route.right, Right::Consume | Right::LookUp) || path == "/channels",
        "channel" if ["/declare", "/messages/promote"].contains(&path) => false,
        "channel" => changes || path == "/messages/errors",
        "receipt" | "source" | "target" | "pattern" | "key" | "peer" | "node" | "level" | "client" => true,
        "value" => changes,
        _ => false,
    }
}

/// The parameters and the text of a route's row in the manual.
fn row_of(route: &Route) -> Option<(Vec<&'static str>, String)> {
    let start = format!("| `{} {}` |", route.method, route.path);
    let mut cells =
        MANUAL.lines().find_map(|line| line.strip_prefix(&start))?.split('|').map(str::trim).skip(1);
    let names = cells.next()?.split(", ").map(|name| name.trim_matches('`')).filter(|name| !name.is_empty());
    Some((names.collect(), without_links(cells.next()?)))
}

/// The links lead to other pages of the manual.
fn without_links(text: &str) -> String {
    let mut parts = text.split("](");
    let first = parts.next().unwrap_or_default().to_owned();
    let rest = parts.map(|part| part.split_once(')').map_or(part, |(_, after)| after));
    rest.fold(first, |text, part| text + part).replace('[', "")
}
