//! A connection at a sidecar with a buffer. IDENTIFY, heartbeats and publishes need no node.
//!
//! The first command that does need one opens the [`upstream`]. From then on the node sends the heartbeats, and the connection ends
//! with it.
//!
//! **Invariant:** responses keep the order of their commands. The node's frames wait in the [`outbox`] behind the `OK`s of earlier
//! publishes, and a publish is not stored while the node owes a response.

mod commands;
mod outbox;
mod terms;
mod upstream;

use std::{io, pin::pin, sync::Arc, time::Duration};

use bruit_env::Conn;
use bruit_nsq::{
    Session,
    deadlines::{Deadlines, Due},
};
use bruit_wire::nsq::{ClientError, Decoder, HEARTBEAT_FRAME, MAGIC_V2, Phase};
use bytes::{Buf, BytesMut};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    select,
    time::{Instant, sleep_until, timeout},
};

pub(super) use self::terms::KnownTerms;
use self::{
    outbox::Outbox,
    terms::Terms,
    upstream::{Heard, Upstream},
};
use super::{Place, Port, begin, negotiates};
use crate::buffer::Buffer;

/// Room for one read, bytes.
const READ_SIZE: usize = 64 << 10;
/// How long both sides have to take the last bytes. Closing at once could reset the connection before an error is read.
const LINGER: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Reading,
    /// The next command has to wait for the node.
    Blocked,
    /// No more commands are taken.
    Ending,
}

struct Connection {
    port: Arc<Port>,
    place: Place,
    buffer: Arc<Buffer>,
    state: State,
    session: Session,
    decoder: Decoder,
    deadlines: Deadlines,
    /// The body of its first IDENTIFY.
    identify: Option<Vec<u8>>,
    /// What the response to that has promised.
    promised: Option<Terms>,
    /// Bytes of input that count against the limit for all connections.
    input_counted: usize,
    outbox: Outbox,
    upstream: Option<Upstream>,
    /// The error that follows all other responses.
    last_error: Option<ClientError>,
}

pub(super) async fn serve(
    mut application: Conn,
    port: Arc<Port>,
    buffer: Arc<Buffer>,
    place: Place,
) -> io::Result<()> {
    let Some(opening) = begin(&mut application).await? else { return Ok(()) };
    let (asked, mut input) = (opening.asked.unwrap_or_default(), opening.input);
    input.advance(MAGIC_V2.len());
    if negotiates(&asked) {
        Box::pin(port.terms.ask_once(&port.nodes)).await;
    }

    let session = port.terms.session(buffer.limits(), &asked);
    let mut deadlines =
        Deadlines::new(Instant::now(), session.heartbeat.unwrap_or_default(), buffer.limits());
    deadlines.opened(Instant::now());
    let mut connection = Connection {
        port,
        place,
        buffer,
        state: State::Reading,
        session,
        decoder: Decoder::new(),
        deadlines,
        identify: None,
        promised: None,
        input_counted: 0,
        outbox: Outbox::default(),
        upstream: None,
        last_error: None,
    };
    let ended = connection.run(&mut application, input).await;
    let _ = timeout(LINGER, connection.close(application)).await;
    ended
}

