//! Puts the frames of one direction together into methods with their content. Pure.

use std::{collections::BTreeMap, iter, mem};

use amq_protocol::{
    frame::{AMQPFrame, WriteContext, frame_len, gen_frame, parse_frame},
    protocol::{AMQPClass, BasicProperties, constants::FRAME_METHOD},
};

/// Longest frame or body that is followed. The node enforces its own limits.
const SIZE_MAX: usize = 256 << 20;

#[derive(Default)]
pub(crate) struct Reader {
    /// The beginning of a frame.
    input: Vec<u8>,
    /// By channel: a method that awaits content, and the size of its body once that is known.
    partial: BTreeMap<u16, (Command, Option<u64>)>,
    /// True after bytes that the other side will refuse too.
    is_lost: bool,
}

pub(crate) enum Item {
    Command(Box<Command>),
    /// The protocol header, a heartbeat, or what is not understood.
    Other(Vec<u8>),
}

/// A method, and its content if it has any.
#[derive(Clone)]
pub(crate) struct Command {
    pub(crate) channel: u16,
    pub(crate) method: AMQPClass,
    pub(crate) properties: BasicProperties,
    pub(crate) body: Vec<u8>,
    pub(crate) frames: Frames,
}

/// The bytes in which a command came.
#[derive(Clone, Default)]
pub(crate) struct Frames {
    pub(crate) method: Vec<u8>,
    pub(crate) header: Vec<u8>,
    pub(crate) body: Vec<u8>,
}

impl Reader {
    /// What these bytes complete. Every byte is in one item sooner or later, in the order of its channel.
    pub(crate) fn read(&mut self, bytes: &[u8]) -> Vec<Item> {
        let (mut input, mut items) = (mem::take(&mut self.input), Vec::new());
        input.extend_from_slice(bytes);
        let mut taken = 0;
        for frame in whole_frames(&input) {
            self.is_lost = self.is_lost || self.take(frame, &mut items).is_none();
            if self.is_lost {
                break;
            }
            taken += frame.len();
        }
        input.drain(..taken);

        self.is_lost |= frame_len(&input[..]).is_ok_and(|len| len > SIZE_MAX as u64);
        if self.is_lost {
            let partial = mem::take(&mut self.partial).into_values();
            items.extend(partial.map(|(command, _)| Item::Other(command.frames.concat())));
            items.push(Item::Other(input));
        } else {
            self.input = input;
        }
        items
    }

    /// `None` if the frame is malformed or out of place.
    fn take(&mut self, frame: &[u8], items: &mut Vec<Item>) -> Option<()> {
        let (_, parsed) = parse_frame(frame).ok()?;
        let channel = parsed.channel_id();
        match parsed {
            AMQPFrame::Method(..) if self.partial.contains_key(&channel) => return None,
            AMQPFrame::Method(_, method) => {
                let size = (!method.has_content()).then_some(0);
                let frames = Frames { method: frame.to_vec(), ..Frames::default() };
                let (properties, body) = Default::default();
                self.partial.insert(channel, (Command { channel, method, properties, body, frames }, size));
            }
            AMQPFrame::Header(_, header) => {
                let (command, size) = self.partial.get_mut(&channel).filter(|(_, size)| size.is_none())?;
                *size = Some(Some(header.body_size).filter(|it| *it <= SIZE_MAX as u64)?);
                (command.properties, command.frames.header) = (header.properties, frame.to_vec());
            }
            AMQPFrame::Body(_, part) => {
                let (command, _) = self.partial.get_mut(&channel).filter(|(_, size)| size.is_some())?;
                command.body.extend(part);
                command.frames.body.extend_from_slice(frame);
            }
            _ => items.push(Item::Other(frame.to_vec())),
        }
        let is_whole =
            |(it, size): &(Command, Option<u64>)| size.is_some_and(|size| it.body.len() as u64 >= size);
        if self.partial.get(&channel).is_some_and(is_whole) {
            items.extend(self.partial.remove(&channel).map(|(command, _)| Item::Command(command.into())));
        }
        Some(())
    }

    /// The methods that these bytes would complete, each with its channel.
    pub(crate) fn peek(&self, bytes: &[u8]) -> Vec<(u16, AMQPClass)> {
        let input = [&self.input, bytes].concat();
        let methods =
            whole_frames(&input).filter(|frame| !self.is_lost && frame.starts_with(&[FRAME_METHOD]));
        let parsed = methods.filter_map(|frame| match parse_frame(frame) {
            Ok((_, AMQPFrame::Method(channel, method))) => Some((channel, method)),
            _ => None,
        });
        parsed.collect()
    }
}

impl Item {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Command(command) => out.extend(command.frames.concat()),
            Self::Other(bytes) => out.extend_from_slice(bytes),
        }
    }
}

impl Frames {
    fn concat(&self) -> Vec<u8> {
        [&self.method[..], &self.header, &self.body].concat()
    }
}

fn whole_frames(mut input: &[u8]) -> impl Iterator<Item = &[u8]> {
    iter::from_fn(move || input.split_off(..usize::try_from(frame_len(input).ok()?).ok()?))
}

/// `None` if the frame has a string that AMQP forbids.
pub(crate) fn encode(frame: &AMQPFrame) -> Option<Vec<u8>> {
    Some(gen_frame(frame)(WriteContext::from(Vec::new())).ok()?.write)
}
