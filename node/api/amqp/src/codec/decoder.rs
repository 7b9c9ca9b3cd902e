//! Reads a client's frames, and puts each publish together from its method, its header and its body.
//!
//! A frame's length is checked before it is waited for, and a body's before its first byte is kept. Memory then grows with what
//! arrives, and not with what was announced.

use std::collections::BTreeMap;

use amq_protocol::{
    frame::{AMQPFrame, frame_len, gen_frame, parse_frame, serialized_len},
    protocol::{AMQPClass, basic, channel, constants},
};
use bruit_wire::nsq::{Content, HeaderBlock};

use super::{
    Code, Exception, Result,
    frames::PROPERTIES_AT,
    message::{self, DIRECT_REPLY},
};

/// Where `basic.qos` has its `prefetch-size`, counted from the start of the payload.
const PREFETCH_SIZE: std::ops::Range<usize> = 4..8;

/// What a client has sent on a channel.
#[derive(Debug)]
pub enum Incoming {
    Method(Box<AMQPClass>),
    Publish(Publish),
    /// A publish that closes its channel.
    Refused(Exception),
}

/// A whole publish, in the form in which it is stored.
#[derive(Debug, Default)]
pub struct Publish {
    pub exchange: String,
    pub routing_key: String,
    pub is_mandatory: bool,
    /// Whether its `reply_to` asks for a direct reply.
    pub wants_reply: bool,
    pub headers: HeaderBlock,
    pub body: Vec<u8>,
}

pub struct Decoder {
    frame_max: usize,
    channel_max: u16,
    /// Most bytes of properties and body together.
    size_max: usize,
    begun: BTreeMap<u16, Begun>,
    /// The bytes of those.
    held: usize,
}

/// A publish of which frames are missing.
enum Begun {
    Method(basic::Publish),
    /// With the number of bytes that are missing. `None` for one that was refused, whose body is passed over.
    Body(Option<Publish>, u64),
}

impl Publish {
    /// The ids of its class and method.
    pub const METHOD: (u16, u16) = (basic::CLASS_ID, basic::Publish::METHOD_ID);

    pub fn content(&self) -> Content<'_> {
        Content { headers: self.headers.headers(), body: &self.body }
    }

    pub fn bytes(&self) -> usize {
        self.headers.headers().as_bytes().len() + self.body.len()
    }
}

impl Begun {
    fn bytes(&self) -> usize {
        match self {
            Self::Method(method) => method.exchange.len() + method.routing_key.len(),
            Self::Body(publish, _) => publish.as_ref().map_or(0, Publish::bytes),
        }
    }

    /// Whether a method may come in place of the missing frames. A client that has heard that its channel closes need not finish.
    fn gives_way_to(&self, method: &AMQPClass) -> bool {
        use channel::AMQPMethod::{Close, CloseOk};
        matches!(self, Self::Body(None, _)) || matches!(method, AMQPClass::Channel(Close(_) | CloseOk(_)))
    }
}

impl Decoder {
    pub const fn new(frame_max: usize, channel_max: u16, size_max: usize) -> Self {
        Self { frame_max, channel_max, size_max, begun: BTreeMap::new(), held: 0 }
    }

    /// The bytes of publishes that have yet to arrive whole.
    pub const fn held(&self) -> usize {
        self.held
    }

    /// Take frames off `input` until one completes something, and return that with its channel. `None` if more input is needed.
    ///
    /// # Errors
    /// The connection has to be closed.
    pub fn decode(&mut self, input: &mut &[u8]) -> Result<Option<(u16, Incoming)>> {
        loop {
            let Ok(len) = frame_len(*input) else { return Ok(None) };
            if len > self.frame_max as u64 {
                let why = format!("a frame has {len} bytes, and frame_max is {}", self.frame_max);
                return Err(Code::FrameError.because(why));
            }
            let Some(frame) = input.split_off(..len as usize) else { return Ok(None) };
            if let Some(complete) = self.take_frame(frame)? {
                return Ok(Some(complete));
            }
        }
    }

