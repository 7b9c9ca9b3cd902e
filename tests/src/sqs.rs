//! Requests to the SQS API, without an SDK.

use serde_json::Value;

use crate::{Http, Node, Reply, teams::ask};

/// Call an action of the SQS API that has to succeed.
pub fn sqs(node: &Node, action: &str, parameters: &Value) -> Value {
    let body = parameters.to_string();
    let request = format!(
        "POST / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nX-Amz-Target: AmazonSQS.{action}\r\n\
         Content-Type: application/x-amz-json-1.0\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let reply = node.http().exchange(request.as_bytes());
    assert_eq!(reply.status, 200, "{action}: {}", reply.text());
    reply.json()
}

/// Call an action with a token.
pub fn sqs_as(http: Http, token: &str, action: &str, parameters: &Value) -> Reply {
    ask(http, token, "POST /", &format!("X-Amz-Target: AmazonSQS.{action}\r\n"), &parameters.to_string())
}
