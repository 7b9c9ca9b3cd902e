//! The producers that have a buffering sidecar. Pure.

use bruit_wire::parse_size;

use super::{Plan, Producer, keys::MessageKey};
use crate::{
    fault::{Fault, Kind, Target},
    outside::KEY_HEADER,
};

pub(super) fn size(text: &str) -> Result<u64, String> {
    let size = parse_size(text).ok().filter(|size| *size >= 1 << 20);
    size.ok_or_else(|| "write a size of at least 1MiB".to_owned())
}

impl Fault {
    pub const fn hits_disk_of_buffer(&self) -> bool {
        matches!(
            (&self.target, self.kind),
            (Target::Buffer(_), Kind::FillDisk | Kind::FailDisk | Kind::Damage)
        )
    }
}

impl Plan {
    pub fn buffering(&self) -> impl Iterator<Item = &Producer> {
        self.producers.iter().filter(|it| it.buffer.is_some())
    }

    pub fn has_buffer(&self, client: &str) -> bool {
        self.buffering().any(|it| it.name == client)
    }

    /// The node that a producer's buffer is given. It learns of the others from that one.
    pub fn entrance_of(&self, producer: &Producer) -> usize {
        let running = (0..self.nodes.len()).filter(|node| !self.adds(*node));
        producer.beside.iter().flatten().copied().chain(running).next().unwrap_or(0)
    }

    /// Whether, throughout the run, a producer's topic drops repeats by the key that its buffer adds.
    pub(crate) fn dedupes_by_buffer_key(&self, producer: &Producer) -> bool {
        let key = format!("header:{KEY_HEADER}");
        self.policy(&producer.topic, "dedupe").is_some_and(|it| it.ends_with(&key))
            && !self.changes().any(|it| it.key == "dedupe" && it.matches_topic(&producer.topic))
            && !producer.keys.iter().any(MessageKey::is_idempotency_key)
    }
}
