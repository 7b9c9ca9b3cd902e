//! nsqlookupd's TCP side, where classic nsqds register.
//!
//! Each connection is one producer. This node announces the producer's registrations to the mesh on its behalf.
//! The producer goes when the connection ends, and names stay, as with nsqlookupd. An nsqd that is silent for too
//! long is disconnected, where nsqlookupd only hides it: it registers again with its next PING.
//!
//! The protocol has no token, so only the addresses that the [`Gate`] admits may register.
//!
//! **Bounded:** connections, names per connection and in total, bytes of a command, time without a complete
//! command.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_access::gate::{Gate, client_of};
use bruit_cluster::{MeshHandle, Vantage};
use bruit_config::{Config, NSQ_VERSION};
use bruit_env::{Conn, Ends, Env, Listener, exit::Exiting};
use bruit_gossip::{About, Name, NodeId, REGISTRANTS_MAX};
use bruit_wire::registration::{
    self, BAD_PROTOCOL, Command, Decoded, Description, LookupDescription, MAGIC_V1, OK, Refusal,
};
use bytes::{Buf, BytesMut};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::Semaphore,
    time::{Instant, timeout, timeout_at},
};

/// Maximum number of connections. More may connect than may register, so that the surplus ones are told why.
const CONNECTIONS_MAX: usize = 2 * REGISTRANTS_MAX;
/// Most connections from addresses that are not trusted, and how long each may take to read its refusal.
const STRANGERS_MAX: usize = 16;
const REFUSING: Duration = Duration::from_secs(1);
/// Maximum number of names per producer, and in total. Every node of the mesh is told each name.
const NAMES_MAX: usize = 20_000;
const ALL_NAMES_MAX: usize = 200_000;
/// How long a producer may take to identify itself.
const INTRODUCTION: Duration = Duration::from_secs(30);
/// How long a producer may take to read its answers.
const WRITE_STALL_MAX: Duration = Duration::from_secs(10);
/// Delay after a failed accept, for example when the node is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Bytes to read at once.
const READ_SIZE: usize = 16 * 1024;

/// What the connections share.
pub struct Registry {
    mesh: MeshHandle,
    gate: Arc<Gate>,
    env: Env,
    description: LookupDescription,
    addresses: Vec<String>,
    silence_max: Duration,
    registrants: AtomicUsize,
    names: AtomicUsize,
}

impl Registry {
    /// Create the registry for `listener`. `http_port` is where lookups of producers are answered.
    pub fn new(
        config: &Config,
        env: &Env,
        mesh: &MeshHandle,
        gate: &Arc<Gate>,
        http_port: u16,
        listener: &dyn Listener,
    ) -> Arc<Self> {
        let description = LookupDescription {
            broadcast_address: String::new(),
            hostname: config.hostname.clone(),
            http_port,
            tcp_port: listener.local_addr().map_or(0, |address| address.port()),
            version: NSQ_VERSION.to_owned(),
        };
        Arc::new(Self {
            mesh: mesh.clone(),
            gate: Arc::clone(gate),
            env: env.clone(),
            description,
            addresses: config.broadcast_addresses.clone(),
            silence_max: config.classic.inactive_producer_timeout,
            registrants: AtomicUsize::new(0),
            names: AtomicUsize::new(0),
        })
    }

