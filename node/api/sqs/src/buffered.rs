//! Checks and answers sends for a sidecar's buffer, which cannot ask about their queue. Pure.
//!
//! The buffer repeats each send at a node later. So what depends on the queue's attributes is left open here.

use axum::response::Response;
use bruit_wire::TopicName;
use http::{header::HOST, request::Parts};
use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    call::{Batch, Writer, queue_of, queue_url},
    checksum::{Uuid, uuid},
    content::ATTRIBUTES_MAX,
    dispatch::json_action,
    error::{Error, Kind, Result},
    name::QueueName,
    protocol::{Parameters, Protocol, form},
    requests::{AttributeValue, BatchRequest, Map, QueueRequest, SendRequest, required},
    send::{Rules, Sent, size_as_sent},
    settings::MESSAGE_MAX,
};

/// More than the size of the attributes that a buffer adds.
const ADDED_MAX: usize = 128;
const ACTIONS: [&str; 5] = ["SendMessage", "SendMessageBatch", "GetQueueUrl", "PurgeQueue", "DeleteQueue"];

/// A request that a sidecar cannot simply pass on.
#[derive(Debug)]
pub enum Intake {
    Sends(Sends),
    /// GetQueueUrl, with the response for a queue that exists.
    Url(Response),
    /// PurgeQueue or DeleteQueue, which has to follow the earlier sends to this topic.
    Removal(TopicName),
    Invalid(Response),
}

/// The valid messages of a SendMessage or SendMessageBatch.
#[derive(Debug)]
pub struct Sends {
    pub topic: TopicName,
    pub queue: String,
    pub messages: Vec<Message>,
    /// The response for when they are stored.
    pub success: Response,
    writer: Writer,
}

#[derive(Debug)]
pub struct Message {
    pub body: String,
    /// Its entry in a SendMessageBatch, without the body. The `Id` is the MessageId that its sender gets.
    pub entry: serde_json::Map<String, Value>,
    /// How many small attributes can be added to it.
    pub spare_attributes: usize,
}

/// Why valid messages are not stored.
#[derive(Debug, Clone, Copy)]
pub enum Obstacle {
    Forbidden,
    NoQueue,
    Unavailable,
}

/// `None` if the request does not concern a buffer.
pub fn read(request: &Parts, body: &[u8], random: &dyn Fn() -> [u8; 16]) -> Option<Intake> {
    let known = |asked: &str| ACTIONS.into_iter().find(|it| *it == asked);
    let (protocol, action, parameters) = if let Some(asked) = json_action(&request.headers) {
        (Protocol::Json, known(asked)?, Parameters::Json(body))
    } else {
        let shaped = form::read(request.uri.query().unwrap_or_default().as_bytes(), body).ok()?;
        (Protocol::Query, known(shaped["Action"].as_str()?)?, Parameters::Query(shaped))
    };

    let writer = Writer { protocol, action, request_id: uuid(random()) };
    let reader = Reader { request, writer, random };
    let intake = match action {
        "SendMessage" => parameters.read().and_then(|it| reader.one(it)),
        "SendMessageBatch" => parameters.read().and_then(|it| reader.batch(it)),
        "GetQueueUrl" => parameters.read::<QueueRequest>().and_then(|it| reader.url(&it)),
        _ => {
            let url = parameters.read::<QueueRequest>().ok()?.queue_url;
            Ok(Intake::Removal(queue_of(request, url.as_deref()).ok()?.queue.topic))
        }
    };
    Some(intake.unwrap_or_else(|error| Intake::Invalid(writer.error(&error))))
}

impl Sends {
    pub fn refusal(&self, obstacle: Obstacle, why: &str) -> Response {
        self.writer.error(&match obstacle {
            Obstacle::Forbidden => Kind::AccessDenied.because(why),
            Obstacle::NoQueue => Error::no_queue(),
            Obstacle::Unavailable => Kind::ServiceUnavailable.because(why),
        })
    }
}

