//! A channel's task. It takes its methods in order, so each waits behind the changes before it, while other channels go on.
//!
//! [`publishing`] stores messages and confirms them, [`topology`] has the methods of queues and exchanges, and [`consuming`] those of
//! consumers. Each [`consumer`] is [`pulling`] in a task of its own, and shares the channel's [`deliveries`].

mod consumer;
mod consuming;
mod deliveries;
mod publishing;
mod pulling;
mod source;
mod topology;

use std::{convert::Infallible, future::poll_fn, sync::Arc, task::Poll, time::Duration};

use amq_protocol::{
    frame::serialized_len,
    protocol::{AMQPClass, access, basic, channel, confirm, exchange, queue},
    types::{FieldTable, generation::gen_field_table},
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

use self::{consumer::Consumer, consuming::Consuming, deliveries::Deliveries, publishing::Publisher};
use crate::{
    codec::{Code, Exception, Incoming, Publish, Result},
    server::Counted,
    session::Session,
};

/// A connection is not read while this many bytes wait for its channels.
pub(crate) const QUEUED_MAX: usize = 256 * 1024;
/// What a method counts for, and what a publish does beside its bytes.
const METHOD_BYTES: usize = 256;
/// A table can take so many times as much memory as its bytes in a frame.
const TABLE_FACTOR: usize = 30;
/// How often a channel with consumers or deliveries looks for deleted queues and timeouts.
const TICK: Duration = Duration::from_secs(1);

pub(crate) enum Command {
    Client(Incoming),
    /// A consumer's queue has gone. The client hears that between two methods, and so after its own `delete-ok`.
    Cancel(Arc<Consumer>),
    /// The node is about to close the connection. Deliver nothing more, confirm what was taken, and then drop this.
    Settle(mpsc::Sender<Infallible>),
}

/// The way to a channel's task. Once this is dropped, the channel does what it was sent, and ends.
pub(crate) struct Inbox {
    session: Arc<Session>,
    commands: mpsc::UnboundedSender<Command>,
}

struct Channel {
    session: Arc<Session>,
    number: u16,
    commands: mpsc::UnboundedReceiver<Command>,
    /// For its consumers. It does not keep the channel open.
    own_commands: mpsc::WeakUnboundedSender<Command>,
    /// One that was looked at, and comes next.
    next: Option<Command>,
    publisher: Publisher,
    deliveries: Arc<Deliveries>,
    consuming: Consuming,
    /// The queue that an empty name stands for.
    last_declared: Option<String>,
}

enum Event {
    Command(Command),
    Failure(Exception),
    Tick,
    Ended,
}

/// The ids of a method's class and of itself.
pub(crate) fn ids(method: &AMQPClass) -> (u16, u16) {
    (method.get_amqp_class_id(), method.get_amqp_method_id())
}

/// The table of a method that a client sends on a channel.
const fn arguments(method: &AMQPClass) -> Option<&FieldTable> {
    use self::{basic::AMQPMethod as B, exchange::AMQPMethod as X, queue::AMQPMethod as Q};

    match method {
        AMQPClass::Basic(B::Consume(basic::Consume { arguments, .. }))
        | AMQPClass::Queue(
            Q::Declare(queue::Declare { arguments, .. })
            | Q::Bind(queue::Bind { arguments, .. })
            | Q::Unbind(queue::Unbind { arguments, .. }),
        )
        | AMQPClass::Exchange(
            X::Declare(exchange::Declare { arguments, .. })
            | X::Bind(exchange::Bind { arguments, .. })
            | X::Unbind(exchange::Unbind { arguments, .. }),
        ) => Some(arguments),
        _ => None,
    }
}

impl Command {
    fn bytes(&self) -> usize {
        match self {
            Self::Client(Incoming::Publish(publish)) => publish.bytes() + METHOD_BYTES,
            Self::Client(Incoming::Method(method)) => {
                let len = arguments(method).and_then(|it| serialized_len(gen_field_table(it)).ok());
                METHOD_BYTES + TABLE_FACTOR * len.unwrap_or(0) as usize
            }
            Self::Cancel(_) => 0,
            Self::Client(Incoming::Refused(_)) | Self::Settle(_) => METHOD_BYTES,
        }
    }
}

impl Inbox {
    pub(crate) fn send(&self, command: Command) {
        let bytes = command.bytes();
        self.session.enqueue(bytes);
        if self.commands.send(command).is_err() {
            self.session.dequeue(bytes, 0);
        }
    }
}

/// Start a channel. It is `counted` until it has ended, and keeps the `task` until its consumers have too.
pub(crate) fn open(
    session: &Arc<Session>,
    number: u16,
    counted: Counted,
    task: mpsc::Sender<Infallible>,
) -> Inbox {
    let (commands, received) = mpsc::unbounded_channel();
    let channel = Channel {
        session: Arc::clone(session),
        number,
        commands: received,
        own_commands: commands.downgrade(),
        next: None,
        publisher: Publisher::new(),
        deliveries: Arc::new(Deliveries::new(session, number, task)),
        consuming: Consuming::default(),
        last_declared: None,
    };
    channel.send(AMQPClass::Channel(channel::AMQPMethod::OpenOk(channel::OpenOk {})));
    session.server.node().env.spawn.spawn(Box::pin(async move {
        channel.run().await;
        drop(counted);
    }));
    Inbox { session: Arc::clone(session), commands }
}

impl Channel {
    fn send(&self, method: AMQPClass) {
        self.session.outbox.send(self.number, method);
    }

    /// Send the response to a method, unless the client has said that it does not wait for one.
    fn reply(&self, nowait: bool, method: AMQPClass) {
        if !nowait {
            self.send(method);
        }
    }

    async fn run(mut self) {
        let ending = self.serve().await;
        self.deliveries.stop();
        self.deliveries.requeue_all();
        // A channel that has failed still confirms what came before.
        let settled = self.settle_publishes().await;
        Box::pin(self.release()).await;
        let is_asked = ending == Ok(true);
        match ending.and(settled) {
            Ok(()) if is_asked => self.send(closed()),
            Ok(()) => {}
            Err(why) if why.code.is_soft() => self.send(why.closing_channel()),
            Err(why) => self.session.fail(why),
        }

        // Whatever was sent before the client has heard of the closing is void.
        while let Some(command) = self.receive().await {
            if let Command::Client(Incoming::Method(method)) = command
                && let AMQPClass::Channel(channel::AMQPMethod::Close(_)) = *method
            {
                self.send(closed());
            }
        }
    }

    async fn receive(&mut self) -> Option<Command> {
        match self.next.take() {
            Some(command) => Some(command),
            None => self.commands.recv().await.inspect(|it| self.session.dequeue(it.bytes(), QUEUED_MAX)),
        }
    }

    /// The next command, if one is there already and is `wanted`.
    fn receive_if(&mut self, wanted: impl FnOnce(&Command) -> bool) -> Option<Command> {
        if self.next.is_none() {
            self.next =
                self.commands.try_recv().ok().inspect(|it| self.session.dequeue(it.bytes(), QUEUED_MAX));
        }
        self.next.take_if(|command| wanted(command))
    }

    /// Return whether the client has closed the channel, and not its connection.
    async fn serve(&mut self) -> Result<bool> {
        let mut tick = std::pin::pin!(sleep(TICK));
        loop {
            let event = poll_fn(|cx| {
                if let Poll::Ready(Err(why)) = self.publisher.poll_confirms(cx, &self.session, self.number) {
                    return Poll::Ready(Event::Failure(why));
                }
                if let Some(command) = self.next.take() {
                    return Poll::Ready(Event::Command(command));
                }
                if self.deliveries.is_in_use() && tick.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(Event::Tick);
                }
                let received = std::task::ready!(self.commands.poll_recv(cx));
                let received = received.inspect(|it| self.session.dequeue(it.bytes(), QUEUED_MAX));
                Poll::Ready(received.map_or(Event::Ended, Event::Command))
            });
            match event.await {
                Event::Command(Command::Client(Incoming::Publish(first))) => {
                    self.publish(first).await.map_err(|why| why.in_method(Publish::METHOD))?;
                }
                Event::Command(Command::Client(Incoming::Method(method))) => {
                    if matches!(*method, AMQPClass::Channel(channel::AMQPMethod::Close(_))) {
                        return Ok(true);
                    }
                    let ids = ids(&method);
                    self.execute(*method).await.map_err(|why| why.in_method(ids))?;
                }
                Event::Command(Command::Client(Incoming::Refused(why))) | Event::Failure(why) => {
                    return Err(why);
                }
                Event::Command(Command::Settle(_until_dropped)) => {
                    self.deliveries.stop();
                    self.publisher.is_ending = true;
                    self.settle_publishes().await?;
                }
                Event::Command(Command::Cancel(consumer)) => self.deliveries.cancel(&consumer),
                Event::Tick => {
                    tick.as_mut().reset(Instant::now() + self.session.server.node().env.until_tick(TICK));
                    self.deliveries.review()?;
                }
                Event::Ended => return Ok(false),
            }
        }
    }

    async fn execute(&mut self, method: AMQPClass) -> Result {
        let refused = |what: &str| Err(Code::NotImplemented.because(what));
        match method {
            AMQPClass::Basic(
                method @ (basic::AMQPMethod::Ack(_)
                | basic::AMQPMethod::Nack(_)
                | basic::AMQPMethod::Reject(_)),
            ) => {
                return self.answer(&method);
            }
            AMQPClass::Basic(method) => return Box::pin(self.execute_basic(method)).await,
            AMQPClass::Queue(method) => return Box::pin(self.execute_queue(method)).await,
            AMQPClass::Exchange(method) => return Box::pin(self.execute_exchange(method)).await,
            AMQPClass::Confirm(confirm::AMQPMethod::Select(select)) => {
                self.settle_publishes().await?;
                self.publisher.confirms = true;
                self.reply(
                    select.nowait,
                    AMQPClass::Confirm(confirm::AMQPMethod::SelectOk(confirm::SelectOk {})),
                );
            }
            AMQPClass::Channel(channel::AMQPMethod::Flow(channel::Flow { active: true })) => {
                self.send(AMQPClass::Channel(channel::AMQPMethod::FlowOk(channel::FlowOk { active: true })));
            }
            AMQPClass::Channel(channel::AMQPMethod::Flow(_)) => {
                return refused("active=false: cancel the consumers instead");
            }
            AMQPClass::Tx(_) => {
                return refused("transactions (tx.select) are not supported: use publisher confirms");
            }
            // Clients of AMQP 0-8 ask for this, and RabbitMQ grants it to all.
            AMQPClass::Access(access::AMQPMethod::Request(_)) => {
                self.send(AMQPClass::Access(access::AMQPMethod::RequestOk(access::RequestOk {})));
            }
            _ => return Err(not_from_client()),
        }
        Ok(())
    }

    /// Wait until all that the channel has published and answered has taken effect, so that a count shows it.
    async fn catch_up(&mut self) -> Result {
        self.settle_publishes().await?;
        self.deliveries.flush().await;
        Ok(())
    }
}

const fn closed() -> AMQPClass {
    AMQPClass::Channel(channel::AMQPMethod::CloseOk(channel::CloseOk {}))
}

fn not_from_client() -> Exception {
    Code::CommandInvalid.because("a client does not send this method on a channel")
}
