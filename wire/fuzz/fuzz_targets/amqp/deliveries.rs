//! What holds for a message on its way to a consumer, and for its dead letters.

use amq_protocol::{
    frame::{AMQPFrame, gen_frame, parse_frame, serialized_len},
    protocol::{AMQPClass, basic},
    types::AMQPValue,
};
use bruit_wire::nsq::{Content, Headers};
use libfuzzer_sys::arbitrary::Unstructured;

use crate::{
    FRAME_MAX,
    codec::{
        Publish,
        deaths::{Death, REJECTED},
        frames::{HEAD_LEN, OVERHEAD, put_content, put_method, short},
        message::Delivered,
    },
    input::Input,
};

/// Where a content header has its properties, counted from the start of its frame.
const PROPERTIES_AT: usize = HEAD_LEN + 12;

/// A message as it crosses the wire.
#[derive(Debug, Default, PartialEq)]
pub struct Message {
    exchange: String,
    routing_key: String,
    pub properties: Vec<u8>,
    body_size: u64,
    pub body: Vec<u8>,
}

impl Message {
    /// The last one of a channel, read without the decoder. All frames have to be valid, and to fit.
    pub fn last(mut bytes: &[u8], channel: u16) -> Self {
        let mut message = Self::default();
        while !bytes.is_empty() {
            let (rest, parsed) = parse_frame(bytes).unwrap();
            let frame = bytes.split_off(..bytes.len() - rest.len()).unwrap();
            assert!(frame.len() <= FRAME_MAX, "a frame has {} bytes", frame.len());
            assert!(serialized_len(gen_frame(&parsed)).is_ok(), "{parsed:?} is not valid");
            match parsed {
                AMQPFrame::Method(
                    number,
                    AMQPClass::Basic(
                        basic::AMQPMethod::Publish(basic::Publish { exchange, routing_key, .. })
                        | basic::AMQPMethod::Deliver(basic::Deliver { exchange, routing_key, .. }),
                    ),
                ) if number == channel => {
                    message = Self {
                        exchange: exchange.into(),
                        routing_key: routing_key.into(),
                        ..Self::default()
                    };
                }
                AMQPFrame::Header(number, header) if number == channel => {
                    message.properties = frame[PROPERTIES_AT..frame.len() - 1].to_vec();
                    message.body_size = header.body_size;
                }
                AMQPFrame::Body(number, chunk) if number == channel => message.body.extend(chunk),
                _ => {}
            }
        }
        assert_eq!(message.body.len() as u64, message.body_size);
        message
    }
}

/// What a consumer reads.
fn deliver(message: &Delivered<'_>, body: &[u8]) -> Message {
    let (exchange, routing_key) = (short(&message.exchange), short(&message.routing_key));
    let (mut out, method) = (Vec::new(), basic::Deliver { exchange, routing_key, ..Default::default() });
    put_method(&mut out, 1, AMQPClass::Basic(basic::AMQPMethod::Deliver(method)));
    let encoded = message.encoded();
    put_content(&mut out, 1, FRAME_MAX, (&encoded, body));

    let read = Message::last(&out, 1);
    assert_eq!(read.body, body);
    assert_eq!(read.properties[1] & 0b11, 0, "a client would look for properties that do not exist");
    assert!(read.properties == *encoded || encoded.len() + 12 + OVERHEAD > FRAME_MAX);
    read
}

pub fn check_published(publish: &Publish, sent: &Message) {
    assert_eq!((&publish.exchange, &publish.routing_key), (&sent.exchange, &sent.routing_key));
    let Content { headers, body } = publish.content();
    let message = Delivered::of(Headers::stored(headers.as_bytes()), "queue");
    assert_eq!(deliver(&message, body), *sent);
    assert_eq!(message.to_headers(), publish.headers);
    check_stored(headers, &mut Input(Unstructured::new(body)));
}

/// Deliver a message with these headers, deliver it again, and have it die a few times.
pub fn check_stored(headers: Headers<'_>, input: &mut Input<'_>) {
    let mut message = Delivered::of(headers, "queue");
    deliver(&message, b"body");
    message.set_headers([("x-delivery-count", AMQPValue::LongLongInt(1))]);
    deliver(&message, b"");
    assert!(has_header(&message.encoded(), "x-delivery-count"));

    let mut stored = headers.as_bytes().to_vec();
    for _ in 0..=input.below(4) {
        let (queue, exchange, routing_key) =
            (input.name(), input.name(), input.any::<bool>().then(|| input.name()));
        let reason = [REJECTED, "expired"][input.below(2)];
        let death = Death {
            queue: &queue,
            reason,
            time: 1,
            exchange: &exchange,
            routing_key: routing_key.as_deref(),
        };
        let letter = death.of(Headers::stored(&stored));
        stored = letter.headers.headers().as_bytes().to_vec();

        let message = Delivered::of(Headers::stored(&stored), "next");
        assert!(has_header(&message.encoded(), "x-death") && message.properties.expiration().is_none());
        let read = deliver(&message, b"body");
        assert_eq!((read.exchange, read.routing_key), (exchange.clone(), short(&letter.routing_key).into()));
        assert!(routing_key.as_ref().is_none_or(|it| *it == letter.routing_key));
        // Only a rejection lets it come back to where it has just died.
        assert_eq!(death.of(Headers::stored(&stored)).has_circled, reason != REJECTED);
    }
}

fn has_header(encoded: &[u8], name: &str) -> bool {
    basic::parse_properties(encoded).unwrap().1.headers().as_ref().is_some_and(|it| it.contains_key(name))
}
