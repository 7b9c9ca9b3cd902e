//! The way to a node, for the commands that need one. It is a pipe whose other end is [passed on](pass_on) like an application
//! at a sidecar without a buffer.

use std::{future::pending, io, sync::Arc};

use bruit_env::Conn;
use bruit_wire::nsq::{FrameDecoder, FrameType, MAGIC_V2, put_identify};
use bytes::BytesMut;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex},
    select,
};

use super::terms::Terms;
use crate::{
    OUTPUT_MAX,
    nsq::{CHUNK, Place, Port, pass_on},
};

pub(super) struct Upstream {
    pipe: Conn,
    unsent: BytesMut,
    received: BytesMut,
    /// Whether the response to IDENTIFY has come.
    is_connected: bool,
    /// How many other responses have yet to come. An error in place of one ends the connection.
    owed: usize,
    /// Whether the application has published since the last heartbeat. The node does not see that sign of life.
    has_published: bool,
}

pub(super) enum Heard {
    /// The response to IDENTIFY. The application has had one already.
    Granted(Option<Terms>),
    Frames(BytesMut),
}

impl Upstream {
    pub(super) fn open(port: &Arc<Port>, place: &Place, identify: &[u8]) -> Self {
        let ((writer, commands), (frames, reader)) = (duplex(CHUNK), duplex(CHUNK));
        let (far_end, passing) =
            (Conn { reader: Box::new(commands), writer: Box::new(frames) }, Arc::clone(port));
        port.spawn(Arc::clone(place), async move { pass_on(far_end, &passing.nodes, &passing.name).await });

        let mut opening = MAGIC_V2.to_vec();
        put_identify(&mut opening, identify);
        Self {
            pipe: Conn { reader: Box::new(reader), writer: Box::new(writer) },
            unsent: opening[..].into(),
            received: BytesMut::new(),
            is_connected: false,
            owed: 0,
            has_published: false,
        }
    }

    pub(super) fn send(&mut self, command: &[u8], has_response: bool) {
        self.unsent.extend_from_slice(command);
        self.owed += usize::from(has_response);
    }

    pub(super) const fn note_publish(&mut self) {
        self.has_published = true;
    }

    pub(super) const fn owes_response(&self) -> bool {
        self.owed > 0
    }

    pub(super) fn has_room(&self) -> bool {
        self.unsent.len() < CHUNK
    }

    /// Wait until bytes have moved, and return whether more can come. Safe to cancel.
    pub(super) async fn progress(upstream: Option<&mut Self>, reads: bool) -> bool {
        let Some(Self { pipe, unsent, received, .. }) = upstream else { return pending().await };
        received.reserve(CHUNK);
        select! {
            biased;
            written = pipe.writer.write_buf(unsent), if !unsent.is_empty() => {
                if written.is_err() {
                    // The node's last words still have to be read.
                    unsent.clear();
                }
                true
            }
            read = pipe.reader.read_buf(received), if reads => matches!(read, Ok(1..)),
            else => pending().await,
        }
    }

    /// Take whole frames, so that the sidecar's own can go between them.
    pub(super) fn take(&mut self) -> io::Result<Option<Heard>> {
        let (decoder, mut whole) = (FrameDecoder::new(OUTPUT_MAX).with_headers(), 0);
        while let Some((frame, len)) = decoder.decode(&self.received[whole..]).map_err(io::Error::other)? {
            whole += len;
            if frame.kind != FrameType::Response {
                continue;
            }
            if !std::mem::replace(&mut self.is_connected, true) {
                let granted = Terms::of(frame.body);
                drop(self.received.split_to(whole));
                return Ok(Some(Heard::Granted(granted)));
            }
            if frame.body != b"_heartbeat_" {
                self.owed = self.owed.saturating_sub(1);
            } else if std::mem::take(&mut self.has_published) {
                self.unsent.extend_from_slice(b"NOP\n");
            }
        }
        Ok((whole > 0).then(|| Heard::Frames(self.received.split_to(whole))))
    }

    /// Send the remaining commands, and wait until the node has closed its side.
    pub(super) async fn close(mut self) -> io::Result<()> {
        self.pipe.writer.write_all(&self.unsent).await?;
        self.pipe.writer.shutdown().await?;
        tokio::io::copy(&mut self.pipe.reader, &mut tokio::io::sink()).await.map(drop)
    }
}
