//! Publishers that record which messages were acknowledged, and the check that they all arrive.

#![expect(clippy::disallowed_types, reason = "the load comes from outside of the node: its sockets are real")]

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use crate::{Client, Message, command, multi_publish};

/// What one publisher sent, and which of it was acknowledged. Message keys are unique within a test.
#[derive(Debug, Default)]
pub struct Journal {
    /// Keys of messages whose PUB or MPUB was answered with OK.
    pub acknowledged: BTreeSet<String>,
    /// Keys of all messages sent. Those without an acknowledgement may or may not arrive.
    pub sent: BTreeSet<String>,
    /// The keys of each batch. A batch arrives whole or not at all.
    pub batches: Vec<Vec<String>>,
}

impl Journal {
    /// Add another publisher's journal.
    pub fn merge(&mut self, other: Self) {
        self.acknowledged.extend(other.acknowledged);
        self.sent.extend(other.sent);
        self.batches.extend(other.batches);
    }
}

/// Publish single messages and batches to `topic` until `stop` is set or the connection breaks, waiting for each
/// acknowledgement. Every body is `key:filler`.
pub fn publish_until(address: SocketAddr, topic: &str, name: &str, stop: &AtomicBool) -> Journal {
    let mut journal = Journal::default();
    let Ok(mut stream) = TcpStream::connect(address) else { return journal };
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a socket option");
    if stream.write_all(b"  V2").is_err() {
        return journal;
    }
    let mut round = 0_u64;
    while !stop.load(Ordering::Relaxed) {
        let batch = if round.is_multiple_of(3) { 1 } else { 1 + round % 7 };
        let keys: Vec<String> = (0..batch).map(|i| format!("{name}-{round}-{i}")).collect();
        let bodies: Vec<String> = keys.iter().map(|key| body(key)).collect();
        let bytes = match bodies.as_slice() {
            [single] => command(&format!("PUB {topic}"), single.as_bytes()),
            several => multi_publish(topic, several),
        };
        journal.sent.extend(keys.iter().cloned());
        journal.batches.push(keys.clone());
        if stream.write_all(&bytes).is_err() || !read_ok(&mut stream) {
            break;
        }
        journal.acknowledged.extend(keys);
        round += 1;
    }
    journal
}

/// The body for a key. Its length depends on the key, and every byte can be checked.
pub fn body(key: &str) -> String {
    let filler = 20 + key.bytes().map(usize::from).sum::<usize>() % 300;
    format!("{key}:{}", "abcdefghij".repeat(filler / 10))
}

/// Check that a delivered body is the published one, byte for byte, and return its key.
pub fn key_of(message: &Message) -> String {
    let text = message.text();
    let key = text.split(':').next().unwrap_or_default().to_owned();
    assert_eq!(text, body(&key), "a body was changed on its way");
    key
}

/// Receive and finish everything sent to `client` (subscribed, RDY given) until nothing comes for `idle`. Return
/// how often each key came.
pub fn drain(client: &mut Client, idle: Duration) -> BTreeMap<String, usize> {
    let mut seen = BTreeMap::new();
    while let Some(message) = client.message_within(idle) {
        client.finish(&message.id);
        *seen.entry(key_of(&message)).or_default() += 1;
    }
    seen
}

/// Check that every acknowledged message was delivered, that no unknown one was, and that every batch came whole
/// or not at all.
pub fn check(journal: &Journal, delivered: &BTreeMap<String, usize>) {
    let lost: Vec<&String> =
        journal.acknowledged.iter().filter(|key| !delivered.contains_key(*key)).collect();
    assert!(lost.is_empty(), "{} acknowledged messages are lost, such as {:?}", lost.len(), lost.first());
    let invented: Vec<&String> = delivered.keys().filter(|key| !journal.sent.contains(*key)).collect();
    assert!(invented.is_empty(), "{} messages that nobody published: {:?}", invented.len(), invented.first());
    for batch in &journal.batches {
        let arrived = batch.iter().filter(|key| delivered.contains_key(*key)).count();
        assert!(
            arrived == 0 || arrived == batch.len(),
            "{arrived} of the {} of a batch: {batch:?}",
            batch.len()
        );
    }
}

/// Read one frame, after any heartbeats, and return whether it is `OK`.
fn read_ok(stream: &mut TcpStream) -> bool {
    let mut head = [0; 8];
    if stream.read_exact(&mut head).is_err() {
        return false;
    }
    let size = u32::from_be_bytes([head[0], head[1], head[2], head[3]]) as usize;
    let mut body = vec![0; size.saturating_sub(4)];
    if stream.read_exact(&mut body).is_err() {
        return false;
    }
    if body == b"_heartbeat_" {
        return stream.write_all(b"NOP\n").is_ok() && read_ok(stream);
    }
    body == b"OK"
}
