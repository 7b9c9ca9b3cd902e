//! One end of a stream, with the test at the other end. Both are members of a mesh on loopback.

use std::{
    future::poll_fn,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
    time::Duration,
};

use bruit_broker::{Broker, CatchUp, Description, Opening, ReplicaRecords};
use bruit_cluster::{BulkStream, MeshHandle, SendHalf};
use bruit_config::Config;
use bruit_control::StreamId;
use bruit_env::{
    BoxFut, Env, Spawn,
    exit::{self, Exit, Exiting},
    real,
};
use bruit_gossip::{Identity, MemberState};
use bruit_wire::{Endpoint, TopicKey, peer::Purpose, replication::Frame};
use tokio::{runtime::Handle, sync::mpsc, time::timeout};

use crate::{
    Replication,
    frames::{Frames, Received, put},
};

/// Turns a hang into a failure. A node that refuses copies is passed over for longer.
const PATIENCE: Duration = Duration::from_secs(45);

/// A broker in a mesh, without replication so far.
struct Host {
    config: Config,
    env: Env,
    broker: Arc<Broker>,
    mesh: MeshHandle,
    exiting: Exiting,
    _exit: Exit,
    _dir: tempfile::TempDir,
}

fn env() -> Env {
    real::env(Handle::current(), Handle::current())
}

impl Host {
    async fn start(id: u16, env: Env) -> Self {
        let (dir, any_port) = (tempfile::tempdir().unwrap(), SocketAddr::from(([127, 0, 0, 1], 0)));
        // With a port that is only announced, the other node never connects to it.
        let mut config =
            Config { data_path: dir.path().to_owned(), broadcast_tcp_port: Some(4150), ..Config::default() };
        (config.mesh.gossip_address, config.mesh.mesh_address) = (Some(any_port), any_port);
        config.mesh.tcp = false;
        (config.journal.segment_size, config.journal.min_free_bytes) = (1 << 20, 0);
        let (exit, exiting) = exit::channel();
        let opening = Opening {
            env: env.clone(),
            dir: config.data_path.clone(),
            node: id,
            limits: config.limits.clone(),
            journal: config.journal.clone(),
            latency: config.latency.clone(),
            copies: config.copies.clone(),
            numbering: Default::default(),
        };
        let (broker, ..) = Broker::open(opening, exiting.clone()).await.unwrap();
        let joining = bruit_cluster::Opening {
            config: &config,
            env: &env,
            identity: Identity::first(id.into()),
            broker: &broker,
            tcp: any_port,
            http: None,
            retired: false,
        };
        let mesh = bruit_cluster::start(joining, None, None, &exiting).await.unwrap().handle;
        Self { config, env, broker, mesh, exiting, _exit: exit, _dir: dir }
    }

    /// Start an owner and a replica that know each other.
    async fn pair(of_replica: Env) -> (Self, Self) {
        let (owner, replica) = (Self::start(1, env()).await, Self::start(2, of_replica).await);
        let address = owner.mesh.view().members()[0].peer.gossip;
        replica.mesh.members().join(Endpoint::new("127.0.0.1", address.port()).unwrap()).await.unwrap();
        while [&owner, &replica].iter().any(|host| host.mesh.view().members().len() < 2) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        (owner, replica)
    }

    async fn replicate(&self) -> Arc<Replication> {
        let Self { config, env, broker, mesh, exiting, .. } = self;
        Replication::start(config, &Default::default(), env, broker, mesh, exiting.clone()).await.unwrap()
    }

    /// Open a stream as an owner does.
    async fn open(&self, replica: &Self) -> (SendHalf, Frames) {
        let peer = self.mesh.view().member(replica.mesh.node_id()).unwrap().peer;
        let BulkStream { mut send, recv, .. } =
            self.mesh.transport().open_bulk(&peer, Purpose::Copy).await.unwrap();
        let open = Frame::Open { generation: 1, owners: vec![self.mesh.node_id().bits()] };
        put(&mut send, &[open]).await.unwrap();
        (send, Frames::new(recv))
    }
}

/// Read a replica's greeting, and return the topics in it.
async fn greeting(frames: &mut Frames) -> Vec<TopicKey> {
    let mut topics = Vec::new();
    loop {
        match frames.next().await.unwrap() {
            Received::Records(chunk) => topics.extend(Description::parse(&chunk).into_keys()),
            Received::Frame(Frame::Mark(_)) => return topics,
            Received::Frame(_) => {}
        }
    }
}

#[tokio::test]
async fn a_replica_that_cuts_a_stream_does_not_refuse_it() {
    let (owner, replica) = Host::pair(env()).await;
    let _replication = replica.replicate().await;
    let (_send, mut first) = owner.open(&replica).await;
    greeting(&mut first).await;
    let _second = owner.open(&replica).await;
    let last = timeout(PATIENCE, first.next()).await.expect("the first stream ends");
    assert!(last.is_err(), "{last:?}");
}

