//! Reads the values of arguments and headers as text, which is how nodes compare them. Pure.

use amq_protocol::{
    protocol::BasicProperties,
    types::{AMQPValue, FieldTable},
};
use bruit_plans::outside::MESSAGE_ID_HEADER;
use bruit_wire::{
    amqp::{EXCHANGE, ROUTING_KEY},
    nsq::HeaderBlock,
};

/// `None` unless the value is a string, a number or a boolean.
pub(crate) fn text(value: &AMQPValue) -> Option<String> {
    Some(match value {
        AMQPValue::Boolean(it) => it.to_string(),
        AMQPValue::ShortShortInt(it) => it.to_string(),
        AMQPValue::ShortShortUInt(it) => it.to_string(),
        AMQPValue::ShortInt(it) => it.to_string(),
        AMQPValue::ShortUInt(it) => it.to_string(),
        AMQPValue::LongInt(it) => it.to_string(),
        AMQPValue::LongUInt(it) => it.to_string(),
        AMQPValue::LongLongInt(it) => it.to_string(),
        AMQPValue::Float(it) => it.to_string(),
        AMQPValue::Double(it) => it.to_string(),
        AMQPValue::Timestamp(it) => it.to_string(),
        AMQPValue::ShortString(it) => it.to_string(),
        AMQPValue::LongString(it) => String::from_utf8_lossy(it.as_bytes()).into_owned(),
        _ => return None,
    })
}

pub(crate) fn argument(table: &FieldTable, name: &str) -> Option<String> {
    table.inner().get(name).and_then(text)
}

/// The headers with which a message is recorded. Policies read them, and so does the user's check.
pub(crate) fn headers(exchange: &str, routing_key: &str, properties: &BasicProperties) -> HeaderBlock {
    let message_id = properties.message_id().as_ref().map_or("", |it| it.as_str());
    let mut block = HeaderBlock::default();
    for (name, value) in [(EXCHANGE, exchange), (ROUTING_KEY, routing_key), (MESSAGE_ID_HEADER, message_id)] {
        if !value.is_empty() {
            block.add_unchecked(name, value.as_bytes());
        }
    }
    for (name, value) in properties.headers().iter().flatten() {
        if let Some(value) = text(value).filter(|_| !name.as_str().starts_with("amqp.")) {
            // No policy can name a header that is not allowed.
            let _ = block.add(name.as_str(), value.as_bytes());
        }
    }
    block
}