struct Reader<'a> {
    request: &'a Parts,
    writer: Writer,
    random: &'a dyn Fn() -> [u8; 16],
}

impl Reader<'_> {
    fn one(&self, send: SendRequest) -> Result<Intake> {
        let name = queue_of(self.request, send.queue_url.as_deref())?;
        let rules = Rules::of_any_queue(self.request, &name);
        rules.check_fifo(&send)?;
        let (message, sent) = prepare(&rules, send, uuid((self.random)()))?;
        Ok(self.sends(&name, vec![message], &sent))
    }

    fn batch(&self, batch: BatchRequest<SendRequest>) -> Result<Intake> {
        let name = queue_of(self.request, batch.queue_url.as_deref())?;
        let rules = Rules::of_any_queue(self.request, &name);
        let mut messages = Vec::new();
        let outcomes = Batch::from_iter(rules.entries(batch)?.into_iter().map(|(id, send)| {
            let sent = prepare(&rules, send, uuid((self.random)())).map(|(message, sent)| {
                messages.push(message);
                sent
            });
            (id, sent)
        }));
        Ok(self.sends(&name, messages, &outcomes))
    }

    fn url(&self, asked: &QueueRequest) -> Result<Intake> {
        let name = QueueName::parse(required(&asked.queue_name, "QueueName")?).ok_or_else(Error::no_queue)?;
        let host = self.request.headers.get(HOST).and_then(|host| host.to_str().ok());
        Ok(Intake::Url(self.reply(&json!({ "QueueUrl": queue_url("http", host, &name) }))))
    }

    fn sends(&self, name: &QueueName, messages: Vec<Message>, answer: &impl Serialize) -> Intake {
        let (topic, queue) = (name.queue.topic.clone(), name.to_string());
        Intake::Sends(Sends { topic, queue, messages, success: self.reply(answer), writer: self.writer })
    }

    fn reply(&self, answer: &impl Serialize) -> Response {
        let Writer { protocol, action, request_id } = self.writer;
        self.writer.response(protocol.write(action, answer, &request_id).into())
    }
}

fn prepare(rules: &Rules<'_>, send: SendRequest, id: Uuid) -> Result<(Message, Sent)> {
    let of_request =
        || Some(json!({ "AWSTraceHeader": { "DataType": "String", "StringValue": rules.trace? } }));
    let fields = [
        ("Id", Some(Value::from(&*id))),
        ("DelaySeconds", send.delay_seconds.map(|seconds| seconds.0.into())),
        ("MessageGroupId", send.message_group_id.as_deref().map(Value::from)),
        ("MessageDeduplicationId", send.message_deduplication_id.as_deref().map(Value::from)),
        ("MessageAttributes", written(&send.message_attributes)),
        ("MessageSystemAttributes", written(&send.message_system_attributes).or_else(of_request)),
    ];
    let entry = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
    let has_room = size_as_sent(&send) + ADDED_MAX <= MESSAGE_MAX;
    let spare_attributes =
        if has_room { ATTRIBUTES_MAX.saturating_sub(send.message_attributes.0.count) } else { 0 };

    let (outgoing, mut sent) = rules.prepare(send)?;
    sent.id = Some(id);
    let body = String::from_utf8(outgoing.body).expect("it was a string");
    Ok((Message { body, entry, spare_attributes }, sent))
}

/// Attributes in JSON. Each has only the value of its type, since nothing checks the other.
fn written(attributes: &Map<AttributeValue>) -> Option<Value> {
    let one = |it: &AttributeValue| match &it.data_type {
        Some(binary) if binary.starts_with("Binary") => {
            json!({ "DataType": binary, "BinaryValue": it.binary_value })
        }
        text => json!({ "DataType": text, "StringValue": it.string_value }),
    };
    let items = &attributes.0.items;
    (!items.is_empty()).then(|| items.iter().map(|(name, value)| (name.as_str(), one(value))).collect())
}