#[tokio::test]
async fn a_replica_that_cuts_a_handshake_is_asked_again() {
    let (owner, replica) = Host::pair(env()).await;
    let (opened, mut streams) = mpsc::unbounded_channel();
    replica.mesh.transport().serve_bulk(Purpose::Copy, Arc::new(move |_, stream| drop(opened.send(stream))));
    let replication = owner.replicate().await;
    drop(streams.recv().await.unwrap());
    assert!(timeout(PATIENCE, streams.recv()).await.is_ok(), "the replica is passed over");
    assert!(replication.state.lock().control.own_holders().contains(&replica.mesh.node_id()));
}

/// A data plane that can stand still, as it does while it waits for the disk.
#[derive(Debug)]
struct Stalling(Arc<AtomicBool>);

impl Spawn for Stalling {
    fn spawn(&self, mut task: BoxFut<'static, ()>) {
        let is_stalled = Arc::clone(&self.0);
        real::spawn(Handle::current()).spawn(Box::pin(poll_fn(move |cx| {
            if is_stalled.load(Ordering::Relaxed) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            task.as_mut().poll(cx)
        })));
    }
}

#[tokio::test]
async fn a_greeting_does_not_list_copies_that_are_about_to_be_deleted() {
    let is_stalled = Arc::new(AtomicBool::new(false));
    let (owner, replica) =
        Host::pair(Env { spawn: Arc::new(Stalling(Arc::clone(&is_stalled))), ..env() }).await;
    let _replication = replica.replicate().await;
    let (id, topic) =
        (owner.mesh.node_id().bits(), owner.broker.topic_or_create(&"t".parse().unwrap()).unwrap());
    let chunk =
        owner.broker.outgoing().describe(&topic, owner.broker.outgoing().reserve_changes(), 1).unwrap();
    let records = ReplicaRecords { owner: id, chunk, left_out: Arc::default() };
    replica.broker.settled(replica.broker.replicas().keep(records, &Arc::default())).await.unwrap();
    assert_eq!(greeting(&mut owner.open(&replica).await.1).await.len(), 1);

    is_stalled.store(true, Ordering::Relaxed);
    replica.broker.replicas().release(id);
    let (_send, mut frames) = owner.open(&replica).await;
    let resume = async {
        // Nothing shows that the replica is waiting, so it gets some time to greet too early.
        tokio::time::sleep(Duration::from_millis(300)).await;
        is_stalled.store(false, Ordering::Relaxed);
    };
    assert_eq!(tokio::join!(greeting(&mut frames), resume).0, []);
}

#[tokio::test]
async fn a_takeover_does_not_serve_copies_that_are_about_to_be_deleted() {
    let is_stalled = Arc::new(AtomicBool::new(false));
    let (owner, replica) =
        Host::pair(Env { spawn: Arc::new(Stalling(Arc::clone(&is_stalled))), ..env() }).await;
    let (id, topic) = (owner.mesh.node_id(), owner.broker.topic_or_create(&"t".parse().unwrap()).unwrap());
    owner.broker.settled(topic.publish([&b"a"[..]].into_iter(), None).unwrap()).await.unwrap();
    let state =
        owner.broker.outgoing().describe(&topic, owner.broker.outgoing().reserve_changes(), 1).unwrap();
    let messages =
        CatchUp::new(Arc::clone(&topic), topic.replication().backlog()).read(1).await.unwrap().unwrap();
    for chunk in [state, messages] {
        let records = ReplicaRecords { owner: id.bits(), chunk, left_out: Arc::default() };
        replica.broker.settled(replica.broker.replicas().keep(records, &Arc::default())).await.unwrap();
    }
    let replication = replica.replicate().await;
    let is_taking_over = || replication.state.lock().control.taking_over().next().is_some();
    let pause = |ms| tokio::time::sleep(Duration::from_millis(ms));

    is_stalled.store(true, Ordering::Relaxed);
    let released = replica.broker.replicas().release(id.bits());
    owner.mesh.members().retire();
    let due = async {
        while !is_taking_over() && !replication.state.lock().control.is_served(id) {
            pause(1).await;
        }
    };
    timeout(PATIENCE, due).await.expect("a retired owner is taken over");
    // Nothing shows that the replica is waiting, so it gets some time to serve too early.
    pause(300).await;
    is_stalled.store(false, Ordering::Relaxed);
    replica.broker.settled(released).await.unwrap();
    while is_taking_over() {
        pause(1).await;
    }
    assert_eq!(replica.broker.failovers().served_for(id.bits()).count(), 0);
}