    fn take_frame(&mut self, frame: &[u8]) -> Result<Option<(u16, Incoming)>> {
        let &[kind, high, low, _, _, _, _, ref payload @ .., constants::FRAME_END] = frame else {
            return Err(Code::FrameError.because("a frame does not end with 0xCE"));
        };
        let channel = u16::from_be_bytes([high, low]);
        if channel > self.channel_max {
            let why = format!("the channel {channel} is beyond channel_max, which is {}", self.channel_max);
            return Err(Code::NotAllowed.because(why));
        }
        // The library would copy a body.
        if kind == constants::FRAME_BODY {
            return Ok(self.take_body(channel, payload)?.map(|it| (channel, it)));
        }
        if ![constants::FRAME_METHOD, constants::FRAME_HEADER, constants::FRAME_HEARTBEAT].contains(&kind) {
            return Err(Code::FrameError.because(format!("there is no frame of type {kind}")));
        }

        let parsed = parse_frame(frame).ok().map(|(_, parsed)| parsed);
        match &parsed {
            Some(parsed @ AMQPFrame::Method(..)) if !parsed.is_valid() => {
                let why = format!("this method does not belong on channel {channel}");
                return Err(Code::CommandInvalid.because(why));
            }
            Some(AMQPFrame::InvalidHeartbeat(_)) => {
                return Err(Code::FrameError.because("a heartbeat belongs on channel 0"));
            }
            Some(parsed) if !parsed.is_valid() => return Err(unexpected(channel)),
            _ => {}
        }
        let parsed = parsed.filter(can_be_written).ok_or_else(|| {
            Code::SyntaxError.because(
                "a frame is malformed, has a short string with a NUL or that is not UTF-8, or nests tables more than 64 deep",
            )
        })?;
        let begun = self.begun.remove(&channel).inspect(|it| self.held -= it.bytes());
        let incoming = match (parsed, begun) {
            (AMQPFrame::Heartbeat, None) => None,
            (AMQPFrame::Method(_, method), begun)
                if begun.as_ref().is_none_or(|it| it.gives_way_to(&method)) =>
            {
                self.take_method(channel, method, payload)?
            }
            (AMQPFrame::Header(_, header), Some(Begun::Method(method))) => {
                let encoded = payload.get(PROPERTIES_AT..).unwrap_or_default();
                if message::has_unknown_flags(encoded) {
                    return Err(
                        Code::SyntaxError.because("a content header announces properties that do not exist")
                    );
                }
                let publish = self.begin_publish(method, (&header.properties, encoded), header.body_size);
                self.await_body(channel, publish, header.body_size)
            }
            _ => return Err(unexpected(channel)),
        };
        Ok(incoming.map(|it| (channel, it)))
    }

    fn take_method(&mut self, channel: u16, method: AMQPClass, payload: &[u8]) -> Result<Option<Incoming>> {
        match method {
            AMQPClass::Basic(basic::AMQPMethod::Publish(publish)) => {
                if publish.immediate {
                    return Err(Code::NotImplemented.because("immediate=true").in_method(Publish::METHOD));
                }
                self.hold(channel, Begun::Method(publish));
                Ok(None)
            }
            // The library discards this field.
            AMQPClass::Basic(basic::AMQPMethod::Qos(_)) if payload.get(PREFETCH_SIZE) != Some(&[0; 4]) => {
                Err(Code::NotImplemented.because("prefetch_size!=0: limit the number of messages instead"))
            }
            method => Ok(Some(Incoming::Method(Box::new(method)))),
        }
    }

    fn begin_publish(
        &self,
        method: basic::Publish,
        (properties, encoded): (&basic::AMQPProperties, &[u8]),
        body_size: u64,
    ) -> Result<Publish> {
        let size = body_size.saturating_add(encoded.len() as u64);
        if size > self.size_max as u64 {
            let why = format!(
                "a message has {size} bytes with its properties, and --max-msg-size is {}",
                self.size_max
            );
            return Err(Code::PreconditionFailed.because(why));
        }
        message::check(properties)?;
        let (exchange, routing_key) = (String::from(method.exchange), String::from(method.routing_key));
        Ok(Publish {
            headers: message::stored_headers((&exchange, &routing_key), properties, encoded),
            exchange,
            routing_key,
            is_mandatory: method.mandatory,
            wants_reply: properties.reply_to().as_ref().is_some_and(|it| it.as_str() == DIRECT_REPLY),
            body: Vec::new(),
        })
    }

