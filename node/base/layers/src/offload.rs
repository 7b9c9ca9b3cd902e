//! Running a connection's layers on other threads.
//!
//! Only bytes cross between threads. Commands are still carried out in one place, so their order, and everything that
//! the simulation checks, stays the same.

use std::{future::pending, io, time::Duration};

use bruit_env::{Conn, Spawn, exit::Exiting};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex},
    select,
    time::sleep,
};

/// Plain bytes that may wait between the threads, from and to the client.
const INPUT_MAX: usize = 256 * 1024;
const OUTPUT_MAX: usize = 64 * 1024;
/// Bytes that are moved at once: one TLS record.
const PIECE: usize = 16 * 1024;
/// How long the last output may take to leave.
const LINGER: Duration = Duration::from_secs(1);

/// Have `threads` read and write `conn`, and return a connection that stands in for it. The socket is closed once
/// `unused` is told and the last output has left.
pub fn offload(conn: Conn, threads: &dyn Spawn, unused: Exiting) -> Conn {
    let ((reader, input), (writer, output)) = (duplex(INPUT_MAX), duplex(OUTPUT_MAX));
    // A direction that fails drops its pipe, which is how the other end learns of it.
    threads.spawn(Box::pin(async move {
        let expired = async {
            unused.told().await;
            sleep(LINGER).await;
        };
        let writing = async {
            drop(pump(output, conn.writer).await);
            unused.told().await;
        };
        let reading = async {
            drop(pump(conn.reader, input).await);
            pending().await
        };
        select! {
            biased;
            () = expired => {}
            () = writing => {}
            () = reading => {}
        }
    }));
    Conn { reader: Box::new(reader), writer: Box::new(writer) }
}

async fn pump(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut piece = Vec::with_capacity(PIECE);
    while from.read_buf(&mut piece).await? > 0 {
        to.write_all(&piece).await?;
        to.flush().await?;
        piece.clear();
    }
    to.shutdown().await
}

#[cfg(test)]
mod tests {
    use bruit_env::{exit, real};
    use tokio::{io::split, runtime::Handle};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_last_output_leaves_unless_the_client_does_not_read_it() {
        for (delay, expected) in [(LINGER / 2, 1_000), (LINGER * 2, 100)] {
            let ((mut client, socket), (used, unused)) = (duplex(100), exit::channel());
            let (reader, writer) = split(socket);
            let conn = Conn { reader: Box::new(reader), writer: Box::new(writer) };
            let mut conn = offload(conn, &*real::spawn(Handle::current()), unused);
            conn.writer.write_all(&[7; 1_000]).await.unwrap();
            drop((conn, used));
            sleep(delay).await;
            assert_eq!(client.read_to_end(&mut Vec::new()).await.unwrap(), expected);
        }
    }
}