#[tokio::test]
async fn a_message_that_is_fetched_during_a_reload_is_served() {
    let is_stalled = Arc::new(AtomicBool::new(false));
    let (owner, replica) =
        Host::pair(Env { spawn: Arc::new(Stalling(Arc::clone(&is_stalled))), ..env() }).await;
    let (id, topic) = (owner.mesh.node_id(), owner.broker.topic_or_create(&"t".parse().unwrap()).unwrap());
    let keep = async |host: &Host, chunk| {
        let records = ReplicaRecords { owner: id.bits(), chunk, left_out: Arc::default() };
        host.broker.settled(host.broker.replicas().keep(records, &Arc::default())).await.unwrap();
    };
    let mut messages = Vec::new();
    for _ in 0..3 {
        let before = topic.replication().backlog();
        owner.broker.settled(topic.publish([&b"a"[..]].into_iter(), None).unwrap()).await.unwrap();
        let newest = topic.replication().backlog().difference(&before);
        let chunk = CatchUp::new(Arc::clone(&topic), newest.clone()).read(1).await.unwrap().unwrap();
        messages.push((newest, chunk));
    }
    let state =
        owner.broker.outgoing().describe(&topic, owner.broker.outgoing().reserve_changes(), 1).unwrap();
    keep(&replica, state.clone()).await;
    keep(&replica, messages.remove(0).1).await;

    // The other two come from a second replica, whose records name their owner.
    let (other, mut fetchable) = (Host::start(3, env()).await, Vec::new());
    keep(&other, state).await;
    for (numbers, chunk) in messages {
        keep(&other, chunk).await;
        let key = TopicKey::replica(id.bits(), topic.name()).unwrap();
        fetchable.push(other.broker.replicas().read(&key, &numbers).unwrap().read(1).await.unwrap().unwrap());
    }
    let [fetched, late] = <[_; 2]>::try_from(fetchable).unwrap();

    let replication = replica.replicate().await;
    let until_served = async |count: u64| {
        let served = || {
            replica
                .broker
                .failovers()
                .served_for(id.bits())
                .map(|topic| topic.replication().backlog().count())
                .sum::<u64>()
        };
        while served() != count {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    owner.mesh.members().retire();
    timeout(PATIENCE, until_served(1)).await.expect("a retired owner is taken over");

    // A reload is stopped behind the commit that it waits for, and goes on once the next message is staged.
    let fetch = |chunk| replication.store_fetched(StreamId(0), [id].into(), chunk);
    let first = fetch(fetched).await;
    let mut reload = pin!(replication.reload(id));
    assert!(poll_fn(|cx| Poll::Ready(reload.as_mut().poll(cx))).await.is_pending());
    replica.broker.settled(first).await.unwrap();
    replica.broker.settled(replica.broker.barrier()).await.unwrap();
    is_stalled.store(true, Ordering::Relaxed);
    let resume = async {
        // Nothing shows that the reload has gone past the message, so it gets some time to do so.
        tokio::time::sleep(Duration::from_millis(300)).await;
        is_stalled.store(false, Ordering::Relaxed);
    };
    tokio::join!(biased; fetch(late), reload, resume);
    timeout(PATIENCE, until_served(3)).await.expect("all messages are served");
}

#[tokio::test]
async fn a_node_whose_background_stands_still_is_down_only_if_gossip_shares_it() {
    let is_stalled = Arc::new(AtomicBool::new(false));
    let stalling = || Stalling(Arc::clone(&is_stalled));
    let gossip = Some(real::spawn(Handle::current()));
    let apart = Host::pair(Env { background: Arc::new(stalling()), gossip, ..env() }).await;
    let shared = Host::pair(Env { background: Arc::new(stalling()), ..env() }).await;
    let state = |(peer, busy): &(Host, Host)| peer.mesh.view().member(busy.mesh.node_id()).unwrap().state;

    is_stalled.store(true, Ordering::Relaxed);
    while state(&shared) != MemberState::Down {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // On a busy machine, any node may be suspected for a moment.
    while state(&apart) == MemberState::Suspect {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(state(&apart), MemberState::Alive);
}

#[tokio::test]
async fn a_replica_with_much_to_describe_gives_the_owner_longer_to_merge_it() {
    let (owner, replica) = Host::pair(env()).await;
    let (other_owner, small) = Host::pair(env()).await;
    let topic = replica.broker.topic_or_create(&"t".parse().unwrap()).unwrap();
    topic.channel_or_create(&"c".parse().unwrap()).unwrap();
    for _ in 0..100 {
        let ticket = topic.publish([&b"a"[..]].repeat(10_000).into_iter(), Some(Duration::from_secs(3_000)));
        replica.broker.settled(ticket.unwrap()).await.unwrap();
    }
    let _replications = (replica.replicate().await, small.replicate().await);

    // Neither owner goes on, and the large replica has been waiting for longer.
    let (_send, mut from_large) = owner.open(&replica).await;
    greeting(&mut from_large).await;
    let (_send, mut from_small) = other_owner.open(&small).await;
    greeting(&mut from_small).await;
    tokio::select! {
        biased;
        ended = from_large.next() => panic!("it gave up first: {ended:?}"),
        _ = from_small.next() => {}
    }
}
