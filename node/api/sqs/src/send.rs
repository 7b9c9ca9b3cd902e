//! SendMessage and SendMessageBatch.

use std::time::Duration;

use bruit_gossip::{Deletion, Name, View};
use bruit_homes::Place;
use bruit_http::{front::FORWARDED, reply::with_copies};
use bruit_policy::Dedupe;
use bruit_queues::{Accepted, SizeLimit};
use bruit_wire::{amqp::USER_ID, nsq::HeaderBlock, refusal::Code};
use http::{HeaderName, request::Parts};
use ring::digest::{SHA256, digest};
use serde::Serialize;

use crate::{
    access::Right,
    call::{Answer, Batch, Call},
    catalogue,
    checksum::{self, Md5, Uuid},
    content::{self, Attribute, DEDUPE, GROUP, SENDER, TRACE},
    error::{Error, Kind, Result},
    name::QueueName,
    queues::complete_fifo,
    requests::{BatchRequest, SendRequest, required, within},
    settings::{DELAY, MESSAGE_MAX, Options},
    store::{Outgoing, sequence_number, store},
};

/// Longest group, deduplication id or attempt id.
const ID_MAX: usize = 128;
/// Tracing libraries put it on each request, and receivers get it as `AWSTraceHeader`.
const TRACE_HEADER: HeaderName = HeaderName::from_static("x-amzn-trace-id");
/// A longer one is left out, since it is no reason to refuse a message.
const TRACE_HEADER_MAX: usize = 256;

#[derive(Serialize)]
pub(crate) struct Sent {
    #[serde(rename = "MessageId")]
    pub(crate) id: Option<Uuid>,
    #[serde(rename = "MD5OfMessageBody")]
    of_body: Md5,
    #[serde(rename = "MD5OfMessageAttributes", skip_serializing_if = "Option::is_none")]
    of_attributes: Option<Md5>,
    #[serde(rename = "MD5OfMessageSystemAttributes", skip_serializing_if = "Option::is_none")]
    of_system_attributes: Option<Md5>,
    #[serde(rename = "SequenceNumber", skip_serializing_if = "Option::is_none")]
    sequence_number: Option<String>,
}

/// What decides about the messages of one request.
pub(crate) struct Rules<'a> {
    name: &'a QueueName,
    options: Options,
    /// Amazon counts the body and the attributes, and none of the other headers that a message gets.
    size: SizeLimit,
    /// See [`deletion_within_topic`].
    deletion: Option<Deletion>,
    sender: Option<&'a str>,
    /// For messages that name no trace of their own.
    pub(crate) trace: Option<&'a str>,
    /// Whether the request is a buffer's, which alone may say [when](Dedupe::TIME) a message was sent.
    is_from_buffer: bool,
}

/// SendMessage
pub(crate) async fn one(mut call: Call) -> Answer {
    let request: SendRequest = call.read()?;
    let name = catalogue::named(&call, request.queue_url.as_deref(), |name| Right::Send(name)).await?;
    complete_fifo(&call, &name).await?;
    let rules = Rules::of(&call, &name);
    rules.check_fifo(&request)?;
    let (message, sent) = rules.prepare(request)?;
    let Accepted { places, too_few_copies, .. } =
        store(&call.api, &name, vec![message], bruit_broker::Charge::Publish).await?;
    call.api.node().watch.callers.note_publish(&call.caller(), 1);
    Ok(with_copies(call.reply(&sent.at(&name, places.first())?)?, too_few_copies))
}

/// SendMessageBatch
pub(crate) async fn batch(mut call: Call) -> Answer {
    let request: BatchRequest<SendRequest> = call.read()?;
    let name = catalogue::named(&call, request.queue_url.as_deref(), |name| Right::Send(name)).await?;
    complete_fifo(&call, &name).await?;
    let rules = Rules::of(&call, &name);
    let entries = rules.entries(request)?;

    let (mut messages, mut outcomes) = (Vec::with_capacity(entries.len()), Vec::with_capacity(entries.len()));
    for (id, entry) in entries {
        let (message, sent) = match rules.prepare(entry) {
            Ok((message, sent)) => (Some(message), Ok(sent)),
            Err(error) => (None, Err(error)),
        };
        messages.extend(message);
        outcomes.push((id, sent));
    }
    let Accepted { places, too_few_copies, .. } =
        store(&call.api, &name, messages, bruit_broker::Charge::Publish).await?;
    call.api.node().watch.callers.note_publish(&call.caller(), places.len());
    let mut places = places.iter();
    let batch = Batch::from_iter(
        outcomes.into_iter().map(|(id, sent)| (id, sent.and_then(|sent| sent.at(&name, places.next())))),
    );
    Ok(with_copies(call.reply(&batch)?, too_few_copies))
}