    /// Accept connections, and serve them until the node exits. Those beyond the limit are closed at once.
    #[bruit_env::compiled_once]
    pub async fn serve(self: Arc<Self>, mut listener: Box<dyn Listener>, exit: Exiting) {
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let strangers = Arc::new(Semaphore::new(STRANGERS_MAX));
        loop {
            match listener.accept().await {
                Ok((conn, ends)) if !self.gate.admits(client_of(ends), false) => {
                    let sentence = self.gate.refuse(client_of(ends));
                    // Strangers have places of their own, so that they can keep no nsqd out.
                    if let Ok(slot) = Arc::clone(&strangers).try_acquire_owned() {
                        self.env.spawn_until(&exit, async move {
                            let _ = timeout(REFUSING, turn_away(conn, sentence)).await;
                            drop(slot);
                        });
                    }
                }
                Ok((conn, Ends { peer, .. })) => {
                    let Ok(slot) = Arc::clone(&slots).try_acquire_owned() else {
                        tracing::warn!(
                            "registration of {peer} refused: there are {CONNECTIONS_MAX} connections"
                        );
                        continue;
                    };
                    let conversation = Arc::clone(&self).converse(conn, peer);
                    self.env.spawn_until(&exit, async move {
                        conversation.await;
                        drop(slot);
                    });
                }
                Err(error) => {
                    tracing::warn!("cannot accept registrations: {error}");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    /// Serve one producer until its connection ends.
    async fn converse(self: Arc<Self>, mut conn: Conn, peer: SocketAddr) {
        let mut session = Session { registry: Arc::clone(&self), peer, producer: None };
        let (mut input, mut replies) = (BytesMut::new(), Vec::new());
        let mut deadline = Instant::now() + INTRODUCTION;
        let mut begun = false;
        let refusal = loop {
            let read = async {
                input.reserve(READ_SIZE);
                conn.reader.read_buf(&mut input).await
            };
            let ended = !matches!(timeout_at(deadline, read).await, Ok(Ok(1..)));
            if ended {
                break registration::interrupted(&input);
            }
            if !begun {
                let Some(magic) = input.first_chunk::<4>() else { continue };
                if *magic != MAGIC_V1 {
                    registration::put_reply(&mut replies, BAD_PROTOCOL);
                    break None;
                }
                input.advance(MAGIC_V1.len());
                begun = true;
            }
            match session.obey(&mut input, &mut replies) {
                Ok(false) => {}
                Ok(true) => deadline = Instant::now() + session.time_limit(),
                Err(refusal) => break refusal,
            }
            if !send(&mut conn, &mut replies).await {
                break None;
            }
        };
        if let Some(refusal) = refusal {
            tracing::info!("{peer} is refused: {refusal}");
            registration::put_reply(&mut replies, refusal.to_string().as_bytes());
        }
        drop(session);
        // The producer may be gone already.
        let _ = send(&mut conn, &mut replies).await;
        let _ = timeout(WRITE_STALL_MAX, conn.writer.shutdown()).await;
    }

    /// How this node describes itself to `peer`.
    fn description_for(&self, peer: SocketAddr) -> LookupDescription {
        let view = self.mesh.view();
        let heard = view.member(view.me()).map_or(peer.ip(), |member| member.peer.gossip.ip());
        let mut here: Vec<IpAddr> = self.addresses.iter().filter_map(|text| text.parse().ok()).collect();
        here.push(heard.to_canonical());
        let address = Vantage::new(Some(peer), &here).choose(&self.addresses, heard);
        let broadcast_address = address.unwrap_or(&self.description.hostname).to_owned();
        LookupDescription { broadcast_address, ..self.description.clone() }
    }
}

/// Tell a producer why it may not register. What it sends is read, since closing at once could reset the connection first.
async fn turn_away(mut conn: Conn, sentence: String) {
    let refusal = Refusal::new("E_UNAUTHORIZED", format!("{sentence}. A registration can show no token"));
    let mut reply = Vec::new();
    registration::put_reply(&mut reply, refusal.to_string().as_bytes());
    if send(&mut conn, &mut reply).await && conn.writer.shutdown().await.is_ok() {
        let _ = tokio::io::copy(&mut conn.reader, &mut tokio::io::sink()).await;
    }
}

/// Send `replies`. Return `false` if the producer does not take them.
async fn send(conn: &mut Conn, replies: &mut Vec<u8>) -> bool {
    let sent = timeout(WRITE_STALL_MAX, async {
        conn.writer.write_all(replies).await?;
        conn.writer.flush().await
    });
    let is_sent = matches!(sent.await, Ok(Ok(())));
    replies.clear();
    is_sent
}

/// What is known of the producer at the other end.
struct Session {
    registry: Arc<Registry>,
    peer: SocketAddr,
    producer: Option<Producer>,
}

struct Producer {
    id: NodeId,
    names: BTreeSet<Name>,
}

impl Session {
    /// How long to wait for the next command.
    fn time_limit(&self) -> Duration {
        if self.producer.is_some() { self.registry.silence_max } else { INTRODUCTION }
    }

    /// Execute the complete commands in `input`. Return whether there were any.
    fn obey(&mut self, input: &mut BytesMut, replies: &mut Vec<u8>) -> Result<bool, Option<Refusal>> {
        let (mut any, mut changed) = (false, false);
        let outcome = loop {
            match registration::decode(input, self.producer.is_some()) {
                Ok(Decoded::Part) => break Ok(true),
                Ok(Decoded::Command(command, consumed)) => {
                    input.advance(consumed);
                    any = true;
                    changed |= command != Command::Ping;
                    if let Err(refusal) = self.execute(command, replies) {
                        break Err(Some(refusal));
                    }
                }
                Err(refusal) => break Err(refusal),
            }
        };
        if changed {
            // Show changes before the answers go out: a producer that has its answer finds its registration in a
            // lookup.
            self.registry.mesh.show();
        }
        outcome.map(|_| any)
    }

    fn execute(&mut self, command: Command, replies: &mut Vec<u8>) -> Result<(), Refusal> {
        match command {
            Command::Ping => registration::put_reply(replies, OK),
            Command::Identify(description) => {
                self.identify(description)?;
                let own = self.registry.description_for(self.peer);
                // Strings and numbers always serialise.
                registration::put_reply(replies, &serde_json::to_vec(&own).unwrap_or_default());
            }
            Command::Register(topic, channel) => {
                let channel = channel.map(|channel| Name::channel(topic.clone(), channel));
                for name in [Some(Name::topic(topic)), channel].into_iter().flatten() {
                    self.register(name)?;
                }
                registration::put_reply(replies, OK);
            }
            Command::Unregister(topic, channel) => {
                self.unregister(&Name { topic, channel });
                registration::put_reply(replies, OK);
            }
        }
        Ok(())
    }

    fn identify(&mut self, description: Description) -> Result<(), Refusal> {
        let registry = &self.registry;
        if registry.registrants.fetch_add(1, Relaxed) >= REGISTRANTS_MAX {
            registry.registrants.fetch_sub(1, Relaxed);
            let text = format!("{REGISTRANTS_MAX} producers have registered at this node: use another one");
            return Err(Refusal::new("E_INVALID", text));
        }
        let id = NodeId::new(u64::from_le_bytes(registry.env.random()));
        let Description { broadcast_address, hostname, http_port, tcp_port, version, .. } = description;
        tracing::info!("nsqd {version} at {broadcast_address}:{tcp_port} has registered from {}", self.peer);
        let about = About {
            broadcast_addresses: vec![broadcast_address],
            hostname,
            tcp_port,
            http_port,
            version,
            topology_zone: description.topology_zone,
            topology_region: description.topology_region,
            registered_from: Some(self.peer),
            ..About::default()
        };
        registry.mesh.status().register(id, about);
        self.producer = Some(Producer { id, names: BTreeSet::new() });
        Ok(())
    }

    fn register(&mut self, name: Name) -> Result<(), Refusal> {
        // The decoder rejects a registration before IDENTIFY.
        let Some(Producer { id, names }) = &mut self.producer else { return Ok(()) };
        if names.contains(&name) {
            return Ok(());
        }
        let all = &self.registry.names;
        if names.len() >= NAMES_MAX || all.fetch_add(1, Relaxed) >= ALL_NAMES_MAX {
            if names.len() < NAMES_MAX {
                all.fetch_sub(1, Relaxed);
            }
            return Err(Refusal::new(
                "E_INVALID",
                "too many topics and channels are registered at this node",
            ));
        }
        self.registry.mesh.status().registered(*id, name.clone(), true);
        names.insert(name);
        Ok(())
    }

    /// Remove a name. A topic goes with its channels.
    fn unregister(&mut self, name: &Name) {
        let Some(Producer { id, names }) = &mut self.producer else { return };
        // A topic's channels follow it in the set. There may be too many names to check them all for each removal.
        let is_gone =
            |known: &&Name| **known == *name || (name.channel.is_none() && known.topic == name.topic);
        let gone: Vec<Name> = names.range(name..).take_while(is_gone).cloned().collect();
        for name in gone {
            names.remove(&name);
            self.registry.names.fetch_sub(1, Relaxed);
            self.registry.mesh.status().registered(*id, name, false);
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(Producer { id, names }) = self.producer.take() {
            self.registry.names.fetch_sub(names.len(), Relaxed);
            self.registry.registrants.fetch_sub(1, Relaxed);
            self.registry.mesh.status().deregister(id);
            tracing::info!("the nsqd that had registered from {} is gone", self.peer);
        }
    }
}
