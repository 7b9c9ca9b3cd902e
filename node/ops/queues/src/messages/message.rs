//! A message as JSON. Peeking, tailing, the web UI and the commands all use this one form.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bruit_broker::{Seen, Whereabouts};
use bruit_wire::nsq::{HeaderBlock, MessageView};
use serde::{Deserialize, Serialize};

/// Most messages in one answer.
pub const MESSAGES_MAX: usize = 1000;
/// Roughly the most message bytes that one node adds to an answer.
pub(crate) const BYTES_MAX: usize = 2 << 20;
/// About how many bytes the JSON of a message has beyond its frame.
pub const JSON_OVERHEAD: usize = 160;

/// A message, with its state in a channel if one was named.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Message {
    pub id: String,
    /// When it was published, in nanoseconds since 1970.
    pub timestamp: i64,
    pub attempts: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due_ms: Option<u64>,
    /// The consumer that has it in flight.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// Why it was dead-lettered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub died: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub died_ms: Option<u64>,
    /// What the application said when it failed last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headers: Option<BTreeMap<String, String>>,
    /// The headers whose values are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headers_base64: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// Replaces `body` if that is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
    /// The length of the whole body, if it was truncated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<usize>,
    /// What a worker that has pulled it answers with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receipt: Option<String>,
}

impl Message {
    /// Describe a message with at most `cut` bytes of its body.
    pub fn new(&MessageView { timestamp, id, headers, body, .. }: &MessageView<'_>, cut: usize) -> Self {
        let shown = &body[..cut.min(body.len())];
        let size = (shown.len() < body.len()).then_some(body.len());
        let text = match str::from_utf8(shown) {
            // The cut split a character.
            Err(error) if error.error_len().is_none() && size.is_some() => {
                str::from_utf8(&shown[..error.valid_up_to()]).ok()
            }
            text => text.ok(),
        };
        let (body, body_base64) = (text.map(str::to_owned), text.is_none().then(|| BASE64.encode(shown)));
        let id = String::from_utf8_lossy(id).into_owned();
        let mut message = Self { id, timestamp, body, body_base64, size, ..Self::default() };
        for (name, value) in headers.iter() {
            let (list, value) = match str::from_utf8(value) {
                Ok(text) => (&mut message.headers, text.to_owned()),
                Err(_) => (&mut message.headers_base64, BASE64.encode(value)),
            };
            list.get_or_insert_default().insert(name.to_owned(), value);
        }
        message
    }

    pub(crate) fn with_state(seen: &Seen) -> Option<Self> {
        let (state, due_ms, client) = match &seen.whereabouts {
            None => (None, None, None),
            Some(Whereabouts::Waiting) => (Some("waiting"), None, None),
            Some(Whereabouts::Deferred(due)) => (Some("deferred"), Some(*due), None),
            Some(Whereabouts::InFlight(client)) => (Some("in-flight"), None, Some(client.clone())),
            Some(Whereabouts::Done) => (Some("done"), None, None),
        };
        let (died, died_ms) = seen.died.map(|(cause, at)| (cause.name().to_owned(), at)).unzip();
        let (state, attempts) = (state.map(str::to_owned), seen.attempts);
        let message = Self::new(&MessageView::parse_frame(&seen.frame)?, usize::MAX);
        Some(Self { state, due_ms, client, attempts, died, died_ms, ..message })
    }

    /// The headers as they can be published.
    pub(crate) fn header_block(&self) -> HeaderBlock {
        let mut block = HeaderBlock::default();
        for (name, value) in self.headers.iter().flatten() {
            block.add_unchecked(name, value.as_bytes());
        }
        for (name, value) in self.headers_base64.iter().flatten() {
            block.add_unchecked(name, &BASE64.decode(value).unwrap_or_default());
        }
        block
    }

    /// The body as it was published. `None` if the answer has no valid one.
    pub fn bytes(&self) -> Option<Vec<u8>> {
        self.body.clone().map(String::into_bytes).or_else(|| BASE64.decode(self.body_base64.as_ref()?).ok())
    }
}
