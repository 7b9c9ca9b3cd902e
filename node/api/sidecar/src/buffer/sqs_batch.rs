//! Repeats stored sends of SQS as a SendMessageBatch, and judges the response. Pure.
//!
//! `/publish/batch` takes more messages at a time. But it knows neither whether their queue exists, nor its delay and its rules
//! for deduplication.

use bruit_broker::Seen;
use bruit_client::response;
use bruit_wire::{nsq::MessageView, refusal::Code};
use bytes::Bytes;
use http::{Request, Response, StatusCode, header::CONTENT_TYPE};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{
    batch::{Batch, KEY, SEND, TIME},
    published::Times,
    stamp::{STAMP, Stamp},
    verdict::{Cause, Hold, Verdict},
};

/// Most entries of a SendMessageBatch.
pub(super) const ENTRIES_MAX: usize = 10;
pub(super) const NO_QUEUE: &str = "AWS.SimpleQueueService.NonExistentQueue";

/// The value of the header [`SEND`], in JSON. Later releases have to read this.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredSend {
    pub(super) queue: String,
    pub(super) entry: Map<String, Value>,
    pub(super) spare_attributes: usize,
}

/// What was sent, as far as the response refers to it.
pub(super) struct Entries {
    ids: Vec<Value>,
    first_without_deduplication_id: Option<usize>,
}

/// The sends to one queue with which the `waiting` messages begin, within `bytes` unless it is only one.
pub(super) fn batch(waiting: &[Seen], bytes: usize, times: &Times) -> Option<(Batch, Entries)> {
    let (mut queue, mut entries, mut sequences, mut size) = (None, Vec::new(), Vec::new(), 0);
    for Seen { sequence, frame, .. } in waiting.iter().take(ENTRIES_MAX) {
        let Some((its_queue, entry)) = entry(frame, times) else { break };
        size += entry.to_string().len();
        if queue.as_ref().is_some_and(|queue| *queue != its_queue || size > bytes) {
            break;
        }
        queue = Some(its_queue);
        entries.push(entry);
        sequences.push(*sequence);
    }

    let sent = Entries {
        ids: entries.iter().map(|entry| entry["Id"].clone()).collect(),
        first_without_deduplication_id: entries
            .iter()
            .position(|entry| entry["MessageDeduplicationId"].is_null()),
    };
    let url = format!("/000000000000/{}", queue?);
    let request = request("SendMessageBatch", &json!({ "QueueUrl": url, "Entries": entries }));
    Some((Batch { request, sequences }, sent))
}

/// The queue and the entry of a stored message, if it is a send.
fn entry(frame: &[u8], times: &Times) -> Option<(String, Value)> {
    let message = MessageView::parse_frame(frame)?;
    let StoredSend { queue, mut entry, spare_attributes } =
        serde_json::from_slice(message.headers.get(SEND)?).ok()?;
    let stamp = Stamp::decode(message.headers.get(STAMP)?)?;
    if let Some(delay) = entry.get_mut("DelaySeconds") {
        *delay = delay.as_u64()?.saturating_sub(times.age_ms(stamp) / 1000).into();
    }
    entry.insert("MessageBody".to_owned(), str::from_utf8(message.body).ok()?.into());

    let time = times.published_ms(stamp);
    let added = [(KEY, entry.get("Id")?.clone()), (TIME, time.to_string().into())];
    if spare_attributes < added.len() {
        entry.insert("BruitTime".to_owned(), time.into());
    }
    let attributes = entry.entry("MessageAttributes").or_insert_with(|| json!({})).as_object_mut()?;
    attributes.retain(|own, _| !own.eq_ignore_ascii_case(TIME));
    for (name, value) in added.into_iter().take(spare_attributes) {
        if !attributes.keys().any(|own| own.eq_ignore_ascii_case(name)) {
            attributes.insert(name.to_owned(), json!({ "DataType": "String", "StringValue": value }));
        }
    }
    Some((queue, entry.into()))
}

pub(super) fn request(action: &'static str, parameters: &Value) -> Request<Bytes> {
    Request::post("/")
        .header("x-amz-target", format!("AmazonSQS.{action}"))
        .header(CONTENT_TYPE, "application/x-amz-json-1.0")
        .body(parameters.to_string().into())
        .expect("an action is a word")
}

impl Entries {
    /// `None` if the response is not SQS's.
    pub(super) fn verdict(&self, answer: &Response<Bytes>) -> Option<Verdict> {
        let said: Value = serde_json::from_slice(answer.body()).ok()?;
        if answer.status() == StatusCode::OK {
            return self.verdict_on_each(said["Successful"].as_array()?, said["Failed"].as_array()?);
        }

        let (refusal, why) = (response::refusal(answer)?, said["message"].as_str()?);
        // The one flaw of a message that fails its whole batch, and that only its queue can tell. A proxy may strip the index.
        if refusal.code == Code::DeduplicationIdMissing
            && let Some(index) = self.first_without_deduplication_id
        {
            return Some(Verdict::Rejected { index, why: why.to_owned() });
        }
        let code = response::sqs_code(answer)?;
        let cause = if code == NO_QUEUE { Cause::NoQueue } else { Cause::of(refusal.code) };
        Some(Verdict::Held(Hold::new(cause, &format_args!("{code}: {why}"))))
    }

    fn verdict_on_each(&self, successful: &[Value], failed: &[Value]) -> Option<Verdict> {
        let mut rejected = Vec::new();
        for (index, id) in self.ids.iter().enumerate() {
            if successful.iter().any(|entry| entry["Id"] == *id) {
                continue;
            }
            let failure = failed.iter().find(|entry| entry["Id"] == *id)?;
            let why = failure["Message"].as_str()?;
            if failure["SenderFault"] != true {
                return Some(Verdict::Held(Hold::new(Cause::Other, &why)));
            }
            rejected.push((index, why.to_owned()));
        }
        Some(if rejected.is_empty() { Verdict::Stored } else { Verdict::StoredExcept(rejected) })
    }
}
