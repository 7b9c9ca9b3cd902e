//! A message's properties as headers of the node, and back.
//!
//! The properties are stored as they were published, in one header. What the rest of the node has to read gets a header of its own
//! besides: the routing key, the priority, the time to live, and each scalar of the application's table.

use std::borrow::Cow;

use amq_protocol::{
    frame::serialized_len,
    protocol::basic::{AMQPProperties, gen_properties, parse_properties},
    types::{AMQPValue, FieldTable},
};
use bruit_policy::Gate;
use bruit_wire::{
    amqp::{EXCHANGE, EXPIRATION, PRIORITY, PROPERTIES, ROUTING_KEY, USER_ID},
    nsq::{HeaderBlock, Headers, is_header_name},
};

use super::{Code, Result, frames::short};

/// The pseudo-queue of direct replies.
pub const DIRECT_REPLY: &str = "amq.rabbitmq.reply-to";

/// Longest time to live, in ms: ten years.
pub const TTL_MAX: u64 = 315_360_000_000;
/// Most of an application's headers that are copied, and the longest value, in bytes. Consumers of AMQP get all in any case.
const COPIED_MAX: usize = 128;
pub const COPIED_VALUE_MAX: usize = 1024;
/// Headers that begin like this are the nodes' own.
const RESERVED: [&str; 3] = ["amqp.", "aws.", "bruit."];
const CONTENT_TYPE: &str = "content-type";
const PERSISTENT: u8 = 2;

/// A stored message as a consumer gets it.
pub struct Delivered<'a> {
    pub exchange: Cow<'a, str>,
    pub routing_key: Cow<'a, str>,
    pub properties: AMQPProperties,
    /// The bytes of the `properties`, as long as those are unchanged.
    encoded: Option<&'a [u8]>,
}

/// Refuse properties on which RabbitMQ would act, and this node would not.
///
/// # Errors
/// The channel has to be closed.
pub fn check(properties: &AMQPProperties) -> Result {
    if let Some(text) = properties.expiration()
        && time_to_live(text.as_str()).is_none()
    {
        return Err(Code::PreconditionFailed
            .because(format!("invalid expiration '{text}': write a number of milliseconds")));
    }
    let headers = properties.headers().as_ref();
    match ["CC", "BCC"].into_iter().find(|name| headers.is_some_and(|it| it.contains_key(name))) {
        Some(name) => Err(Code::PreconditionFailed
            .because(format!("the header {name} is not supported: publish once for each routing key"))),
        None => Ok(()),
    }
}

/// Whether encoded properties have a flag beyond the fourteenth. The library ignores it, but a consumer's would read on and fail.
pub fn has_unknown_flags(encoded: &[u8]) -> bool {
    encoded.get(1).is_some_and(|flags| flags & 0b11 != 0)
}

/// Read stored properties. `None` for those that the decoder would have refused, which another protocol has forged.
fn read_properties(encoded: &[u8]) -> Option<AMQPProperties> {
    let ([], properties) = parse_properties(encoded).ok()? else { return None };
    let is_valid = !has_unknown_flags(encoded) && serialized_len(gen_properties(&properties)).is_ok();
    is_valid.then_some(properties)
}

fn time_to_live(text: &str) -> Option<u64> {
    let ms = text.parse().ok().filter(|ms| *ms <= TTL_MAX)?;
    // RabbitMQ hands such a message to a consumer that waits. Here that may be at another node.
    Some(if ms == 0 { 1000 } else { ms })
}

