//! ReceiveMessage.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bruit_access::places::Holder;
use bruit_delivery::queue::leases::Outcome;
use bruit_env::BoxFut;
use bruit_http::guard::REVOKED;
use bruit_policy::Gate;
use bruit_pull::{Leased, Pull, Receipt, Via};
use bruit_wire::nsq::MessageView;
use bruit_wire::refusal::Code;
use bytes::Bytes;
use serde::Serialize;
use tokio::time::Instant;

use crate::{
    access::Right,
    api::Api,
    call::{Answer, Call, Writer},
    catalogue,
    checksum::{self, Md5, Uuid},
    content::{
        self, Attribute, DEDUPE, FIRST_ID, FIRST_SENT, GROUP, NAME_MAX, RECEIVES, SENDER, SOURCE, TRACE, own,
    },
    error::{Kind, Result},
    name::{ACCOUNT, QueueName},
    requests::{BATCH_MAX, ReceiveRequest, within},
    send::checked_id,
    settings::{Options, VISIBILITY, WAIT},
    store::sequence_number,
};

/// For how long a ReceiveRequestAttemptId gets the same messages.
const ATTEMPT_WINDOW: Duration = Duration::from_secs(300);
/// About how many bytes it takes to remember an answer, and each of its messages, beside their frames.
const ATTEMPT_OVERHEAD: usize = 512;
/// The lease of messages that are given back at once, in ms.
const BRIEF_LEASE: u32 = 10_000;

