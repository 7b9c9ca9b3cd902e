//! The applications that nodes push to: the user's program at a port of loopback, or a consumer of the plan.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use bruit_env::Conn;
use http::Method;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{Mutex, mpsc, oneshot},
    time::sleep,
};

use crate::{
    board::{Board, Call},
    conduct::OUTSIDER,
    evidence::Pushed,
    exchange::Exchange,
    fault_proxy::FaultProxy,
    idle::Idling,
    leased::Leased,
    link::{CHUNK, pipe},
    message::Message,
    plan::{Consumer, Down},
};

/// How often to look whether the user's program listens yet.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const DONE: &[u8] = b"HTTP/1.1 204 No Content\r\n\r\n";
const FAILED: &[u8] = b"HTTP/1.1 500 Internal Server Error\r\nRetry-After: 0\r\nContent-Length: 0\r\n\r\n";

/// Connect the node at a position to the application at `address`. Only one that the plan names can be reached.
pub(crate) async fn connect(board: &Arc<Board>, node: usize, address: SocketAddr) -> io::Result<Conn> {
    let refused = io::ErrorKind::ConnectionRefused;
    if let Some(consumer) = board.plan.pushed_at(address.port()) {
        if consumer.down == Down::Refuses && calls_of(board, consumer).is_none() {
            return Err(refused.into());
        }
        let (application, far) = pipe();
        board.spawn(answer(Arc::clone(board), consumer.clone(), node, far));
        return Ok(FaultProxy::lead_out(board, node, application, &consumer.name));
    }
    if !address.ip().is_loopback() || !board.plan.program_ports().contains(&address.port()) {
        return Err(refused.into());
    }
    Ok(FaultProxy::lead_out(board, node, board.env.net.connect(address).await?, OUTSIDER))
}

/// Wait until the user's program listens where nodes push to. It need not connect to any of them.
pub(crate) async fn until_listening(board: &Board) {
    let ports = board.plan.program_ports();
    if ports.is_empty() {
        return std::future::pending().await;
    }
    for port in ports.iter().cycle() {
        for address in board.env.net.resolve("localhost", *port).await.unwrap_or_default() {
            if board.env.net.connect(address).await.is_ok() {
                return;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The line in which calls wait for a consumer. `None` while its application is down.
fn calls_of(board: &Board, consumer: &Consumer) -> Option<mpsc::UnboundedSender<Call>> {
    let calls = board.now.lock().applications.get(&consumer.queue).map(|(calls, _)| calls.clone());
    calls.filter(|calls| !calls.is_closed())
}

/// Hand the requests of one connection from `node` to the plan's consumers. If they stop, it ends as `down` says.
async fn answer(board: Arc<Board>, consumer: Consumer, node: usize, mut conn: Conn) {
    let (mut exchange, mut bytes) = (Exchange::default(), Vec::with_capacity(CHUNK));
    while conn.reader.read_buf(&mut bytes).await.is_ok_and(|read| read > 0) {
        let request = exchange.asked(&bytes);
        bytes.clear();
        let has_succeeded = if request.as_ref().is_some_and(|it| it.method() == Method::GET) {
            // A node asks for its health.
            calls_of(&board, &consumer).map(|_| true)
        } else if let Some((leased, queue)) = request.and_then(Leased::pushed) {
            call(&board, &consumer, node, queue, Message::of(&leased.view())).await
        } else {
            continue;
        };

        let answer = match (has_succeeded, consumer.down) {
            (Some(true), _) => DONE.to_vec(),
            (Some(false), _) => FAILED.to_vec(),
            (None, Down::Answers(status)) => {
                format!("HTTP/1.1 {status} Down\r\nContent-Length: 0\r\n\r\n").into_bytes()
            }
            (None, Down::Refuses | Down::HangsUp) => return,
        };
        exchange.answered(&answer);
        if conn.writer.write_all(&answer).await.is_err() {
            return;
        }
    }
}

/// Have a consumer work on a message, and return whether that has succeeded. `None` if the application is down.
async fn call(
    board: &Board,
    consumer: &Consumer,
    node: usize,
    queue: String,
    message: Message,
) -> Option<bool> {
    let (reply, has_succeeded) = oneshot::channel();
    let id = message.id;
    let attempts = message.attempts();
    // If nobody takes the call, its reply is dropped too.
    let call = Call { message, reply };
    drop(calls_of(board, consumer).map(move |calls| calls.send(call)));

    let has_succeeded = has_succeeded.await.ok();
    let at = board.clock();
    if let Some(evidence) = &mut board.ledger.lock().evidence {
        evidence.pushes.entry(queue).or_default().push(Pushed { at, node, id, attempts, has_succeeded });
    }
    has_succeeded
}

/// Do the `work` of one pushed message at a time. The channel's application is up while any of its consumers does this.
pub(crate) async fn serve<F: Future<Output = ()>>(
    board: &Board,
    consumer: &Consumer,
    work: &mut impl FnMut(Message) -> F,
) -> Result<()> {
    let calls = {
        let applications = &mut board.now.lock().applications;
        let open = applications.get(&consumer.queue).and_then(|(_, calls)| calls.upgrade());
        open.unwrap_or_else(|| {
            let (sender, calls) = mpsc::unbounded_channel();
            let calls = Arc::new(Mutex::new(calls));
            applications.insert(consumer.queue.clone(), (sender, Arc::downgrade(&calls)));
            calls
        })
    };
    board.ledger.lock().channel(&consumer.queue);

    loop {
        let idling = Idling::begin(board, consumer, None);
        let Call { message, reply } = calls.lock().await.recv().await.context("the run is over")?;
        drop(idling);
        let (fails, now) = (fails(board, consumer, &message), board.clock());
        board.ledger.lock().begun(&consumer.queue, &message.id, now);
        work(message).await;
        // The node may have hung up.
        let _ = reply.send(!fails);
    }
}

/// Whether a consumer fails at this delivery. If so, that is counted.
fn fails(board: &Board, consumer: &Consumer, message: &Message) -> bool {
    let failed = &mut board.now.lock().failed_pushes;
    let key = (consumer.queue.clone(), message.id, message.attempts());
    let before = failed.get(&key).copied().unwrap_or(0);
    let fails = message.fails_after(before, consumer);
    if fails {
        failed.insert(key, before.wrapping_add(1));
    }
    fails
}
