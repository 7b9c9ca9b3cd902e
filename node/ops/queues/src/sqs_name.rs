//! The topic behind the name of an SQS queue. Policies name such queues too. Pure.

use bruit_wire::TopicName;
use ring::digest::{SHA256, digest};

/// A name that is too long for a topic keeps this many characters, and gets this many bytes of its hash.
const SHORTENED: (usize, usize) = (43, 10);

/// `None` if no queue can have this name.
pub fn topic_of_sqs(name: &str) -> Option<TopicName> {
    TopicName::new(name).ok().or_else(|| {
        let (kept, hashed) = SHORTENED;
        let hash = digest(&SHA256, name.as_bytes());
        let hex = String::from_iter(hash.as_ref()[..hashed].iter().map(|byte| format!("{byte:02x}")));
        TopicName::new(&format!("{}.{hex}", name.get(..kept)?)).ok()
    })
}
