//! Two ends in memory, on a paused clock.
#![expect(clippy::disallowed_methods, reason = "the tests wait for their tasks")]

use std::future::pending;

use tokio::{
    io::{DuplexStream, duplex, split},
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::*;

struct End {
    mux: Arc<Mux>,
    opened: mpsc::UnboundedReceiver<Stream>,
    task: JoinHandle<io::Result<()>>,
}

fn end(socket: DuplexStream) -> End {
    let (mux, (reader, writer), (serve, opened)) = (Mux::new(), split(socket), mpsc::unbounded_channel());
    let (running, conn) = (Arc::clone(&mux), Conn { reader: Box::new(reader), writer: Box::new(writer) });
    let task = tokio::spawn(async move {
        running.run(conn, |_, stream| drop(serve.send(stream)), (sleep, Duration::default), pending()).await
    });
    End { mux, opened, task }
}

fn pair() -> (End, End) {
    let (caller, callee) = duplex(10_000);
    (end(caller), end(callee))
}

async fn read_all(mut incoming: Incoming) -> Vec<u8> {
    let mut all = Vec::new();
    while let Ok(data) = incoming.read().await {
        all.extend_from_slice(&data);
    }
    all
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_is_not_read_waits_alone_and_arrives_whole_later() {
    let (caller, mut callee) = pair();
    let bulk: Bytes = (0..3 * WINDOW).map(|at| (at % 251) as u8).collect();
    let (mut stuck, _) = caller.mux.open(Purpose::Copy).unwrap();
    let pieces = vec![bulk.slice(..7), Bytes::new(), bulk.slice(7..)];
    let mut writing = tokio::spawn(async move { stuck.write(pieces).await });
    assert!(timeout(BEAT * 100, &mut writing).await.is_err());

    let (mut other, _) = caller.mux.open(Purpose::Relay).unwrap();
    other.write(vec!["last words".into()]).await.unwrap();
    drop(other);
    let (first, mut second) = (callee.opened.recv().await.unwrap(), callee.opened.recv().await.unwrap());
    assert_eq!(read_all(second.1).await, b"last words");
    assert!(second.0.write(vec!["too late".into()]).await.is_err());
    assert!(read_all(first.1).await == bulk);
    writing.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_silent_peer_is_given_up_with_all_its_streams() {
    let (socket, _silent) = duplex(100);
    let caller = end(socket);
    let (mut outgoing, mut incoming) = caller.mux.open(Purpose::Copy).unwrap();
    assert!(outgoing.write(vec![vec![0; 2 * BURST].into()]).await.is_err());
    assert_eq!(incoming.read().await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    assert_eq!(caller.task.await.unwrap().unwrap_err().kind(), ErrorKind::TimedOut);
    assert!(caller.mux.open(Purpose::Copy).is_none());
}

#[tokio::test(start_paused = true)]
async fn the_limit_of_streams_lets_go_and_an_unused_connection_closes() {
    let (caller, _callee) = pair();
    let mut streams: Vec<Stream> = std::iter::from_fn(|| caller.mux.open(Purpose::Relay)).collect();
    assert_eq!(streams.len(), STREAMS_MAX as usize);
    streams.clear();
    assert!(caller.mux.open(Purpose::Relay).is_some());
    sleep(BEAT * (UNUSED_MAX + 1)).await;
    assert!(!caller.mux.is_open());
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_breaks_the_rules_is_cut_off() {
    let open = Frame::Open(Purpose::Copy).encode(1);
    let tiny = [&Frame::Data(1).encode(1)[..], b"x"].concat();
    for (bytes, complaint) in [
        (vec![9; HEAD], "an invalid frame"),
        (tiny.repeat((WINDOW / cost(1)) as usize + 1), "data beyond its credit"),
        (Frame::Credit(1).encode(1).to_vec(), "more credit than was used"),
        (open.repeat(2 * QUEUED_MAX), "frames without reading the answers"),
    ] {
        let (mut peer, socket) = duplex(10_000);
        let callee = end(socket);
        // The callee hangs up half-way.
        let _ = peer.write_all(&[&open[..], &bytes].concat()).await;
        assert_eq!(callee.task.await.unwrap().unwrap_err().to_string(), format!("the peer sent {complaint}"));
    }
}

#[tokio::test(start_paused = true)]
async fn the_frames_of_one_write_arrive_side_by_side() {
    let (caller, mut callee) = pair();
    let (mut outgoing, _) = caller.mux.open(Purpose::Copy).unwrap();
    outgoing.write(vec![vec![7; DATA_MAX as usize + 1].into()]).await.unwrap();
    let (_, mut incoming) = callee.opened.recv().await.unwrap();
    let (first, last) = (incoming.read().await.unwrap(), incoming.read().await.unwrap());
    assert_eq!(first.as_ptr_range().end, last.as_ptr());
}

#[tokio::test]
async fn a_block_is_used_again_only_once_its_reader_is_done() {
    async fn write(blocks: &mut Blocks, byte: u8) -> BytesMut {
        let mut socket = tokio::io::repeat(byte);
        let mut data = blocks.read(&mut socket, 1, DATA_MAX as usize, || ()).await.unwrap();
        data.unsplit(blocks.read(&mut socket, 1, 1, || ()).await.unwrap());
        data
    }
    let mut blocks = Blocks::default();
    let held = write(&mut blocks, 0).await;
    for byte in 1..10 {
        assert!(write(&mut blocks, byte).await == vec![byte; held.len()]);
    }
    assert_eq!(blocks.used.len(), 2);

    let mut unread = Vec::new();
    for _ in 0..2 * BLOCKS_KEPT {
        unread.push(write(&mut blocks, 1).await);
    }
    assert_eq!(blocks.used.len(), BLOCKS_KEPT);
    assert!(held.iter().all(|byte| *byte == 0));
}