/// The size of a message that has not been checked yet.
pub(crate) fn size_as_sent(request: &SendRequest) -> usize {
    let len = |text: &Option<String>| text.as_ref().map_or(0, String::len);
    let attributes = request.message_attributes.0.items.iter().map(|(name, value)| {
        let decoded =
            value.binary_value.as_ref().map_or(0, |base64| base64.trim_end_matches('=').len() * 3 / 4);
        name.len() + len(&value.data_type) + len(&value.string_value) + decoded
    });
    len(&request.message_body) + attributes.sum::<usize>()
}

impl Sent {
    fn at(self, name: &QueueName, place: Option<&Place>) -> Result<Self> {
        let unknown =
            || Kind::ServiceUnavailable.because("The queue's home has not said where the message is.");
        let Place { owner, term, sequence, .. } = *place.ok_or_else(unknown)?;
        let sequence_number = name.is_fifo().then(|| sequence_number(term, sequence));
        Ok(Self {
            id: Some(checksum::message_id(owner.bits(), name.topic(), sequence)),
            sequence_number,
            ..self
        })
    }
}

impl<'a> Rules<'a> {
    fn of(call: &'a Call, name: &'a QueueName) -> Self {
        let node = call.api.node();
        let options = Options::of(&node.broker.policies(), name);
        let size = size_limit((options.max_size as usize).min(call.api.queues().router.size_limit().bytes));
        Self {
            name,
            options,
            size,
            deletion: name.is_fifo().then(|| deletion_within_topic(&node.mesh.view(), name)).flatten(),
            sender: call.known().and_then(|identity| identity.access_key.as_deref()),
            trace: trace_of(&call.request),
            is_from_buffer: call.request.headers.contains_key(FORWARDED),
        }
    }

    /// The rules for a queue of which only the name is known.
    pub(crate) fn of_any_queue(request: &'a Parts, name: &'a QueueName) -> Self {
        let (options, trace) = (Options::most_lenient(), trace_of(request));
        Self {
            name,
            options,
            size: size_limit(MESSAGE_MAX),
            deletion: None,
            sender: None,
            trace,
            is_from_buffer: false,
        }
    }

    /// The entries with their ids, unless the batch fails as a whole.
    pub(crate) fn entries(&self, request: BatchRequest<SendRequest>) -> Result<Vec<(String, SendRequest)>> {
        let entries = request.checked(|entry| entry.id.take())?;
        for (index, (_, entry)) in entries.iter().enumerate() {
            self.check_fifo(entry).map_err(|error| error.at(index))?;
        }
        let size: usize = entries.iter().map(|(_, entry)| size_as_sent(entry)).sum();
        if size > MESSAGE_MAX {
            let why = format!(
                "Batch requests cannot be longer than {MESSAGE_MAX} bytes. You have sent {size} bytes."
            );
            return Err(Kind::BatchRequestTooLong
                .because(why)
                .with_refusal(Code::BodyTooLarge.with_limit(MESSAGE_MAX as u64)));
        }
        Ok(entries)
    }

    /// What fails a whole batch if one entry has it.
    pub(crate) fn check_fifo(&self, request: &SendRequest) -> Result<()> {
        if !self.name.is_fifo() {
            return Ok(());
        }
        required(&request.message_group_id, "MessageGroupId")?;
        if request.message_deduplication_id.is_none() && !self.options.dedupes_by_content {
            let why = "The queue should either have ContentBasedDeduplication enabled or MessageDeduplicationId provided explicitly";
            return Err(Kind::InvalidParameterValue.because(why).with_refusal(Code::DeduplicationIdMissing));
        }
        Ok(())
    }