    fn await_body(&mut self, channel: u16, publish: Result<Publish>, body_size: u64) -> Option<Incoming> {
        let (publish, incoming) = match publish {
            Ok(publish) if body_size == 0 => return Some(Incoming::Publish(publish)),
            Ok(publish) => (Some(publish), None),
            Err(why) => (None, Some(Incoming::Refused(why.in_method(Publish::METHOD)))),
        };
        if body_size > 0 {
            self.hold(channel, Begun::Body(publish, body_size));
        }
        incoming
    }

    fn hold(&mut self, channel: u16, begun: Begun) {
        self.held += begun.bytes();
        self.begun.insert(channel, begun);
    }

    fn take_body(&mut self, channel: u16, chunk: &[u8]) -> Result<Option<Incoming>> {
        let Some(Begun::Body(publish, missing)) = self.begun.get_mut(&channel) else {
            return Err(unexpected(channel));
        };
        let too_long = || Code::FrameError.because("a body is longer than its header has said");
        *missing = missing.checked_sub(chunk.len() as u64).ok_or_else(too_long)?;
        if let Some(publish) = publish {
            publish.body.extend_from_slice(chunk);
            self.held += chunk.len();
        }
        if *missing > 0 {
            return Ok(None);
        }

        let whole = publish.take().inspect(|it| self.held -= it.bytes());
        self.begun.remove(&channel);
        Ok(whole.map(Incoming::Publish))
    }
}

/// The library reads a NUL in a short string, but does not write one. Such a message could be confirmed, and never be delivered.
fn can_be_written(frame: &AMQPFrame) -> bool {
    use basic::AMQPMethod::{Ack, Nack, Publish, Reject};
    // The methods that come with every message are not encoded just to find that out.
    match frame {
        AMQPFrame::Method(_, AMQPClass::Basic(Ack(_) | Nack(_) | Reject(_))) => true,
        AMQPFrame::Method(_, AMQPClass::Basic(Publish(it))) => {
            ![&it.exchange, &it.routing_key].iter().any(|text| text.as_str().contains('\0'))
        }
        _ => serialized_len(gen_frame(frame)).is_ok(),
    }
}

