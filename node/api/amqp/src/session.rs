//! What the channels of one connection share.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use amq_protocol::protocol::{AMQPClass, connection};
use bruit_env::exit::{self, Exit, Exiting};
use bruit_queues::{Author, OnGap};
use bruit_watch::watch::callers::Caller;
use bruit_wire::TopicName;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    access::Access,
    arguments::Settings,
    codec::{Code, Exception, Result, frames::short},
    name::Name,
    outbox::Outbox,
    server::{Server, exclusive::ExclusiveQueue},
};

/// What a client and the node have agreed on.
pub(crate) struct Terms {
    pub(crate) vhost: Arc<str>,
    pub(crate) frame_max: usize,
    pub(crate) channel_max: u16,
    /// In seconds; 0 for none.
    pub(crate) heartbeat: u16,
    /// Whether the client takes `basic.cancel` and `connection.blocked`.
    pub(crate) hears_cancel: bool,
    pub(crate) hears_blocked: bool,
    /// Whether `basic.qos` applies to running consumers too. Celery raises it for each scheduled task, and asks for a global
    /// prefetch only if the server is RabbitMQ.
    pub(crate) changes_prefetch: bool,
}

pub(crate) struct Session {
    pub(crate) server: Arc<Server>,
    pub(crate) number: u64,
    pub(crate) terms: Terms,
    pub(crate) access: Access,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) author: Author,
    pub(crate) caller: Caller,

    /// The bytes that were read, and that channels have yet to take.
    queued: AtomicUsize,
    pub(crate) dequeued: Notify,
    /// How many channels hold a publish that the node cannot store.
    blocked: Mutex<usize>,
    /// By [`Name::topic`].
    exclusive: Mutex<BTreeMap<TopicName, Arc<ExclusiveQueue>>>,

    /// Why the node closes the connection. The first reason counts.
    reason: Mutex<Option<Exception>>,
    end: Exit,
    /// Told once it is being closed, by either side.
    pub(crate) ending: Exiting,
}

/// Keeps a connection blocked.
pub(crate) struct Blocked<'a>(&'a Session);

impl Session {
    pub(crate) fn new(
        server: Arc<Server>,
        terms: Terms,
        access: Access,
        outbox: Arc<Outbox>,
        caller: Caller,
    ) -> Self {
        let (end, ending) = exit::channel();
        let name = caller.identity.clone();
        let author = Author { name, ip: caller.ip, user_agent: caller.agent.clone(), url: String::new() };
        Self {
            number: server.number(),
            server,
            terms,
            access,
            outbox,
            author,
            caller,
            queued: AtomicUsize::new(0),
            dequeued: Notify::new(),
            blocked: Mutex::new(0),
            exclusive: Mutex::default(),
            reason: Mutex::default(),
            end,
            ending,
        }
    }

    pub(crate) fn queue_name(&self, text: &str) -> Name {
        Name::queue(&self.terms.vhost, text)
    }

    pub(crate) fn exchange_name(&self, text: &str) -> Name {
        Name::exchange(&self.terms.vhost, text)
    }

    /// Have the connection closed.
    pub(crate) fn fail(&self, why: Exception) {
        self.reason.lock().get_or_insert(why);
        self.end();
    }

    pub(crate) fn end(&self) {
        self.end.tell();
    }

    pub(crate) fn reason(&self) -> Option<Exception> {
        self.reason.lock().clone()
    }

    pub(crate) fn queued(&self) -> usize {
        self.queued.load(Relaxed)
    }

    pub(crate) fn enqueue(&self, bytes: usize) {
        self.queued.fetch_add(bytes, Relaxed);
    }

    /// The reader is woken only if it may be waiting for this.
    pub(crate) fn dequeue(&self, bytes: usize, wakes_from: usize) {
        if self.queued.fetch_sub(bytes, Relaxed) >= wakes_from {
            self.dequeued.notify_one();
        }
    }

    pub(crate) fn block(&self, why: &str) -> Blocked<'_> {
        let mut blocked = self.blocked.lock();
        *blocked += 1;
        if *blocked == 1 {
            self.tell_blocked(connection::AMQPMethod::Blocked(connection::Blocked { reason: short(why) }));
        }
        Blocked(self)
    }

    fn tell_blocked(&self, method: connection::AMQPMethod) {
        if self.terms.hears_blocked {
            self.outbox.send(0, AMQPClass::Connection(method));
        }
    }

    /// Make an exclusive queue, unless another connection has its name.
    pub(crate) async fn declare_exclusive(
        self: &Arc<Self>,
        name: Name,
        settings: Settings,
    ) -> Result<Arc<ExclusiveQueue>> {
        let (session, shown) = (Arc::downgrade(self), name.to_string());
        let on_gap: OnGap = Arc::new(move |why| {
            let Some(session) = session.upgrade() else { return };
            let why = format!("the exclusive {shown} has ended, since {why}: connect again");
            if !session.ending.is_told() {
                tracing::warn!("an AMQP connection of {} is closed: {why}", session.access.login.asker.ip);
            }
            session.fail(Code::ConnectionForced.because(why));
        });
        let queue = self.server.create_exclusive(name, settings, self.number, on_gap)?;
        self.exclusive.lock().insert(queue.name.topic.clone(), Arc::clone(&queue));

        if !self.server.confirm_claim(&queue).await {
            self.delete_exclusive(&queue).await;
            return Err(queue.name.locked());
        }
        self.server.outlast_denial(&queue.name).await;
        Ok(queue)
    }

    /// The exclusive queue that this node has under a name, if it is this connection's.
    pub(crate) fn own_queue(&self, name: &Name) -> Result<Arc<ExclusiveQueue>> {
        self.server
            .exclusive
            .get(&name.topic)
            .filter(|it| it.owner == self.number)
            .ok_or_else(|| name.locked())
    }

    pub(crate) fn exclusive_queues(&self) -> Vec<Arc<ExclusiveQueue>> {
        self.exclusive.lock().values().cloned().collect()
    }

    pub(crate) async fn delete_exclusive(&self, queue: &Arc<ExclusiveQueue>) {
        {
            let mut all = self.exclusive.lock();
            if all.get(&queue.name.topic).is_some_and(|it| Arc::ptr_eq(it, queue)) {
                all.remove(&queue.name.topic);
            }
        }
        self.server.delete_exclusive(queue, &self.author).await;
    }
}

impl Drop for Blocked<'_> {
    fn drop(&mut self) {
        let mut blocked = self.0.blocked.lock();
        *blocked -= 1;
        if *blocked == 0 {
            self.0.tell_blocked(connection::AMQPMethod::Unblocked(connection::Unblocked {}));
        }
    }
}
