//! Has a message come again after a delay, as if its ack had been lost.
//!
//! AMQP's requeue has no delay, and a message that stayed unacknowledged would hold up a worker with a prefetch of 1. So the node
//! gets the ack, and the run later publishes a marked copy to the queue. The tap makes that look like a redelivery of the original.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use amq_protocol::{
    frame::{AMQPContentHeader, AMQPFrame, ProtocolVersion},
    protocol::{AMQPClass, basic, channel, confirm, connection},
    types::ShortString,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{sleep, timeout},
};

use super::{
    Shared,
    frames::{Command, Item, Reader, encode},
};
use crate::{board::Board, ledger::Id, link::CHUNK};

/// Longer than the disks of `jobs` are full.
const PATIENCE: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const BASIC_CLASS: u16 = 60;

/// How a client has opened its connection. A copy with a `user_id` needs the same login.
#[derive(Default)]
pub(super) struct Login {
    /// The whole frame.
    pub(super) start_ok: Vec<u8>,
    pub(super) tune_ok: connection::TuneOk,
    pub(super) vhost: String,
}

/// Publish the copy of a message to a `queue` after a `delay`.
pub(super) fn schedule(
    board: &Arc<Board>,
    login: &Login,
    queue: &str,
    message: (&Id, &Command),
    delay: Duration,
) {
    let Some(requests) = requests(login, queue, message) else { return };
    let shared = Arc::clone(board);
    board.spawn(async move {
        sleep(delay).await;
        // Without it the program has met one repeat less, and the report says what was tested.
        let _ = timeout(PATIENCE, publish_at_any_node(&shared, &requests)).await;
    });
}

/// All that is sent for a copy. The node replies to each part with one method.
fn requests(login: &Login, queue: &str, (id, delivery): (&Id, &Command)) -> Option<Vec<Vec<u8>>> {
    use connection::AMQPMethod::{Open, TuneOk};
    let of_connection = |method| encode(&AMQPFrame::Method(0, AMQPClass::Connection(method)));
    let of_channel = |method| encode(&AMQPFrame::Method(delivery.channel, method));

    let tune_ok = of_connection(TuneOk(connection::TuneOk { heartbeat: 0, ..login.tune_ok }))?;
    let open = of_connection(Open(connection::Open { virtual_host: ShortString::truncated(&*login.vhost) }))?;
    let publish = basic::Publish { routing_key: ShortString::truncated(queue), ..Default::default() };
    // No client uses this property.
    let properties =
        delivery.properties.clone().with_cluster_id(ShortString::truncated(str::from_utf8(id).ok()?));
    let header =
        AMQPContentHeader { class_id: BASIC_CLASS, body_size: delivery.body.len() as u64, properties };
    Some(vec![
        encode(&AMQPFrame::ProtocolHeader(ProtocolVersion::amqp_0_9_1()))?,
        login.start_ok.clone(),
        [tune_ok, open].concat(),
        of_channel(AMQPClass::Channel(channel::AMQPMethod::Open(channel::Open {})))?,
        of_channel(AMQPClass::Confirm(confirm::AMQPMethod::Select(confirm::Select { nowait: false })))?,
        [
            of_channel(AMQPClass::Basic(basic::AMQPMethod::Publish(publish)))?,
            encode(&AMQPFrame::Header(delivery.channel, header))?,
            delivery.frames.body.clone(),
        ]
        .concat(),
    ])
}

async fn publish_at_any_node(board: &Board, requests: &[Vec<u8>]) {
    loop {
        let nodes = Vec::from_iter(board.now.lock().listening.values().copied());
        for node in nodes {
            let reply = converse(board, node, requests).await;
            if matches!(reply, Some(AMQPClass::Basic(basic::AMQPMethod::Ack(_)))) {
                return;
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Send the requests past the node's fault proxy, and return the last reply.
async fn converse(board: &Board, node: SocketAddr, requests: &[Vec<u8>]) -> Option<AMQPClass> {
    use connection::AMQPMethod::{Blocked, Unblocked};
    let mut conn = board.env.net.connect(node).await.ok()?;
    let (mut reader, mut bytes, mut reply) = (Reader::default(), Vec::with_capacity(CHUNK), None);
    for request in requests {
        conn.writer.write_all(request).await.ok()?;
        reply = None;
        while reply.is_none() {
            bytes.clear();
            conn.reader.read_buf(&mut bytes).await.ok().filter(|read| *read > 0)?;
            let mut methods = reader.read(&bytes).into_iter().filter_map(|item| match item {
                Item::Command(command) => Some(command.method),
                Item::Other(_) => None,
            });
            reply = methods.find(|it| !matches!(it, AMQPClass::Connection(Blocked(_) | Unblocked(_))));
        }
    }
    reply
}

/// If a delivery is of a copy, make it one of the original, and return the id of that.
pub(super) fn unmask(shared: &Shared, queue: &str, delivery: &mut Command) -> Option<Id> {
    let id = Id::try_from(delivery.properties.cluster_id().as_ref()?.as_str().as_bytes()).ok()?;
    // A copy that has become a dead letter is a message of its own in the next queue.
    let mut original = shared.originals.get(&(queue.to_owned(), id))?.clone();
    let (mut method, first) = (delivery.method.clone(), envelope(&mut original.method)?);
    let again = envelope(&mut method)?;
    (*again.0, *again.1, *again.2) = (true, first.1.clone(), first.2.clone());

    // The bytes of the header are kept, since encoding it again would sort its tables.
    original.frames.header.get_mut(1..3)?.copy_from_slice(&delivery.channel.to_be_bytes());
    delivery.frames.method = encode(&AMQPFrame::Method(delivery.channel, method.clone()))?;
    (delivery.method, delivery.properties) = (method, original.properties);
    delivery.frames.header = original.frames.header;
    Some(id)
}

/// The flag `redelivered`, the exchange and the routing key of a delivery.
fn envelope(method: &mut AMQPClass) -> Option<(&mut bool, &mut ShortString, &mut ShortString)> {
    match method {
        AMQPClass::Basic(basic::AMQPMethod::Deliver(it)) => {
            Some((&mut it.redelivered, &mut it.exchange, &mut it.routing_key))
        }
        AMQPClass::Basic(basic::AMQPMethod::GetOk(it)) => {
            Some((&mut it.redelivered, &mut it.exchange, &mut it.routing_key))
        }
        _ => None,
    }
}
