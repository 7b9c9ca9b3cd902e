//! What a test can do with a simulated mesh.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    io,
    rc::{Rc, Weak},
    sync::Arc,
    time::Duration,
};

use bruit_chaos::{Message, Nemesis, amqp_client};
use bruit_env::exit::{self, Exiting};
use bruit_plans::report::Report;
use bruit_wire::is_valid_name;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::{JoinHandle, LocalSet, spawn_local},
    time::sleep,
};

use crate::{
    host::World,
    names::Names,
    strays::{Owner, Strays},
};

/// A simulated mesh while its plan runs. All clones are the same mesh.
#[derive(Clone)]
pub struct Mesh(Rc<Shared>);

struct Shared {
    nemesis: Rc<Nemesis>,
    world: Arc<World>,
    /// Tells that the plan's faults are over.
    ended: Exiting,
    consumers: Cell<usize>,
    /// What each consumer was given last. It is gone once the handler has returned or was killed.
    jobs: RefCell<BTreeMap<usize, Weak<Job>>>,
    names: Rc<RefCell<Names>>,
    strays: Rc<Strays>,
    has_programs: Cell<bool>,
}

struct Job {
    consumer: String,
    queue: String,
    message: Message,
}

/// The network of a program that [`Mesh::host`] runs.
#[derive(Clone)]
pub struct Net {
    mesh: Mesh,
    name: String,
}

impl Mesh {
    pub(crate) fn new(nemesis: &Rc<Nemesis>, world: &Arc<World>, ended: Exiting) -> Self {
        let (consumers, jobs, names, has_programs) = Default::default();
        Self(Rc::new(Shared {
            nemesis: Rc::clone(nemesis),
            world: Arc::clone(world),
            ended,
            consumers,
            jobs,
            names,
            strays: Rc::new(Strays::new()),
            has_programs,
        }))
    }

    /// Publish a message, and wait until a node has answered `OK`. After a failure it tries the next node, so the
    /// message may arrive twice.
    ///
    /// # Panics
    /// The topic's name is invalid, or the body is empty or too long.
    pub async fn publish(&self, topic: &str, body: impl Into<Vec<u8>>) {
        assert!(is_valid_name(topic.as_bytes()), "{topic:?} is not a valid topic");
        self.0.names.borrow_mut().published.insert(topic.to_owned());
        if let Err(error) = self.0.nemesis.publish(topic, body.into()).await {
            panic!("cannot publish to {topic}: {error}");
        }
    }

