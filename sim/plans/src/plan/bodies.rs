//! Where a producer's bodies come from, and which of them are too large for its nodes. Pure.

use std::sync::Arc;

use bruit_wire::human::counted;

use super::{Plan, Producer, Protocol};

/// The file of a producer's bodies.
#[derive(Debug, Clone)]
pub(crate) struct BodyFile {
    /// As the plan has it.
    path: String,
    /// The line of each body. Empty lines have none.
    lines: Arc<[usize]>,
}

impl BodyFile {
    pub(super) fn parse(path: &str, text: &str) -> Result<(Self, Vec<String>), String> {
        let numbered = (1..).zip(text.lines().map(str::to_owned));
        let (lines, bodies): (Vec<usize>, Vec<_>) = numbered.filter(|(_, body)| !body.is_empty()).unzip();
        if bodies.is_empty() {
            return Err(format!("{path} is empty"));
        }
        Ok((Self { path: path.to_owned(), lines: lines.into() }, bodies))
    }
}

impl Producer {
    /// The message with this number, in words that let the user find it.
    pub(crate) fn name_message(&self, number: usize) -> String {
        match &self.file {
            Some(file) => format!("line {} of {}", file.lines[number % file.lines.len()], file.path),
            None => format!("message {}", number + 1),
        }
    }

    pub fn name_batch(&self, first: usize, count: usize) -> String {
        let first = self.name_message(first);
        if count == 1 { first } else { format!("the batch of {count} that begins with {first}") }
    }

    pub const fn is_behind_sidecar(&self) -> bool {
        self.has_sidecar || self.buffer.is_some()
    }
}

/// A message whose body alone is too large for every node that may get it.
pub struct Oversized {
    pub(crate) number: usize,
    pub problem: String,
}

impl Plan {
    /// The nodes that a producer connects to, or that its sidecars are given.
    pub fn entrances_of(&self, producer: &Producer) -> Vec<usize> {
        if producer.buffer.is_some() {
            return vec![self.entrance_of(producer)];
        }
        producer.beside.clone().unwrap_or_else(|| (0..self.nodes.len()).collect())
    }

    /// The nodes that may get its publishes.
    fn nodes_of(&self, producer: &Producer) -> Vec<usize> {
        if producer.is_behind_sidecar() {
            (0..self.nodes.len()).collect()
        } else {
            self.entrances_of(producer)
        }
    }

    /// The largest MPUB that one of those takes. Deferred messages go one by one, and a buffer makes batches of its own.
    pub fn largest_batch(&self, producer: &Producer) -> usize {
        let applies =
            producer.protocol == Protocol::Nsq && producer.defer.is_zero() && producer.buffer.is_none();
        let limits =
            self.nodes_of(producer).into_iter().map(|node| self.config_of(node).limits.max_body_size);
        limits.max().filter(|_| applies).unwrap_or(usize::MAX)
    }

    /// Fail if no node takes an MPUB of these `messages`, of which the `first` has that number.
    pub fn check_batch(&self, producer: &Producer, first: usize, messages: &[Vec<u8>]) -> Result<(), String> {
        let size = 4 + messages.iter().map(|message| 4 + message.len()).sum::<usize>();
        let limit = self.largest_batch(producer);
        if size <= limit {
            return Ok(());
        }
        let [size, limit] = [size, limit].map(|bytes| counted(bytes as u64, "byte"));
        Err(format!(
            "{} cannot publish {}: it has {size}, and the limit is {limit}. Make it smaller, or raise max_body_size \
             under [settings]",
            producer.name,
            producer.name_batch(first, messages.len())
        ))
    }

    /// The first oversized message that falls due within the plan. A full queue, a fault or the program's exit may still keep the
    /// producer from getting that far.
    pub fn first_oversized(&self, producer: &Producer) -> Option<Oversized> {
        let padded = producer.bodies.is_empty().then_some(producer.size);
        let sizes = producer.bodies.iter().map(String::len).chain(padded);
        let due = self.messages_of(producer) as usize;
        self.find_oversized(producer, sizes.enumerate().take(due - due % producer.batch))
    }

    /// The first among these messages, given by their numbers and sizes.
    pub fn find_oversized(
        &self,
        producer: &Producer,
        mut messages: impl Iterator<Item = (usize, usize)>,
    ) -> Option<Oversized> {
        let limit =
            self.nodes_of(producer).into_iter().map(|node| self.config_of(node).limits.max_msg_size).max()?;
        let (number, size) = messages.find(|(_, size)| *size > limit)?;
        let [size, limit] = [size, limit].map(|bytes| counted(bytes as u64, "byte"));
        let problem = format!(
            "{} cannot publish {}: it has {size}, and the limit is {limit}. Make it smaller, or raise max_msg_size \
             under [settings]",
            producer.name,
            producer.name_message(number)
        );
        Some(Oversized { number, problem })
    }
}
