//! Reads a request of SQS's API and its answer, in JSON or in the query protocol. Pure.
//!
//! It shares no code with the node, so the two cannot be wrong in the same way.

use bruit_plans::json::{list, text};
use http::Request;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

use crate::{lost_ack::LostAck, plan::SQS_CHANNEL};

/// Most parts of a parameter's name that are told apart.
const DEPTH_MAX: usize = 8;
/// A queue with a longer name has a topic of another name, and is not followed.
const NAME_MAX: usize = 64;
const ACCOUNT_LEN: usize = 12;
const NAMESPACE: &str = "http://queue.amazonaws.com/doc/2012-11-05/";

/// A request about a queue.
pub(crate) struct Call {
    pub(super) action: String,
    /// As `topic/channel`.
    pub(super) queue: String,
    /// In the query protocol, `A.1.B=x` becomes `{"A": {"1": {"B": "x"}}}`.
    pub(super) parameters: Value,
    pub(super) is_json: bool,
}

impl Call {
    /// `None` if the request is not one of SQS's, or names no queue.
    pub(crate) fn of(request: &Request<Vec<u8>>) -> Option<Self> {
        let (action, parameters): (String, Value) = match request.headers().get("x-amz-target") {
            Some(target) => {
                let action = target.to_str().ok()?.strip_prefix("AmazonSQS.")?;
                (action.to_owned(), serde_json::from_slice(request.body()).ok()?)
            }
            None => {
                let parameters =
                    form([request.uri().query().unwrap_or_default(), str::from_utf8(request.body()).ok()?]);
                (parameters["Action"].as_str()?.to_owned(), parameters)
            }
        };
        let named = parameters["QueueUrl"].as_str().or(parameters["QueueName"].as_str());
        let queue = queue_of(named.unwrap_or(request.uri().path()))?;
        Some(Self { action, queue, parameters, is_json: request.headers().contains_key("x-amz-target") })
    }

    /// The entries of a batch. Any other request is its own entry.
    pub(super) fn entries(&self) -> Vec<&Value> {
        if !self.action.ends_with("Batch") {
            return vec![&self.parameters];
        }
        let numbered = values(&self.parameters[format!("{}RequestEntry", self.action)]);
        list(&self.parameters["Entries"]).iter().chain(numbered).collect()
    }

    pub(super) fn receipts(&self) -> Vec<&str> {
        self.entries().into_iter().map(|entry| text(&entry["ReceiptHandle"])).collect()
    }

    /// Respond to a delete as a node would that has carried it out.
    pub(super) fn confirm(&self) -> LostAck {
        let action = &self.action;
        let ids = self.entries().into_iter().map(|entry| text(&entry["Id"]));
        let is_batch = action.ends_with("Batch");
        if self.is_json {
            let entries = Vec::from_iter(ids.map(|id| json!({ "Id": id })));
            let body = if is_batch { json!({ "Successful": entries, "Failed": [] }) } else { json!({}) };
            return LostAck::of_delete("application/x-amz-json-1.0", &body.to_string());
        }

        // A valid id needs no escaping.
        let entries = String::from_iter(
            ids.map(|id| format!("<{action}ResultEntry><Id>{id}</Id></{action}ResultEntry>")),
        );
        let result =
            if is_batch { format!("<{action}Result>{entries}</{action}Result>") } else { String::new() };
        let metadata = "<ResponseMetadata><RequestId>lost</RequestId></ResponseMetadata>";
        let body = format!(r#"<{action}Response xmlns="{NAMESPACE}">{result}{metadata}</{action}Response>"#);
        LostAck::of_delete("text/xml", &body)
    }
}

/// The names and values of an entry's `Attribute`s or `MessageAttribute`s.
pub(super) fn attributes<'a>(
    entry: &'a Value,
    kind: &str,
) -> impl Iterator<Item = (&'a str, &'a Value)> + use<'a> {
    let named = entry[format!("{kind}s")].as_object().into_iter().flatten();
    let numbered = values(&entry[kind]).map(|it| (text(&it["Name"]), &it["Value"]));
    named.map(|(name, value)| (name.as_str(), value)).chain(numbered)
}