    /// Check a message, and return it with its answer, which has no id yet.
    pub(crate) fn prepare(&self, request: SendRequest) -> Result<(Outgoing, Sent)> {
        let body = required(&request.message_body, "MessageBody")?;
        if content::text(body.as_bytes()).is_none() {
            return Err(Kind::InvalidMessageContents.because(
                "Invalid characters found. Valid unicode characters are #x9 | #xA | #xD | #x20 to #xD7FF | #xE000 to #xFFFD | #x10000 to #x10FFFF",
            ));
        }
        let delay = self.delay(&request)?;
        let mut block = HeaderBlock::default();
        self.add_group_and_id(&request, body, &mut block)?;

        let attributes = content::sent(request.message_attributes)?;
        self.size.check(body.len() + attributes.iter().map(Attribute::size).sum::<usize>())?;
        let trace = content::sent_trace(request.message_system_attributes)?;
        // Only a node may say who has sent a message, and only a buffer when.
        let is_kept = |it: &&Attribute<'_>| {
            !it.name.eq_ignore_ascii_case(USER_ID)
                && (self.is_from_buffer || !it.name.eq_ignore_ascii_case(Dedupe::TIME))
        };
        attributes.iter().filter(is_kept).for_each(|attribute| attribute.add_to(&mut block));
        let time = request.bruit_time.filter(|_| self.is_from_buffer);
        if let Some(time) = time.filter(|_| block.headers().get(Dedupe::TIME).is_none()) {
            // Behind the attributes, of which a receiver gets the first ten.
            block.add_unchecked(Dedupe::TIME, time.0.to_string().as_bytes());
        }
        let traced = trace.as_ref().map(|trace| &*trace.value).or(self.trace.map(str::as_bytes));
        traced.iter().for_each(|trace| block.add_unchecked(TRACE, trace));
        self.sender.iter().for_each(|sender| block.add_unchecked(SENDER, sender.as_bytes()));

        let sent = Sent {
            id: None,
            of_body: checksum::of_body(body),
            of_attributes: content::checksum_of(&attributes),
            of_system_attributes: content::checksum_of(trace.as_slice()),
            sequence_number: None,
        };
        let body = request.message_body.unwrap_or_default().into_bytes();
        Ok((Outgoing { header_block: block.headers().as_bytes().to_vec(), body, delay }, sent))
    }

    fn delay(&self, request: &SendRequest) -> Result<Duration> {
        let seconds = match within(request.delay_seconds, "DelaySeconds", DELAY)? {
            Some(own @ 1..) if self.name.is_fifo() => return Err(not_for_this_type("DelaySeconds", own)),
            Some(own) if !self.name.is_fifo() => own,
            _ => self.options.delay,
        };
        Ok(Duration::from_secs(seconds))
    }

    fn add_group_and_id(&self, request: &SendRequest, body: &str, block: &mut HeaderBlock) -> Result<()> {
        let group = checked_id(request.message_group_id.as_deref(), "MessageGroupId")?;
        let id = checked_id(request.message_deduplication_id.as_deref(), "MessageDeduplicationId")?;
        group.iter().for_each(|group| block.add_unchecked(GROUP, group.as_bytes()));
        if !self.name.is_fifo() {
            return id.map_or(Ok(()), |id| Err(not_for_this_type("MessageDeduplicationId", id)));
        }

        let id = id.map_or_else(|| checksum::hex(digest(&SHA256, body.as_bytes()).as_ref()), str::to_owned);
        let mut key = self.deletion.map(|deletion| format!("{deletion} ")).unwrap_or_default();
        key.extend(group.filter(|_| self.options.dedupes_per_group).map(|group| format!("{group} ")));
        block.add_unchecked(DEDUPE, (key + &id).as_bytes());
        Ok(())
    }
}

const fn size_limit(bytes: usize) -> SizeLimit {
    let sentence = |bytes| {
        format!("One or more parameters are invalid. Reason: Message must be shorter than {bytes} bytes.")
    };
    SizeLimit { bytes, sentence }
}

fn trace_of(request: &Parts) -> Option<&str> {
    request
        .headers
        .get(TRACE_HEADER)?
        .to_str()
        .ok()
        .filter(|trace| (1..=TRACE_HEADER_MAX).contains(&trace.len()))
}

/// The last deletion of a queue, if its topic has outlived that. The topic remembers the ids of the deleted queue, so those of
/// the new one have to differ.
fn deletion_within_topic(view: &View, name: &QueueName) -> Option<Deletion> {
    let of_topic = view.last_deletion(&Name::topic(name.queue.topic.clone()));
    Some(view.last_deletion(&name.in_mesh())).filter(|deletion| *deletion > of_topic)
}

pub(crate) fn checked_id<'a>(id: Option<&'a str>, parameter: &str) -> Result<Option<&'a str>> {
    match id {
        Some(id) if !(1..=ID_MAX).contains(&id.len()) || !id.bytes().all(|c| c.is_ascii_graphic()) => {
            Err(Error::invalid(
                parameter,
                id,
                format_args!("It has 1 to {ID_MAX} letters, digits and punctuation marks"),
            ))
        }
        id => Ok(id),
    }
}

fn not_for_this_type(parameter: &str, value: impl std::fmt::Display) -> Error {
    Error::invalid(parameter, value, "The request include parameter that is not valid for this queue type")
}
