//! The ids that applications give their messages outside the body. Pure.

use bruit_wire::{amqp::PROPERTIES, nsq::Headers};

/// The key that a message was published with, and the header in which Celery has the id of a task.
const HEADERS: [&str; 2] = ["idempotency-key", "id"];

/// How a property of AMQP is encoded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    Octet,
    Text,
    /// A text that names the message.
    Id,
    Table,
}

/// The properties in the order of their flags: `content_type`, `content_encoding`, `headers`, `delivery_mode`, `priority`,
/// `correlation_id`, `reply_to`, `expiration` and `message_id`. The later ones do not matter here.
const FIELDS: [Field; 9] = {
    use Field::{Id, Octet, Table, Text};
    [Text, Text, Table, Octet, Octet, Id, Text, Text, Id]
};

/// Whether a text is the whole of one of a message's ids.
pub(super) fn has_id(headers: Headers<'_>, text: &[u8]) -> bool {
    HEADERS.into_iter().any(|name| headers.get(name) == Some(text))
        || headers.get(PROPERTIES).and_then(|encoded| is_among(encoded, text)).unwrap_or(false)
}

/// `None` if the properties are cut short. Other protocols can publish any bytes under that name.
fn is_among(properties: &[u8], id: &[u8]) -> Option<bool> {
    let (flags, mut rest) = properties.split_first_chunk()?;
    let flags = u16::from_be_bytes(*flags);
    for (field, _) in FIELDS.into_iter().zip(0..).filter(|(_, place)| flags & (0x8000 >> place) != 0) {
        let length = match field {
            Field::Octet => 1,
            Field::Text | Field::Id => usize::from(*rest.split_off_first()?),
            Field::Table => u32::from_be_bytes(rest.split_off(..4)?.try_into().ok()?) as usize,
        };
        if rest.split_off(..length)? == id && field == Field::Id {
            return Some(true);
        }
    }
    Some(false)
}