/// The headers with which a message is stored. `encoded` are the bytes of its `properties`.
pub fn stored_headers(
    (exchange, routing_key): (&str, &str),
    properties: &AMQPProperties,
    encoded: &[u8],
) -> HeaderBlock {
    let priority = properties.priority().filter(|it| *it > 0).map(|it| it.to_string());
    let expiration =
        properties.expiration().as_ref().and_then(|it| time_to_live(it.as_str())).map(|it| it.to_string());
    let mut block = HeaderBlock::default();
    // Those that are read for each message come first.
    for (name, value) in [
        (ROUTING_KEY, Some(routing_key).filter(|it| !it.is_empty())),
        (EXCHANGE, Some(exchange).filter(|it| !it.is_empty())),
        (EXPIRATION, expiration.as_deref()),
        (PRIORITY, priority.as_deref()),
        (USER_ID, properties.user_id().as_ref().map(|it| it.as_str())),
        (CONTENT_TYPE, properties.content_type().as_ref().map(|it| it.as_str())),
    ] {
        value.into_iter().for_each(|value| block.add_unchecked(name, value.as_bytes()));
    }
    block.add_unchecked(PROPERTIES, encoded);

    let own =
        properties.headers().iter().flat_map(FieldTable::inner).map(|(name, value)| (name.as_str(), value));
    let copied =
        own.filter(|(name, _)| is_copied(name)).filter_map(|(name, value)| Some((name, scalar_text(value)?)));
    for (name, value) in copied.filter(|(_, value)| value.len() <= COPIED_VALUE_MAX).take(COPIED_MAX) {
        if block.headers().get(name).is_none() {
            block.add_unchecked(name, &value);
        }
    }
    block
}

/// Whether a header of this name is seen outside the properties.
pub fn is_copied(name: &str) -> bool {
    is_header_name(name.as_bytes()) && !RESERVED.iter().any(|prefix| has_prefix(name, prefix))
}

fn has_prefix(name: &str, prefix: &str) -> bool {
    name.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

/// A field's value as text. `None` for a table, an array or nothing.
pub fn scalar_text(value: &AMQPValue) -> Option<Cow<'_, [u8]>> {
    let text = match value {
        AMQPValue::LongString(text) => return Some(text.as_bytes().into()),
        AMQPValue::ShortString(text) => return Some(text.as_str().as_bytes().into()),
        AMQPValue::ByteArray(bytes) => return Some(bytes.as_slice().into()),
        AMQPValue::Boolean(it) => it.to_string(),
        AMQPValue::Float(it) => it.to_string(),
        AMQPValue::Double(it) => it.to_string(),
        AMQPValue::Timestamp(it) => it.to_string(),
        AMQPValue::DecimalValue(it) => (f64::from(it.value) / 10_f64.powi(it.scale.into())).to_string(),
        other => integer(other)?.to_string(),
    };
    Some(text.into_bytes().into())
}

/// Clients choose among all widths for the same number.
pub fn integer(value: &AMQPValue) -> Option<i64> {
    Some(match *value {
        AMQPValue::ShortShortInt(it) => it.into(),
        AMQPValue::ShortShortUInt(it) => it.into(),
        AMQPValue::ShortInt(it) => it.into(),
        AMQPValue::ShortUInt(it) => it.into(),
        AMQPValue::LongInt(it) => it.into(),
        AMQPValue::LongUInt(it) => it.into(),
        AMQPValue::LongLongInt(it) => it,
        _ => return None,
    })
}

impl<'a> Delivered<'a> {
    /// Read a message of the `queue`, whichever protocol has published it.
    pub fn of(headers: Headers<'a>, queue: &'a str) -> Self {
        let text = |name| headers.get(name).map(String::from_utf8_lossy);
        let parsed = headers.get(PROPERTIES).and_then(|encoded| Some((read_properties(encoded)?, encoded)));
        // Only a node that has checked `user_id` sets that header.
        let is_genuine = |(properties, _): &(AMQPProperties, _)| {
            properties
                .user_id()
                .as_ref()
                .is_none_or(|it| headers.get(USER_ID) == Some(it.as_str().as_bytes()))
        };
        let exchange = text(EXCHANGE).unwrap_or_default();
        match parsed.filter(is_genuine) {
            Some((properties, encoded)) => Self {
                exchange,
                routing_key: text(ROUTING_KEY).unwrap_or_default(),
                properties,
                encoded: Some(encoded),
            },
            None => {
                let routing_key = text(ROUTING_KEY).unwrap_or(queue.into());
                Self { exchange, routing_key, properties: of_other_protocol(headers), encoded: None }
            }
        }
    }

    pub fn change(&mut self, change: impl FnOnce(AMQPProperties) -> AMQPProperties) {
        (self.properties, self.encoded) = (change(std::mem::take(&mut self.properties)), None);
    }

