//! Makes frames and stored headers of the fuzzer's bytes, which would seldom get several nested lengths right by themselves.
//!
//! The library does not write these: it sorts tables, and refuses much that a client can send.

use amq_protocol::protocol::constants::{FRAME_BODY, FRAME_END, FRAME_HEADER, FRAME_METHOD};
use bruit_wire::{amqp, nsq::HeaderBlock};
use libfuzzer_sys::arbitrary::{Arbitrary, Unstructured};

use crate::{CHANNEL_MAX, FRAME_MAX, codec::frames::OVERHEAD};

/// The names and values that mean something.
const WORDS: &str = "x-message-ttl x-expires x-max-length x-overflow x-max-priority x-delivery-limit x-consumer-timeout \
    x-dead-letter-exchange x-dead-letter-routing-key x-queue-type x-single-active-consumer x-max-length-bytes x-max-age x-priority \
    x-stream-offset alternate-exchange x-match all any all-with-x any-with-x drop-head reject-publish classic quorum direct fanout \
    topic headers x-death queue reason count rejected expired CC content-type amq.rabbitmq.reply-to amqp.user-id bruit.term \
    own-topic name vhost a.*.# 0 1000 / ";
const STORED: [&str; 6] =
    [amqp::PROPERTIES, amqp::EXCHANGE, amqp::ROUTING_KEY, amqp::USER_ID, "amqp.dead-letter", "content-type"];
/// The properties in their order: `s` is a short string, `F` a table, `B` a byte and `T` a timestamp.
const PROPERTIES: &[u8; 14] = b"ssFBBssssTssss";
/// The class, the method and the fields of what a node reads more closely. `_` is a reserved `u16`.
const METHODS: [(u8, u8, &[u8]); 8] = [
    (20, 40, b"_s__"),   // channel.close
    (20, 41, b""),       // channel.close-ok
    (40, 10, b"_ssBF"),  // exchange.declare
    (50, 10, b"_sBF"),   // queue.declare
    (50, 20, b"_sssBF"), // queue.bind
    (60, 10, b"_BB_B"),  // basic.qos
    (60, 20, b"_ssBF"),  // basic.consume
    (60, 40, b"_ssB"),   // basic.publish
];

pub struct Input<'a>(pub Unstructured<'a>);

pub fn frame(kind: u8, channel: u16, payload: &[u8]) -> Vec<u8> {
    [&[kind][..], &channel.to_be_bytes(), &long(payload), &[FRAME_END]].concat()
}