/// A receive that has been checked. It keeps nothing of the request, since it may wait for long.
struct Receive {
    api: Arc<Api>,
    writer: Writer,
    caller: bruit_watch::watch::callers::Caller,
    name: QueueName,
    holder: Holder,
    pull: Pull,
    attempt_id: Option<String>,
    attribute_names: Vec<String>,
    system_names: Vec<String>,
    region: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Received<'a> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    messages: Vec<Message<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Message<'a> {
    message_id: String,
    receipt_handle: String,
    #[serde(rename = "MD5OfBody")]
    of_body: Md5,
    body: Cow<'a, str>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    attributes: BTreeMap<&'static str, String>,
    #[serde(rename = "MD5OfMessageAttributes", skip_serializing_if = "Option::is_none")]
    of_attributes: Option<Md5>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    message_attributes: BTreeMap<Cow<'a, str>, AttributeValue<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AttributeValue<'a> {
    data_type: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    string_value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    binary_value: Option<String>,
}

/// ReceiveMessage
pub(crate) async fn receive(call: Call) -> Answer {
    let (receive, revoked) = Box::pin(Receive::of(call)).await?;
    let leased = match receive.repeated() {
        Some(leased) => leased,
        None => tokio::select! {
            biased;
            taken = receive.take() => taken?,
            () = revoked => return Err(Kind::AccessDenied.because(REVOKED).with_refusal(Code::Unauthorized)),
        },
    };
    let messages = leased.iter().filter_map(|leased| receive.message(leased)).collect();
    Ok(receive.writer.answer(&receive.api, &Received { messages }))
}

impl Receive {
    /// The second result resolves if the client's token is revoked.
    async fn of(mut call: Call) -> Result<(Self, BoxFut<'static, ()>)> {
        let request: ReceiveRequest = call.read()?;
        let name = catalogue::named(&call, request.queue_url.as_deref(), |name| Right::Receive(name)).await?;
        let policies = call.api.node().broker.policies();
        let options = Options::of(&policies, &name);
        let visibility = within(request.visibility_timeout, "VisibilityTimeout", VISIBILITY)?;
        let pull = Pull {
            messages: within(request.max_number_of_messages, "MaxNumberOfMessages", 1..=BATCH_MAX as u64)?
                .unwrap_or(1),
            bytes: usize::MAX,
            wait: Duration::from_secs(
                within(request.wait_time_seconds, "WaitTimeSeconds", WAIT)?.unwrap_or(options.wait),
            ),
            lease: visibility
                .map_or_else(|| options.visibility_ms(&policies, &name), |seconds| seconds as u32 * 1000),
            whole_keys: name.is_fifo(),
        };

        let attempt_id = request.receive_request_attempt_id.as_deref().filter(|_| name.is_fifo());
        let attempt_id = checked_id(attempt_id, "ReceiveRequestAttemptId")?.map(str::to_owned);
        // Longer ones match nothing, and would take memory while the receive waits.
        let names = |list: Vec<String>| list.into_iter().filter(|name| name.len() <= NAME_MAX + ".*".len());
        let attribute_names =
            names(request.message_attribute_names.all("message attribute names")?).collect();
        let system_names = [
            request.message_system_attribute_names.all("attribute names")?,
            request.attribute_names.all("attribute names")?,
        ];
        let system_names = Vec::from_iter(system_names.into_iter().flat_map(names));
        let region = if system_names.is_empty() { String::new() } else { call.region() };
        let holder = Holder::of(call.identity.iter().flatten().next().map(|known| &*known.grant));
        let (revoked, caller, Call { api, writer, .. }) = (call.until_revoked(&name), call.caller(), call);
        Ok((
            Self {
                api,
                writer,
                caller,
                name,
                holder,
                pull,
                attempt_id,
                attribute_names,
                system_names,
                region,
            },
            revoked,
        ))
    }

    async fn take(&self) -> Result<Vec<Leased>> {
        self.api.check_still_there(&self.name)?;
        // A lease of no time might end before its receipt is made.
        let lease = if self.pull.lease == 0 { BRIEF_LEASE } else { self.pull.lease };
        let callers = &self.api.node().watch.callers;
        callers.note_pull(&self.caller, &self.name.queue, &[]);
        let leased = self
            .api
            .queues()
            .pull_existing(&self.holder, &self.name.queue, Pull { lease, ..self.pull })
            .await?;
        callers.note_leases(&self.caller, &self.name.queue, &leased, lease);
        if self.pull.lease == 0 {
            // The owner has to have them back before the worker can delete them. If it cannot be reached, their leases end soon.
            let receipts = Vec::from_iter(leased.iter().map(|it| it.receipt));
            let answer = bruit_pull::Answer::new(&self.name.queue, Via::Pull, Outcome::Requeue { delay: 0 });
            self.api.node().pulls.answer_here(answer, &receipts).await;
        } else if let Some(id) = self.attempt_id.clone().filter(|_| !leased.is_empty()) {
            // A frame is a slice of a larger buffer, which it would keep alive.
            let copies = Vec::from_iter(
                leased.iter().map(|it| Leased { frame: Bytes::copy_from_slice(&it.frame), ..*it }),
            );
            let weight = ATTEMPT_OVERHEAD
                + copies.iter().map(|it| it.frame.len() + size_of::<Leased>()).sum::<usize>();
            self.api.attempts.lock().insert((self.name.queue.clone(), id), (Instant::now(), copies), weight);
        }
        Ok(leased)
    }

    /// The messages that the same attempt got before, with a fresh timeout, unless something has happened to one of them.
    fn repeated(&self) -> Option<Vec<Leased>> {
        let key = (self.name.queue.clone(), self.attempt_id.clone()?);
        let (_, leased) =
            self.api.attempts.lock().get(&key).filter(|(at, _)| at.elapsed() < ATTEMPT_WINDOW)?.clone();
        let is_untouched = |Leased { receipt, .. }: &Leased| {
            self.api.used_receipts.lock().get(receipt).is_none()
                && self.api.node().pulls.holds(&self.name.queue, Via::Pull, receipt)
        };
        leased.iter().all(is_untouched).then_some(())?;
        self.settle(&leased, Outcome::Extend { lease: self.pull.lease });
        Some(leased)
    }

    fn settle(&self, leased: &[Leased], outcome: Outcome) {
        let receipts = Vec::from_iter(leased.iter().map(|it| it.receipt));
        self.api.node().pulls.settle(&self.name.queue, Via::Pull, &receipts, outcome);
    }

    fn message<'a>(&self, Leased { frame, receipt }: &'a Leased) -> Option<Message<'a>> {
        let view = MessageView::parse_frame(frame)?;
        let (body, mut attributes) = content::stored(view.content());
        attributes
            .retain(|attribute| self.attribute_names.iter().any(|asked| is_meant(asked, &attribute.name)));
        let message_id = own(view.headers, FIRST_ID)
            .map_or_else(|| stored_id(self.name.topic(), receipt).to_string(), str::to_owned);
        Some(Message {
            receipt_handle: receipt.to_text(&self.name.queue),
            of_body: checksum::of_body(&body),
            body,
            attributes: self.system_attributes(&view, receipt, &message_id),
            message_id,
            of_attributes: content::checksum_of(&attributes),
            message_attributes: attributes.into_iter().map(written).collect(),
        })
    }