    /// Set fields of the application's table.
    pub fn set_headers<'n>(&mut self, fields: impl IntoIterator<Item = (&'n str, AMQPValue)>) {
        let mut table = self.properties.headers().clone().unwrap_or_default();
        for (name, value) in fields {
            table.insert(short(name), value);
        }
        self.change(|properties| properties.with_headers(table));
    }

    /// The bytes of the properties.
    pub fn encoded(&self) -> Cow<'a, [u8]> {
        // They were found writable when they were read, and every change goes through `short`.
        let encode = || gen_properties(&self.properties)(Vec::new().into()).map_or(vec![0, 0], |it| it.write);
        self.encoded.map_or_else(|| encode().into(), Cow::Borrowed)
    }

    /// The headers with which it would be stored again.
    pub fn to_headers(&self) -> HeaderBlock {
        stored_headers((&self.exchange, &self.routing_key), &self.properties, &self.encoded())
    }
}

/// The properties of a message that has come over NSQ, HTTP or SQS.
fn of_other_protocol(headers: Headers<'_>) -> AMQPProperties {
    let mut properties = AMQPProperties::default().with_delivery_mode(PERSISTENT);
    let mut table = FieldTable::default();
    for (name, value) in
        headers.iter().filter(|(name, _)| !has_prefix(name, "amqp.") && !Gate::is_stamp(name))
    {
        if name.eq_ignore_ascii_case(CONTENT_TYPE) {
            properties = properties.with_content_type(short(&String::from_utf8_lossy(value)));
        } else {
            table.insert(short(name), AMQPValue::LongString(value.to_vec().into()));
        }
    }
    if table.inner().is_empty() { properties } else { properties.with_headers(table) }
}

#[cfg(test)]
mod tests {
    use super::{
        super::frames::{table, text},
        *,
    };

    fn stored(properties: &AMQPProperties) -> HeaderBlock {
        stored_headers(("", "k"), properties, &gen_properties(properties)(Vec::new().into()).unwrap().write)
    }

    #[test]
    fn an_application_cannot_set_the_nodes_own_headers() {
        let fields = ["Bruit.origin", "aws.sender", "amqp.user-id", "with space", "kind", "KIND"];
        let properties = AMQPProperties::default().with_headers(table(fields.map(|name| (name, text("x")))));
        let block = stored(&properties);
        assert_eq!(
            Vec::from_iter(block.headers().iter().map(|(name, _)| name)),
            [ROUTING_KEY, PROPERTIES, "KIND"]
        );
        assert_eq!(Delivered::of(block.headers(), "q").properties, properties);
    }

    #[test]
    fn a_user_id_is_delivered_only_if_a_node_has_vouched_for_it() {
        let block = stored(&AMQPProperties::default().with_user_id(short("billing")));
        let user_id = |block: &HeaderBlock| Delivered::of(block.headers(), "q").properties.user_id().clone();
        assert_eq!(user_id(&block), Some(short("billing")));
        assert_eq!(user_id(&block.headers().without_vouched().unwrap()), None);
    }

    #[test]
    fn a_message_of_another_protocol_has_its_headers_as_strings_even_if_its_properties_are_garbage() {
        let mut block = HeaderBlock::default();
        for (name, value) in [(PROPERTIES, "\u{7f}"), ("Content-Type", "text/plain"), ("trace", "7")] {
            block.add(name, value.as_bytes()).unwrap();
        }
        let delivered = Delivered::of(block.headers(), "q");
        assert_eq!((&*delivered.exchange, &*delivered.routing_key), ("", "q"));
        assert_eq!(delivered.properties.content_type(), &Some(short("text/plain")));
        assert_eq!(delivered.properties.headers(), &Some(table([("trace", text("7"))])));
    }

    #[test]
    fn forged_properties_that_no_client_could_have_sent_are_ignored() {
        for (forged, is_used) in
            [(&b"\x80\0\x01a"[..], true), (b"\x80\0\x01\0", false), (b"\x80\x01\x01a", false)]
        {
            let mut block = HeaderBlock::default();
            block.add(PROPERTIES, forged).unwrap();
            assert_eq!(*Delivered::of(block.headers(), "q").encoded() == *forged, is_used, "{forged:?}");
        }
    }
}
