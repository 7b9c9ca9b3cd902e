//! The task that publishes for a client, over one connection.
//!
//! Whatever was asked for since the last write goes into one command for each run of a topic, and commands do not wait for each
//! other's answers. When the connection ends, those without an answer go to the next node, in their order.
//!
//! **Invariant:** a publish succeeds only after a node has said `OK` to the command that contains it.

use std::{collections::VecDeque, pin::pin, sync::Arc, time::Duration};

use bruit_wire::{
    TopicName,
    refusal::{Code, Refusal},
};
use tokio::{
    select,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::{
    connection::{Connection, Introduction, Reply},
    error::{Error, ErrorKind, Result},
    message::Message,
    nodes::{Node, Nodes},
};

/// Most bytes of messages without an answer. Further publishes wait.
const UNANSWERED_MAX: usize = 16 << 20;
/// A command takes no further message once it has this many bytes.
pub(crate) const BATCH_BYTES: usize = 256 << 10;
/// The pause after a connection has ended with nothing stored.
const PAUSE: Duration = Duration::from_millis(100);

/// Messages that are stored together or not at all.
struct Publish {
    topic: TopicName,
    messages: Vec<Message>,
    bytes: usize,
    /// When it has first had to wait for a node.
    stalled: Option<Instant>,
    /// Whether it needs a command of its own, because one with several was refused.
    is_suspect: bool,
    done: oneshot::Sender<Result<()>>,
    _room: OwnedSemaphorePermit,
}

/// Hands messages to the task, which ends with the last clone once everything is answered.
#[derive(Clone)]
pub(crate) struct Publisher {
    publishes: mpsc::UnboundedSender<Publish>,
    room: Arc<Semaphore>,
}

impl Publisher {
    pub(crate) fn start(nodes: &Nodes, introduction: Introduction) -> Self {
        let (publishes, asked) = mpsc::unbounded_channel();
        let task = Task {
            nodes: nodes.clone(),
            introduction,
            asked,
            open: VecDeque::new(),
            commands: VecDeque::new(),
            sent: 0,
        };
        nodes.spawn(Box::pin(task.run()));
        Self { publishes, room: Arc::new(Semaphore::new(UNANSWERED_MAX)) }
    }

    /// Wait for room, and put messages in line. The result tells their outcome.
    pub(crate) async fn send(
        &self,
        topic: TopicName,
        messages: Vec<Message>,
    ) -> impl Future<Output = Result<()>> + use<> {
        let (bytes, (done, outcome)) =
            (messages.iter().map(Message::size).sum::<usize>(), oneshot::channel());
        if let Ok(room) = Arc::clone(&self.room).acquire_many_owned(bytes.min(UNANSWERED_MAX) as u32).await {
            // If the task has gone, so has the sender of the outcome.
            let _ = self.publishes.send(Publish {
                topic,
                messages,
                bytes,
                stalled: None,
                is_suspect: false,
                done,
                _room: room,
            });
        }
        async {
            outcome
                .await
                .unwrap_or_else(|_| Err(Error::new(ErrorKind::Lost, "the client's runtime has ended")))
        }
    }
}

struct Task {
    nodes: Nodes,
    introduction: Introduction,
    asked: mpsc::UnboundedReceiver<Publish>,
    /// Those without an answer, oldest first.
    open: VecDeque<Publish>,
    /// How many of them each command on the connection contains, and all together.
    commands: VecDeque<usize>,
    sent: usize,
}

impl Task {
    async fn run(mut self) {
        loop {
            if self.open.is_empty() {
                let Some(first) = self.asked.recv().await else { return };
                self.open.push_back(first);
            }
            let deadline = self.note_stall();
            let why = match self.nodes.connect(&self.introduction, deadline).await {
                Ok((connection, node)) => match self.use_connection(connection, &node).await {
                    Ok(()) => return,
                    Err(why) => why,
                },
                Err(why) => why,
            };
            (self.commands, self.sent) = Default::default();
            self.give_up(&why);
            if why.kind() != ErrorKind::Refused {
                sleep(PAUSE).await;
            }
        }
    }

    /// Start the patience of those that wait for a node. Return when the first one's is over.
    fn note_stall(&mut self) -> Instant {
        let now = Instant::now();
        self.open.extend(std::iter::from_fn(|| self.asked.try_recv().ok()));
        let since = self.open.iter_mut().map(|publish| *publish.stalled.get_or_insert(now)).min();
        since.unwrap_or(now) + self.nodes.patience()
    }

    /// Fail those that have waited long enough, and all if waiting cannot help.
    fn give_up(&mut self, why: &Error) {
        // The search for a node ends a moment before its time.
        let patience = self.nodes.patience().saturating_sub(PAUSE * 3);
        let is_over = |publish: &mut Publish| {
            matches!(why.kind(), ErrorKind::WrongToken | ErrorKind::Invalid)
                || why.is_about_host()
                || publish.stalled.is_some_and(|since| since.elapsed() >= patience)
        };
        while self.open.front_mut().is_some_and(is_over) {
            self.answer(1, &Err(why.clone()));
        }
    }

    /// Return once the client is dropped and everything is answered, or fail with why the connection has ended.
    async fn use_connection(&mut self, mut connection: Connection, node: &Node) -> Result<()> {
        let (nodes, mut is_dropped) = (self.nodes.clone(), false);
        if !connection.has_headers {
            return Err(Error::new(
                ErrorKind::Foreign,
                format!("what responds at {} is an nsqd: name a node of bruit", node.server()),
            ));
        }
        let mut silent = pin!(nodes.until_silent(node));
        let shown = nodes.token();
        // Since when the node owes its next response.
        let mut owed_since = None;
        loop {
            while let Some(reply) = connection.take()? {
                let count = self.commands.pop_front().unwrap_or(0);
                self.sent -= count;
                owed_since = None;
                match reply {
                    Reply::Ok => self.answer(count, &Ok(())),
                    Reply::Error(text) if nodes.token() != shown => {
                        return Err(Error::of_node(
                            ErrorKind::Lost,
                            "the token has been renewed",
                            text.as_bytes(),
                        ));
                    }
                    Reply::Error(text) => return Err(self.refused(count, &text, node).await),
                    other => {
                        return Err(Error::new(
                            ErrorKind::Foreign,
                            format!("the node responds to a publish with {other:?}"),
                        ));
                    }
                }
            }
            self.open.extend(std::iter::from_fn(|| self.asked.try_recv().ok()));
            self.write(&mut connection);
            if is_dropped && self.open.is_empty() {
                return Ok(());
            }
            let since = owed_since.unwrap_or_else(Instant::now);
            owed_since = (!self.open.is_empty()).then_some(since);

            select! {
                biased;
                moved = connection.progress() => moved.map(|()| node.hear_since(connection.heard()))?,
                asked = self.asked.recv(), if !is_dropped => match asked {
                    Some(publish) => self.open.push_back(publish),
                    None => is_dropped = true,
                },
                why = &mut silent, if !self.open.is_empty() => return Err(why),
                // With nobody else to go to, a silent node still must not keep a publish for ever.
                () = sleep_until(since + nodes.patience()), if !self.open.is_empty() => {
                    // One that is ready waits for a replica. It has stored the messages, so the caller's retry would repeat them.
                    if timeout(nodes.patience() / 4, nodes.is_ready(node)).await == Ok(true) {
                        owed_since = None;
                        continue;
                    }
                    let why = Error::new(ErrorKind::Unreachable, format!("the node at {} does not respond", node.server()));
                    self.answer(self.sent, &Err(why.clone()));
                    return Err(why);
                }
            }
        }
    }

    /// Deal with the refusal of the first `count` publishes. It ends the connection.
    async fn refused(&mut self, count: usize, text: &str, node: &Node) -> Error {
        let cause = match Refusal::of_frame(text).code {
            Code::MessageTooLarge | Code::BodyTooLarge => {
                ", which is beyond its --max-msg-size or --max-body-size"
            }
            Code::Unauthorized | Code::Forbidden => ", which the token does not allow",
            _ => "",
        };
        let what = format!("the node at {} refuses the publish{cause}", node.server());
        let nsq_code = text.split(' ').next().unwrap_or_default();
        let may_be_the_nodes = nsq_code == "E_AUTH_FAILED"
            || (nsq_code.ends_with("PUB_FAILED") && !self.nodes.is_ready(node).await);
        if may_be_the_nodes {
            return Error::of_node(ErrorKind::Unreachable, &what, text.as_bytes());
        }
        let why = Error::of_node(ErrorKind::Refused, &what, text.as_bytes());
        if count > 1 && text.starts_with("E_BAD_") {
            self.open.iter_mut().take(count).for_each(|publish| publish.is_suspect = true);
        } else {
            self.answer(count, &Err(why.clone()));
        }
        // The others have not had to wait for a node.
        self.open.iter_mut().for_each(|publish| publish.stalled = None);
        why
    }

    fn answer(&mut self, count: usize, outcome: &Result<()>) {
        // A caller that has stopped waiting needs none.
        self.open.drain(..count).for_each(|publish| drop(publish.done.send(outcome.clone())));
    }

    /// Put the publishes that this connection has not had yet into commands.
    fn write(&mut self, connection: &mut Connection) {
        while let Some(first) = self.open.get(self.sent) {
            let mut bytes = first.bytes;
            let joins = |next: &&Publish| {
                bytes += next.bytes;
                !first.is_suspect && !next.is_suspect && next.topic == first.topic && bytes <= BATCH_BYTES
            };
            let count = 1 + self.open.range(self.sent + 1..).take_while(joins).count();
            let messages =
                self.open.range(self.sent..self.sent + count).flat_map(|publish| &publish.messages);
            put_command(connection.out(), &first.topic, messages);
            self.commands.push_back(count);
            self.sent += count;
        }
    }
}

/// Append an MPUB for a connection that was granted headers.
fn put_command<'a>(
    out: &mut Vec<u8>,
    topic: &TopicName,
    messages: impl Iterator<Item = &'a Message> + Clone,
) {
    let (count, bytes) = messages.clone().fold((0, 4), |(count, bytes), it| (count + 1, bytes + it.size()));
    let number = |number: usize| (number as u32).to_be_bytes();
    out.reserve(bytes + 128);
    for part in [b"MPUB ", topic.as_str().as_bytes(), b"\n", &number(bytes), &number(count)] {
        out.extend_from_slice(part);
    }
    for message in messages {
        let (content, size) = (message.content(), message.size());
        let block = content.headers.as_bytes();
        for part in [&number(size - 4), &number(block.len()), block, content.body] {
            out.extend_from_slice(part);
        }
    }
}