/// A number, which may be written as a text.
pub(super) fn count(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

/// An answer as the JSON protocol has it, as far as it is needed.
pub(super) fn answer(body: &[u8]) -> Value {
    let xml = String::from_utf8_lossy(body);
    if !xml.starts_with('<') {
        return serde_json::from_slice(body).unwrap_or_default();
    }
    let message = |it: &str| {
        let attributes = elements(it, "Attribute").map(|it| (field(it, "Name"), field(it, "Value").into()));
        json!({
            "MessageId": field(it, "MessageId"),
            "ReceiptHandle": field(it, "ReceiptHandle"),
            "Body": field(it, "Body"),
            "Attributes": Map::from_iter(attributes),
        })
    };
    let sent = elements(&xml, "SendMessageBatchResultEntry").map(|it| json!({ "Id": field(it, "Id") }));
    json!({
        "Messages": Vec::from_iter(elements(&xml, "Message").map(message)),
        "Successful": Vec::from_iter(sent),
        "message": field(&xml, "Message"),
    })
}

/// The `topic/channel` that a queue's name or URL stands for.
fn queue_of(url: &str) -> Option<String> {
    let parts = Vec::from_iter(url.split('?').next()?.trim_matches('/').split('/'));
    let is_account = |part: &str| part.len() == ACCOUNT_LEN && part.bytes().all(|c| c.is_ascii_digit());
    let (topic, channel) = match parts[..] {
        [.., account, topic, channel] if is_account(account) => (topic, channel),
        _ => (*parts.last()?, SQS_CHANNEL),
    };
    (1..=NAME_MAX).contains(&topic.len()).then(|| format!("{topic}/{channel}"))
}

fn form(parts: [&str; 2]) -> Value {
    let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
    let mut root = Value::Null;
    for (name, value) in parts.iter().flat_map(|part| part.split('&')).filter_map(|it| it.split_once('=')) {
        let mut place = &mut root;
        for step in decode(name).splitn(DEPTH_MAX, '.') {
            if !place.is_object() {
                *place = json!({});
            }
            place = &mut place[step];
        }
        *place = decode(value).into();
    }
    root
}

fn values(object: &Value) -> impl Iterator<Item = &Value> {
    object.as_object().into_iter().flat_map(Map::values)
}

/// The content of each element with this name. None of them contains another.
fn elements<'a>(mut xml: &'a str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let opening = format!("<{name}>");
    let closing = format!("</{name}>");
    std::iter::from_fn(move || {
        let (content, rest) = xml.split_once(&opening)?.1.split_once(&closing)?;
        xml = rest;
        Some(content)
    })
}

/// The text of the first element with this name.
pub(super) fn field(xml: &str, name: &str) -> String {
    const ENTITIES: [(&str, &str); 5] =
        [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&#13;", "\r"), ("&amp;", "&")];
    let escaped = elements(xml, name).next().unwrap_or_default().to_owned();
    ENTITIES.iter().fold(escaped, |text, (entity, plain)| text.replace(entity, plain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_protocols_give_the_same_batch() {
        let entry =
            json!({ "Id": "a", "MessageBody": "x y&", "MessageAttributes": { "k": { "StringValue": "v" } } });
        let body = json!({ "QueueUrl": "http://host/000000000000/orders/billing", "Entries": [entry] });
        let in_json = Request::post("/").header("X-Amz-Target", "AmazonSQS.SendMessageBatch");
        let fields =
            "Id=a MessageBody=x+y%26 MessageAttribute.1.Name=k MessageAttribute.1.Value.StringValue=v";
        let fields =
            String::from_iter(fields.split(' ').map(|it| format!("&SendMessageBatchRequestEntry.1.{it}")));
        let in_query = Request::post("/000000000000/orders/billing?Action=SendMessageBatch&A=1&A.B=2");

        for request in [in_json.body(body.to_string().into()), in_query.body(fields.into())] {
            let call = Call::of(&request.unwrap()).unwrap();
            let [entry] = call.entries()[..] else { panic!("{}", call.parameters) };
            assert_eq!((call.queue.as_str(), text(&entry["MessageBody"])), ("orders/billing", "x y&"));
            let attributes = Vec::from_iter(attributes(entry, "MessageAttribute"));
            assert_eq!(attributes, [("k", &json!({ "StringValue": "v" }))]);
        }
    }

    #[test]
    fn a_body_in_xml_is_unescaped_once() {
        let answer = answer(b"<R><Message><Body>&lt;&amp;lt;</Body></Message><Message></Message></R>");
        assert_eq!(
            Vec::from_iter(list(&answer["Messages"]).iter().map(|it| text(&it["Body"]))),
            ["<&lt;", ""]
        );
    }
}