    fn system_attributes(
        &self,
        message: &MessageView<'_>,
        receipt: &Receipt,
        id: &str,
    ) -> BTreeMap<&'static str, String> {
        if self.system_names.is_empty() {
            return BTreeMap::new();
        }
        let text = |header| own(message.headers, header).map(str::to_owned);
        let number = |header| own(message.headers, header).and_then(|text| text.parse::<u64>().ok());
        let of_fifo = |value: &dyn Fn() -> Option<String>| self.name.is_fifo().then(value).flatten();
        let all: [(&str, &dyn Fn() -> Option<String>); 9] = [
            ("SenderId", &|| text(SENDER).or_else(|| Some(ACCOUNT.to_owned()))),
            ("SentTimestamp", &|| {
                Some(number(FIRST_SENT).unwrap_or(message.timestamp.unsigned_abs() / 1_000_000).to_string())
            }),
            ("ApproximateReceiveCount", &|| {
                Some(number(RECEIVES).unwrap_or(0).saturating_add(receipt.attempts.into()).to_string())
            }),
            ("ApproximateFirstReceiveTimestamp", &|| Some(self.first_received_ms(id).to_string())),
            ("MessageGroupId", &|| text(GROUP)),
            ("MessageDeduplicationId", &|| {
                of_fifo(&|| Some(own(message.headers, DEDUPE)?.rsplit(' ').next()?.to_owned()))
            }),
            ("SequenceNumber", &|| {
                of_fifo(&|| {
                    Some(sequence_number(Gate::term_of(message.headers), receipt.owners_id().sequence()))
                })
            }),
            ("AWSTraceHeader", &|| text(TRACE)),
            ("DeadLetterQueueSourceArn", &|| {
                Some(QueueName::parse(own(message.headers, SOURCE)?)?.arn(&self.region))
            }),
        ];
        let asked = all
            .into_iter()
            .filter(|(name, _)| self.system_names.iter().any(|asked| asked == name || asked == "All"));
        asked.filter_map(|(name, value)| Some((name, value()?))).collect()
    }

    fn first_received_ms(&self, id: &str) -> u64 {
        // Another publisher may have made up an id of any length.
        let key = md5::compute(format!("{} {id}", self.name.channel())).0;
        let mut remembered = self.api.first_received.lock();
        remembered.get(&key).copied().unwrap_or_else(|| {
            let now_ms = self.api.node().env.wall_ms();
            remembered.insert(key, now_ms, 1);
            now_ms
        })
    }
}

/// The id that a message got when it was stored in this topic.
pub(crate) fn stored_id(topic: &str, receipt: &Receipt) -> Uuid {
    checksum::message_id(receipt.owner.bits(), topic, receipt.owners_id().sequence())
}

/// Whether a receive that has `asked` for a name or a prefix gets an attribute.
fn is_meant(asked: &str, name: &str) -> bool {
    asked == name
        || ["All", "*"].contains(&asked)
        || asked.strip_suffix(".*").is_some_and(|prefix| name.starts_with(prefix))
}

fn written(attribute: Attribute<'_>) -> (Cow<'_, str>, AttributeValue<'_>) {
    let (string_value, binary_value) = match attribute.is_binary() {
        true => (None, Some(BASE64.encode(&attribute.value))),
        false => (Some(String::from_utf8_lossy(&attribute.value).into_owned()), None),
    };
    (attribute.name, AttributeValue { data_type: attribute.data_type, string_value, binary_value })
}
