//! The OpenAPI document against what a node really answers: a typed client must know every field and header that it gets.

use bruit_tests::{Node, Options, wait};
use serde_json::Value;

struct Api {
    node: Node,
    document: Value,
}

impl Api {
    /// Send a request, check its answer against the document, and return it if it is JSON.
    fn call(&self, method: &str, target: &str, body: &str, status: u16) -> Value {
        let reply = self.node.http().request(method, target, body.as_bytes());
        assert_eq!(reply.status, status, "{target}: {reply:?}");
        let path = target.split('?').next().expect("it has a path");
        let described = &self.document["paths"][path][method.to_lowercase()]["responses"][status.to_string()];
        for name in ["X-Bruit-Hint", "X-Bruit-Copies", "Retry-After"] {
            assert!(
                reply.header(&name.to_lowercase()).is_none() || described["headers"][name].is_object(),
                "{target}: {name}"
            );
        }

        let kind = reply.header("content-type").and_then(|it| it.split(';').next()).expect("it has a type");
        let answer = if kind == "text/plain" { reply.text().into() } else { reply.json() };
        self.check(&answer, &described["content"][kind]["schema"], target);
        answer
    }

    /// Stricter than JSON Schema: a field that is not described is a fault.
    fn check(&self, value: &Value, schema: &Value, place: &str) {
        if let Some(reference) = schema["$ref"].as_str() {
            return self.check(value, self.document.pointer(&reference[1..]).expect("it is defined"), place);
        }
        let kind = match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_f64() => "number",
            Value::Number(_) => "integer",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        let is_among = |list: &Value, one: &Value| list.as_array().is_some_and(|list| list.contains(one));
        assert!(
            schema["type"] == kind || is_among(&schema["type"], &kind.into()),
            "{place}: {value} is no {schema}"
        );
        assert!(schema["enum"].is_null() || is_among(&schema["enum"], value), "{place}: {value}");

        value.as_array().into_iter().flatten().for_each(|item| self.check(item, &schema["items"], place));
        for (name, field) in value.as_object().into_iter().flatten() {
            let described = schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
            self.check(field, described, &format!("{place} {name}"));
        }
        for name in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            assert!(value.get(name).is_some(), "{place} lacks {name}");
        }
    }
}

#[test]
fn the_answers_that_applications_get_are_as_the_document_says() {
    let node = Options::new().arg("--policy=t: keep=1h").start();
    let api = Api { document: node.http().get("/openapi.json").json(), node };
    let (get, post) =
        (|target: &str| api.call("GET", target, "", 200), |target: &str| api.call("POST", target, "", 200));

    post("/pull?topic=t&channel=c&wait=0");
    for target in [
        "/pub?topic=t&delay=1h",
        "/mpub?topic=t",
        "/publish?topic=t",
        "/publish?topic=t",
        "/publish?topic=t&delay=1h",
    ] {
        api.call("POST", target, "x", 200);
    }
    let pulled = post("/pull?topic=t&channel=c&n=4");
    for (at, verb) in
        ["ack?", "nack?dead=true&error=why&", "nack?delay=1h&", "extend?lease=1h&"].into_iter().enumerate()
    {
        let receipt = pulled["messages"][at]["receipt"].as_str().expect("there are four");
        post(&format!("/{verb}topic=t&channel=c&receipt={receipt}"));
    }
    post("/declare?topic=t&keep=2h");
    api.call("POST", "/publish/batch?topic=u", r#"{"messages":[{"body":"x"}]}"#, 200);
    post("/read?topic=t&from=first");
    wait::until("one has died", || {
        get("/messages/find?pattern=t&from=-1h&to=now&q=body+%3D+x").to_string().contains("why")
    });
    get("/messages?topic=t&channel=c&from=-1h&only=body+%3D+x&unknown=1");
    get("/messages?topic=t&channel=c.dead");
    for target in ["finish?channel=c&", "give?channel=c&", "cancel?", "promote?"] {
        post(&format!("/messages/{target}topic=t&to=now&dry=true"));
    }
    ["/ping", "/health/live", "/health/startup", "/health/ready"]
        .into_iter()
        .for_each(|target| drop(get(target)));

    api.call("POST", "/publish?topic=t&delay=400d", "x", 400);
    api.call("POST", "/pub?topic=t", &"x".repeat(2 << 20), 413);
    api.call("GET", "/messages?topic=none", "", 404);
    api.node.http().post_ok("/mesh/drain", "");
    api.call("POST", "/publish?topic=t", "x", 503);
    api.call("GET", "/health/ready", "", 503);

    let publish = api.document["paths"]["/publish"]["post"]["parameters"].as_array().expect("a list");
    assert!(publish.iter().any(|it| it["name"] == "traceparent" && it["in"] == "header"));
}