    /// Start `count` consumers of a `topic/channel`. Each handles one message at a time, and finishes it when the
    /// handler returns. A fault that kills a consumer drops the handler's future wherever it waits.
    ///
    /// # Panics
    /// `channel` is not a valid `topic/channel`.
    pub fn consume<F: Future<Output = ()> + 'static>(
        &self,
        channel: &str,
        count: usize,
        handler: impl Fn(Message) -> F + 'static,
    ) {
        let (topic, group) = channel.split_once('/').unwrap_or_default();
        assert!(
            [topic, group].iter().all(|name| is_valid_name(name.as_bytes())),
            "{channel:?} is not a valid topic/channel"
        );
        self.0.names.borrow_mut().consumed.insert(channel.to_owned());
        let handler = Rc::new(handler);
        for nth in 1..=count {
            let (mesh, handler, queue) = (self.clone(), Rc::clone(&handler), channel.to_owned());
            let (name, number) =
                (format!("{group} {nth}"), self.0.consumers.replace(self.0.consumers.get() + 1));
            self.spawn(&name.clone(), async move {
                let work = |message: Message| {
                    let job = mesh.begin(
                        number,
                        Job { consumer: name.clone(), queue: queue.clone(), message: message.clone() },
                    );
                    let handling = handler(message);
                    async move {
                        handling.await;
                        drop(job);
                    }
                };
                mesh.0.nemesis.consume(&name, &queue, number, work).await;
            });
        }
    }

    /// Run your own client code. The faults `kill program` and `restart program` drop its future and the tasks that it
    /// has started with [`Net::spawn`], and call `program` again when they are over. A program whose future and tasks
    /// have all ended is not started again.
    ///
    /// Nothing can end a task of `tokio::spawn` from outside, so the run fails if one outlives the program.
    pub fn host<F: Future<Output = ()> + 'static>(&self, name: &str, program: impl Fn(Net) -> F + 'static) {
        if !self.0.has_programs.replace(true) {
            let mesh = self.clone();
            spawn_local(async move { mesh.0.strays.forbid(&mesh.0.nemesis).await });
        }

        let (net, program) = (Net { mesh: self.clone(), name: name.to_owned() }, Rc::new(program));
        let life = move || {
            let (net, program) = (net.clone(), Rc::clone(&program));
            // The set is the process: it ends with its last task, and takes all of them along when it is dropped.
            let process = LocalSet::new();
            process.spawn_local(async move { program(net).await });
            process
        };
        let nemesis = Rc::clone(&self.0.nemesis);
        self.spawn_for(Owner::Program, name, async move { nemesis.supervise(life).await });
    }

    /// Wait until the plan has ended, and consumers have finished everything or used up the plan's `settle` time.
    ///
    /// # Panics
    /// The nodes do not find each other again.
    pub async fn settled(&self) {
        self.0.ended.told().await;
        let (_kept, never) = exit::channel();
        if let Err(error) = self.0.nemesis.settle(&never).await {
            panic!("{error:#}");
        }
        // A handler may still be at work on a message that another consumer has finished.
        let jobs = self.0.jobs.borrow().clone();
        while jobs.values().any(|job| job.strong_count() > 0) {
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// The figures so far. What is lost or left is known once the mesh has [settled](Self::settled).
    pub fn report(&self) -> Report {
        self.0.nemesis.report("", false)
    }

    /// The bytes of the IP packets that have gone from some nodes to others since the plan began. Each name is that of a node, a
    /// zone or a region, or `all`. The traffic of clients is not counted.
    ///
    /// # Panics
    /// The plan has no such name.
    pub fn bytes_sent(&self, from: &str, to: &str) -> u64 {
        let bytes = self.0.nemesis.bytes_sent(from, to);
        bytes.unwrap_or_else(|| {
            panic!("{from:?} and {to:?} must each be a node, a zone or a region of the plan")
        })
    }

    /// The names that the test uses. They outlive the run.
    pub(crate) fn names(&self) -> Rc<RefCell<Names>> {
        Rc::clone(&self.0.names)
    }

    pub(crate) fn spawn(&self, name: &str, task: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
        self.spawn_for(Owner::Test, name, task)
    }

    fn spawn_for(
        &self,
        owner: Owner,
        name: &str,
        task: impl Future<Output = ()> + 'static,
    ) -> JoinHandle<()> {
        let task = self.0.strays.count(owner, Box::pin(task));
        spawn_local(self.0.world.watch(name.into(), task))
    }

    /// Give a consumer a job, and record it if another one is at work on the same body.
    fn begin(&self, consumer: usize, job: Job) -> Rc<Job> {
        let (job, mut jobs) = (Rc::new(job), self.0.jobs.borrow_mut());
        let is_same =
            |other: &Rc<Job>| other.queue == job.queue && other.message.body() == job.message.body();
        if let Some(other) = jobs.values().filter_map(Weak::upgrade).find(is_same) {
            let twin =
                if other.message.id() == job.message.id() { "" } else { " on a message with the same body" };
            let text =
                format!("{} starts on it while {} is still at work{twin}", job.consumer, other.consumer);
            self.0.nemesis.overlap(&job.queue, &job.message, text);
        }
        jobs.insert(consumer, Rc::downgrade(&job));
        job
    }
}

impl Net {
    /// Start a task of the program. It ends when a fault stops the program, wherever it waits.
    ///
    /// Call this from the program or from one of its tasks. `tokio::task::spawn_local` does the same there.
    pub fn spawn<T: 'static>(&self, task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
        spawn_local(task)
    }

    /// The settings of a `bruit_client::Client` that is given one of the plan's nodes, by its name, and finds the others. Its tasks
    /// end with the program.
    ///
    /// # Panics
    /// The plan has no such node.
    pub fn client(&self, node: &str) -> bruit_client::Builder {
        let builder = self.mesh.0.nemesis.client(&self.name, node).unwrap_or_else(|why| panic!("{why}"));
        builder.spawn_with(|task| drop(spawn_local(task)))
    }

    /// Connect to the NSQ port of one of the plan's nodes, by its name.
    ///
    /// # Errors
    /// The node is not running, or the plan has none of that name.
    pub async fn connect(
        &self,
        node: &str,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Send + Sync + Unpin + use<>> {
        // Without this, a loop that reconnects at once would stop the clock.
        sleep(Duration::from_millis(1)).await;
        let conn = self.mesh.0.nemesis.connect(&self.name, node)?;
        Ok(tokio::io::join(conn.reader, conn.writer))
    }

    /// The same to the node's HTTP port.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub async fn connect_http(
        &self,
        node: &str,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Send + Sync + Unpin + use<>> {
        sleep(Duration::from_millis(1)).await;
        let conn = self.mesh.0.nemesis.connect_http(&self.name, node)?;
        Ok(tokio::io::join(conn.reader, conn.writer))
    }

    /// The AMQP client of bruit's own tests. This may change with any release.
    #[doc(hidden)]
    pub async fn connect_amqp(
        &self,
        node: &str,
        heartbeat_s: u16,
    ) -> anyhow::Result<amqp_client::Connection> {
        sleep(Duration::from_millis(1)).await;
        self.mesh.0.nemesis.connect_amqp(&self.name, node, heartbeat_s).await
    }
}