fn long(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

impl<'a> Input<'a> {
    pub fn any<T: Arbitrary<'a> + Default>(&mut self) -> T {
        self.0.arbitrary().unwrap_or_default()
    }

    /// 0 once the input has run out.
    pub fn below(&mut self, end: usize) -> usize {
        self.0.choose_index(end).unwrap_or(0)
    }

    fn few_bytes(&mut self) -> &'a [u8] {
        let len = self.below(16).min(self.0.len());
        self.0.bytes(len).unwrap_or_default()
    }

    fn bytes(&mut self, most: usize) -> Vec<u8> {
        match self.below(4) {
            0 | 1 => WORDS.split(' ').nth(self.below(WORDS.split(' ').count())).unwrap().into(),
            2 => self.few_bytes().into(),
            _ => {
                let len = self.below(most + 1);
                Vec::from_iter(self.few_bytes().iter().copied().cycle().take(len))
            }
        }
    }

    /// A text that a short string can hold.
    pub fn name(&mut self) -> String {
        crate::codec::frames::short(&String::from_utf8_lossy(&self.bytes(255))).into()
    }

    fn short(&mut self) -> Vec<u8> {
        let bytes = self.bytes(255);
        [&[bytes.len() as u8], &bytes[..]].concat()
    }

    fn table(&mut self, depth: usize) -> Vec<u8> {
        let count = if depth < 4 { self.below(8) } else { 0 };
        long(&Vec::from_iter((0..count).flat_map(|_| [self.short(), self.value(depth + 1)])).concat())
    }

    fn value(&mut self, depth: usize) -> Vec<u8> {
        const KINDS: &[u8] = b"SSSlltbBsUuIifdLTDxVFA*";
        let kind = KINDS[self.below(KINDS.len())];
        let mut fixed = |len| Vec::from_iter((0..len).map(|_| self.any::<u8>()));
        let value = match kind {
            b'V' => Vec::new(),
            b't' | b'b' | b'B' => fixed(1),
            b's' | b'U' | b'u' => fixed(2),
            b'I' | b'i' | b'f' => fixed(4),
            b'D' => fixed(5),
            b'd' | b'L' | b'T' => fixed(8),
            b'l' => (self.any::<i64>() >> self.below(64)).to_be_bytes().into(),
            b'S' | b'x' => long(&self.bytes(FRAME_MAX)),
            b'F' => self.table(depth),
            b'A' => {
                let count = if depth < 4 { self.below(4) } else { 0 };
                long(&Vec::from_iter((0..count).flat_map(|_| self.value(depth + 1))))
            }
            // Arrays in arrays, up to and beyond the library's limit.
            _ => return (0..self.below(80)).fold(vec![b'V'], |inner, _| [vec![b'A'], long(&inner)].concat()),
        };
        [vec![kind], value].concat()
    }

    fn fields(&mut self, kinds: impl Iterator<Item = u8>) -> Vec<u8> {
        Vec::from_iter(kinds.flat_map(|kind| match kind {
            b's' => self.short(),
            b'F' => self.table(0),
            b'B' => vec![self.any()],
            b'T' => self.any::<[u8; 8]>().into(),
            _ => vec![0, 0],
        }))
    }

    fn properties(&mut self) -> Vec<u8> {
        let flags: u16 = self.any();
        let present = PROPERTIES.iter().enumerate().filter(|(place, _)| flags & (0x8000 >> place) != 0);
        [flags.to_be_bytes().into(), self.fields(present.map(|(_, kind)| *kind))].concat()
    }

    fn method(&mut self, channel: u16, (class, method, fields): (u8, u8, &[u8])) -> Vec<u8> {
        let payload = [vec![0, class, 0, method], self.fields(fields.iter().copied())].concat();
        frame(FRAME_METHOD, channel, &payload)
    }

    fn header(&mut self, channel: u16, body_size: u64) -> Vec<u8> {
        frame(
            FRAME_HEADER,
            channel,
            &[&[0, 60, 0, 0][..], &body_size.to_be_bytes(), &self.properties()].concat(),
        )
    }

    /// What a client sends after its handshake: mostly whole publishes and methods, but also their parts, and garbage.
    pub fn frames(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        while !self.0.is_empty() && out.len() < 8 * FRAME_MAX {
            let channel = (self.below(usize::from(CHANNEL_MAX) + 2) as u16 + 1) % (CHANNEL_MAX + 2);
            match self.below(8) {
                0 | 1 => {
                    let body = self.bytes(2 * FRAME_MAX);
                    out.extend(self.method(channel, METHODS[7]));
                    out.extend(self.header(channel, body.len() as u64));
                    let chunks = body.chunks(FRAME_MAX - OVERHEAD - self.below(4000));
                    out.extend(chunks.flat_map(|chunk| frame(FRAME_BODY, channel, chunk)));
                }
                2..=4 => {
                    let method = METHODS[self.below(METHODS.len())];
                    out.extend(self.method(channel, method));
                }
                5 => {
                    let body_size = self.any::<u64>() >> self.below(64);
                    out.extend(self.header(channel, body_size));
                }
                6 => out.extend(frame(self.below(10) as u8, channel, &self.bytes(FRAME_MAX))),
                _ => out.extend(self.few_bytes()),
            }
        }
        out
    }

    /// Headers as a publisher of another protocol could forge them.
    pub fn stored_headers(&mut self) -> HeaderBlock {
        let mut block = HeaderBlock::default();
        for _ in 0..self.below(8) {
            let name =
                STORED.get(self.below(STORED.len() + 3)).map_or_else(|| self.name(), |it| (*it).to_owned());
            let value = if name == amqp::PROPERTIES { self.properties() } else { self.bytes(2 * FRAME_MAX) };
            drop(block.add(&name, &value));
        }
        block
    }
}
