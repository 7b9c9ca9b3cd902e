//! Streams between nodes. They pass no fault proxy, so they are never taken for clients. As with TCP, a partition holds
//! their bytes back and loses none.

use std::{io, sync::Arc};

use bruit_env::Conn;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex},
    join,
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};

use crate::{
    board::Board,
    line::{self, STANDING_QUEUE},
};

/// The bytes that a pipe buffers, and that are moved at once.
pub(crate) const CHUNK: usize = 64 * 1024;
/// Most chunks on their way in one direction.
const WINDOW: usize = 256;

/// The two ends of a connection in memory.
pub fn pipe() -> (Conn, Conn) {
    let (there, back) = (duplex(CHUNK), duplex(CHUNK));
    (
        Conn { reader: Box::new(back.0), writer: Box::new(there.0) },
        Conn { reader: Box::new(there.1), writer: Box::new(back.1) },
    )
}

/// Connect the node `from` to the one that announces `port`. No other port can be reached.
pub(crate) async fn connect(board: &Arc<Board>, from: usize, port: u16) -> io::Result<Conn> {
    let refused = io::ErrorKind::ConnectionRefused;
    let to = *board.now.lock().tcp_ports.get(&port).ok_or(refused)?;
    arrival(Instant::now() + board.transit(from, to) + board.transit(to, from)).await;
    board.until(|now| now.connects(from, to) && now.connects(to, from)).await;
    let address = *board.now.lock().listening.get(&to).ok_or(refused)?;
    board.meter.lock().dials.tcp += 1;
    let ((accept, accepted), shared) = (oneshot::channel(), Arc::clone(board));
    // The link outlives both processes, since a host that loses power closes nothing.
    board.spawn(async move {
        let Ok(far) = shared.env.net.connect(address).await else { return };
        let (theirs, near) = pipe();
        if accept.send(theirs).is_ok() {
            join!(
                carry(&shared, [from, to], near.reader, far.writer),
                carry(&shared, [to, from], far.reader, near.writer),
            );
        }
    });
    accepted.await.map_err(|_| refused.into())
}

/// Connect a node in a child process to the node `to`. It is not known which one it is, and no partition applies to it.
pub(crate) async fn admit(board: &Board, to: usize, near: Conn) {
    board.until(|now| !now.is_dark(to)).await;
    let Some(address) = board.now.lock().listening.get(&to).copied() else { return };
    let Ok(far) = board.env.net.connect(address).await else { return };
    join!(carry(board, [to, to], near.reader, far.writer), carry(board, [to, to], far.reader, near.writer));
}

/// Move the bytes of one direction. An empty chunk is the end of the stream.
async fn carry(
    board: &Board,
    [from, to]: [usize; 2],
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
) {
    let (sender, mut travelling) = mpsc::channel(WINDOW);
    let send = async move {
        let mut chunk = Vec::with_capacity(CHUNK);
        loop {
            chunk.clear();
            let read = reader.read_buf(&mut chunk).await.unwrap_or(0);
            if transmit(board, [from, to], &chunk, &sender).await.is_none() || read == 0 {
                return;
            }
        }
    };
    let receive = async move {
        let mut unacknowledged = 0;
        while let Some((due, chunk)) = travelling.recv().await {
            arrival(due).await;
            // Where only the way back is cut, a sender goes on until its window is full.
            let has_room = unacknowledged < CHUNK;
            board.until(|now| now.connects(from, to) && (has_room || now.connects(to, from))).await;
            let is_acknowledged = board.now.lock().connects(to, from);
            unacknowledged = if is_acknowledged { 0 } else { unacknowledged + chunk.len() };
            acknowledge(board, [from, to], chunk.len());
            if writer.write_all(&chunk).await.is_err() {
                return;
            }
        }
        // It fails if the other node has closed its end already.
        let _ = writer.shutdown().await;
    };
    join!(send, receive);
}

/// Put bytes on their way, as fast as the lines of both hosts take them. `None` if nobody receives them any more.
async fn transmit(
    board: &Board,
    [from, to]: [usize; 2],
    mut bytes: &[u8],
    travelling: &mpsc::Sender<(Instant, Vec<u8>)>,
) -> Option<()> {
    loop {
        // What a partition holds back has yet to pass the line afterwards.
        if !board.path(from, to).is_empty() {
            board.until(|now| now.connects(from, to)).await;
        }

        let (path, now) = (board.path(from, to), Instant::now());
        let (turn, rest) = bytes.split_at(line::turn(&path).unwrap_or(usize::MAX).min(bytes.len()));
        let queued = board.lines.lock().send(&path, line::segment_bytes(turn.len()), now);
        travelling.send((now + queued + board.transit(from, to), turn.to_vec())).await.ok()?;
        arrival(now + queued.saturating_sub(STANDING_QUEUE)).await;

        if rest.is_empty() {
            return Some(());
        }
        bytes = rest;
    }
}

/// Count a `payload` that has arrived, and send its ACKs. Nothing waits for them, but they take their share of the lines.
fn acknowledge(board: &Board, [from, to]: [usize; 2], payload: usize) {
    board.meter.lock().of([from, to]).messages += line::segment_bytes(payload) as u64;
    let acks = line::ack_bytes(payload);
    if board.try_send(to, from, acks).is_some() {
        board.meter.lock().of([to, from]).messages += acks as u64;
    }
}

/// Wait until `due`. A timer would take up to a millisecond even if that has passed.
pub(crate) async fn arrival(due: Instant) {
    if due > Instant::now() {
        sleep_until(due).await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{runtime::Handle, time::timeout};

    use super::*;
    use crate::plan::{Mode, Plan};

    #[tokio::test(start_paused = true)]
    async fn the_streams_of_a_host_share_each_direction_of_its_line() {
        let plan = Plan::parse("hosts.n1.link_rate = '2Mbit/s'", "plan".as_ref(), Mode::Test).unwrap();
        let board = Board::new(plan, bruit_env::real::env(Handle::current(), Handle::current()));
        let (bytes, began) = (vec![0; 2_414_000], Instant::now());
        let seconds = async |pair| {
            carry(&board, pair, &bytes[..], tokio::io::sink()).await;
            began.elapsed().as_secs()
        };
        assert_eq!(
            join!(seconds([0, 1]), seconds([0, 2]), seconds([1, 0]), seconds([1, 2])),
            (20, 20, 10, 0)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn faults_hold_back_the_bytes_and_the_end_of_a_stream() {
        for fault in ["partition n1 from n2", "power-off n1", "power-off n2", "delay n1 by 2s"] {
            let plan = Plan::parse(&format!("faults = {fault:?}"), "plan".as_ref(), Mode::Test).unwrap();
            let board = Board::new(plan, bruit_env::real::env(Handle::current(), Handle::current()));
            for sent in ["bytes", ""] {
                board.change(|now| now.faults.insert(0, board.plan.faults[0].clone()));
                let ((near, mut far), mut received) = (pipe(), String::new());
                join!(carry(&board, [0, 1], sent.as_bytes(), near.writer), async {
                    assert!(timeout(Duration::from_secs(1), far.reader.read_u8()).await.is_err(), "{fault}");
                    board.change(|now| now.faults.clear());
                    far.reader.read_to_string(&mut received).await.unwrap();
                });
                assert_eq!(received, sent);
            }
        }
    }
}
