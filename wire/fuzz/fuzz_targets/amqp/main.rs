//! AMQP's decoder reads any bytes, however they are cut, within its limits. What it accepts is delivered as it was sent, or comes
//! back from its policies. A message with any stored headers can be delivered, and can die.
//!
//! The modules are included by path: their crate would bring the whole node along.
#![no_main]
#![allow(dead_code)]

// The modules import three types and a constant from these large crates. This file supplies them instead.
extern crate self as bruit_gossip;
extern crate self as bruit_pull;

#[path = "../../../../node/api/amqp/src"]
mod included {
    pub mod arguments;
    pub mod codec;
    pub mod name;
}

mod declarations;
mod deliveries;
mod input;
mod stream;

use bruit_wire::{ChannelName, TopicName, nsq::Headers};
use libfuzzer_sys::{arbitrary::Unstructured, fuzz_target};

use self::included::{arguments, codec, name};

/// The least that a client may ask for.
const FRAME_MAX: usize = 4096;
const CHANNEL_MAX: u16 = 3;
const SIZE_MAX: usize = 6000;

const AMQP_MARGIN: u32 = 5_000;

struct Queue {
    topic: TopicName,
    channel: ChannelName,
}

struct Name;

impl Name {
    fn channel(_: TopicName, _: ChannelName) -> Self {
        Self
    }
}

#[derive(Clone, Copy)]
struct NodeId(u64);

impl NodeId {
    const fn new(bits: u64) -> Self {
        Self(bits)
    }

    const fn bits(self) -> u64 {
        self.0
    }
}

fuzz_target!(|bytes: &[u8]| {
    let Some((&[mode, cuts @ ..], rest)) = bytes.split_first_chunk::<4>() else { return };
    let mut input = input::Input(Unstructured::new(rest));
    match mode % 8 {
        0 => stream::check(rest, cuts),
        1 => deliveries::check_stored(Headers::stored(rest), &mut input),
        2 | 3 => deliveries::check_stored(input.stored_headers().headers(), &mut input),
        _ => stream::check(&input.frames(), cuts),
    }
});