fn unexpected(channel: u16) -> Exception {
    let why = format!(
        "a frame on channel {channel} is out of place: a publish is a method, a header and its body, in that order"
    );
    Code::UnexpectedFrame.because(why)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{
        super::frames::{put_content, put_method, short},
        *,
    };

    fn publish(channel: u16, properties: &[u8], body: &[u8]) -> Vec<u8> {
        let (mut out, method) =
            (Vec::new(), basic::Publish { routing_key: short("k"), ..Default::default() });
        put_method(&mut out, channel, AMQPClass::Basic(basic::AMQPMethod::Publish(method)));
        put_content(&mut out, channel, 4096, (properties, body));
        out
    }

    /// What comes of bytes that arrive in pieces of some size, and how many are held then.
    fn decoded(bytes: &[u8], piece: usize) -> (Vec<Result<Incoming, Code>>, usize) {
        let (mut decoder, mut input, mut all) = (Decoder::new(4096, 8, 10_000), Vec::new(), Vec::new());
        for piece in bytes.chunks(piece) {
            input.extend_from_slice(piece);
            let mut rest = &input[..];
            while let Some(next) = decoder.decode(&mut rest).transpose() {
                all.push(next.map(|(_, it)| it).map_err(|it| it.code));
                if all.last().unwrap().is_err() {
                    return (all, decoder.held());
                }
            }
            input = rest.to_vec();
        }
        (all, decoder.held())
    }

    #[test]
    fn a_message_that_is_too_large_is_passed_over_and_takes_no_memory() {
        let bytes = [publish(1, &[0, 0], &[7; 9_999]), publish(1, &[0, 0], &[7; 9_998])].concat();
        let (all, _) = decoded(&bytes, 100);
        assert!(
            matches!(&all[..], [Ok(Incoming::Refused(_)), Ok(Incoming::Publish(it))] if it.body.len() == 9_998)
        );
        assert_eq!(decoded(&bytes[..9_000], 100).1, 0);
    }

    #[test]
    fn a_client_need_not_finish_a_publish_on_a_channel_that_closes() {
        const CLOSE_OK: &[u8] = b"\x01\0\x01\0\0\0\x04\0\x14\0\x29\xce";
        // After the method, the header, and the first frame of the body.
        for end in [18, 40, 40 + 4096] {
            for len in [9_000, 11_000] {
                let begun = &publish(1, &[0, 0], &vec![7; len])[..end];
                assert_eq!(decoded(begun, 100).1 > 0, len == 9_000 || end == 18);
                let (all, held) = decoded(&[begun, CLOSE_OK, &publish(1, &[0, 0], b"x")].concat(), 100);
                assert!(
                    matches!(&all[..], [.., Ok(Incoming::Method(_)), Ok(Incoming::Publish(_))]),
                    "{all:?}"
                );
                assert_eq!(held, 0);
            }
        }

        // Any other method may only cut off one that was refused.
        let cut_off = |len| [&publish(1, &[0, 0], &vec![7; len])[..40], &publish(1, &[0, 0], b"x")].concat();
        assert!(decoded(&cut_off(11_000), 100).0.pop().unwrap().is_ok());
        assert_eq!(decoded(&cut_off(9_000), 100).0.pop().unwrap().unwrap_err(), Code::UnexpectedFrame);
    }

    #[test]
    fn what_could_not_be_delivered_or_does_not_fit_ends_the_connection() {
        let with_nul = publish(1, b"\x80\x00\x03a\0b", b"x");
        let twice = [&publish(1, &[0, 0], b"x")[..18], &publish(1, &[0, 0], b"x")].concat();
        for (bytes, code) in [
            (&with_nul[..], Code::SyntaxError),
            (&publish(1, &[0, 1], b"x"), Code::SyntaxError),
            (b"\x01\0\x01\0\0\0\x0a\0\x3c\0\x28\0\0\0\x01\0\0\xce", Code::SyntaxError),
            (&twice, Code::UnexpectedFrame),
            (b"\x01\0\0\0\0\0\x04\0\x14\0\x29\xce", Code::CommandInvalid),
            (b"\x08\0\x01\0\0\0\0\xce", Code::FrameError),
            (&publish(9, &[0, 0], b"x"), Code::NotAllowed),
            (b"\x03\0\x01\x7f\xff\xff\xff", Code::FrameError),
            (b"AMQP\0\0\x09\x01", Code::FrameError),
            (b"\x01\0\x01\0\0\0\x0b\0\x3c\0\x0a\0\0\0\x01\0\0\0\xce", Code::NotImplemented),
        ] {
            assert_eq!(decoded(bytes, 7).0.pop().unwrap().unwrap_err(), code, "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn a_body_arrives_whole_however_it_is_cut(len in 0_usize..9_000, piece in 1_usize..5_000) {
            let body = Vec::from_iter((0..len).map(|at| at as u8));
            let (all, held) = decoded(&publish(2, &[0, 0], &body), piece);
            prop_assert!(matches!(&all[..], [Ok(Incoming::Publish(it))] if it.body == body) && held == 0, "{all:?}");
        }

        #[test]
        fn damage_never_panics(damage in prop::collection::vec((0_usize..60, any::<u8>()), 1..4)) {
            let mut bytes = publish(1, b"\x20\x00\0\0\0\x08\x01aS\0\0\0\x01b", &[1; 20]);
            damage.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            prop_assert!(decoded(&bytes, 9).1 < 1_000);
        }
    }
}