impl Connection {
    /// Return once no more commands are taken, and all responses are written.
    async fn run(&mut self, application: &mut Conn, mut input: BytesMut) -> io::Result<()> {
        let mut timer = pin!(sleep_until(Instant::now()));
        loop {
            self.take_input(&mut input).await;
            let needs_node =
                self.state != State::Ending || self.upstream.as_ref().is_some_and(Upstream::owes_response);
            if !needs_node && self.outbox.is_empty() {
                return Ok(());
            }

            let has_room = self.outbox.has_room();
            let reads = self.state == State::Reading
                && has_room
                && self.upstream.as_ref().is_none_or(Upstream::has_room);
            let next = self.deadlines.next();
            // A timer that fires early costs less than one that is set for each command.
            if let Some(next) = next.filter(|next| *next < timer.deadline() || timer.is_elapsed()) {
                timer.as_mut().reset(next);
            }
            select! {
                biased;
                () = &mut timer, if next.is_some() => self.check_time(reads)?,
                moved = self.outbox.progress(&mut application.writer) => {
                    if let Err(error) = moved? {
                        self.upstream = None;
                        self.fail(error);
                    }
                    self.deadlines.output(Instant::now(), self.outbox.waits_for_socket(), true);
                }
                read = application.reader.read_buf(&mut input), if reads => if read? == 0 {
                    self.state = State::Ending;
                },
                is_open = Upstream::progress(self.upstream.as_mut(), has_room && needs_node) => {
                    self.take_frames()?;
                    if !is_open {
                        (self.upstream, self.state) = (None, State::Ending);
                    }
                }
            }
        }
    }

    async fn take_input(&mut self, input: &mut BytesMut) {
        if self.state != State::Ending && !input.is_empty() {
            let taken = self.take_commands(input).await;
            input.advance(taken);
            if taken > 0 {
                self.deadlines.command(Instant::now());
            }
            if taken > 4 * READ_SIZE {
                // Free the memory of a large command.
                *input = input[..].into();
            }
            self.deadlines.begun(Instant::now(), !input.is_empty());

            let before = std::mem::replace(&mut self.input_counted, input.len());
            if self.buffer.track_unfinished_input(before, input.len()) {
                let text = "too many unfinished commands at this sidecar, try again later".into();
                self.fail(ClientError { code: "E_INVALID", text, fatal: true });
            }
        }
        input.reserve(READ_SIZE);
    }

    fn take_frames(&mut self) -> io::Result<()> {
        while let Some(upstream) = &mut self.upstream
            && let Some(heard) = upstream.take()?
        {
            match heard {
                Heard::Frames(frames) => self.outbox.push(&frames),
                Heard::Granted(granted) => self.connected(granted),
            }
        }
        Ok(())
    }

    /// A node has responded to the application's IDENTIFY.
    fn connected(&mut self, granted: Option<Terms>) {
        self.deadlines.set_interval(Instant::now(), None);
        let Some((granted, promised)) = granted.zip(self.promised) else { return };
        self.port.terms.learn(granted, promised);
        if self.session.rules.phase != Phase::Init && !granted.covers(promised) {
            // It would ask for too many messages, or touch them too late.
            let text = "SUB failed the node has lower limits than the sidecar knew: connect again".into();
            self.upstream = None;
            self.fail(ClientError { code: "E_SUB_FAILED", text, fatal: true });
        }
    }

    fn check_time(&mut self, reads: bool) -> io::Result<()> {
        let now = Instant::now();
        if !reads {
            // The application is not silent: it is made to wait.
            self.deadlines.command(now);
        }
        self.deadlines.output(now, self.outbox.waits_for_socket(), false);
        match self.deadlines.due(now) {
            Some(Due::Heartbeat) => self.outbox.push_ahead(&HEARTBEAT_FRAME),
            Some(Due::Silent | Due::Stuck) => return Err(io::ErrorKind::TimedOut.into()),
            None => {}
        }
        Ok(())
    }

    fn fail(&mut self, error: ClientError) {
        (self.last_error, self.state) = (Some(error), State::Ending);
    }

    async fn close(&mut self, mut application: Conn) -> io::Result<()> {
        if let Some(upstream) = self.upstream.take() {
            // Its last FINs have to arrive.
            let _ = timeout(LINGER / 2, upstream.close()).await;
        }
        let mut frame = Vec::new();
        self.last_error.iter().for_each(|error| error.put_frame(&mut frame));
        application.writer.write_all(&frame).await?;
        application.writer.shutdown().await?;
        tokio::io::copy(&mut application.reader, &mut tokio::io::sink()).await.map(drop)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.buffer.track_unfinished_input(self.input_counted, 0);
    }
}
