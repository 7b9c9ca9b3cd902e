//! This node as a producer at classic nsqlookupds.
//!
//! One task per lookup keeps a connection. Whenever something may have changed, the task compares what it has
//! registered with what the node holds, so a missed change is made up for by the next comparison. A lookup that
//! does not answer holds up nothing else.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use bruit_broker::Broker;
use bruit_cluster::MeshHandle;
use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_env::{
    Backoff, Conn, Env,
    exit::{self, Exit},
};
use bruit_gossip::Name;
use bruit_wire::{
    Endpoint,
    registration::{self, Description, LookupDescription, MAGIC_V1},
};
use bytes::{Buf, BytesMut};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    select,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::lookups::{LookupdHttp, Lookups};

/// How long a connection, and each answer, may take. nsqd allows one second, which loses a lookup under load.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How often to send PING.
const PING: Duration = Duration::from_secs(15);
/// Shortest and longest delay before connecting again.
const BACKOFF: Backoff = Backoff::millis(1_000, 15_000);
/// Maximum number of commands sent before their answers are read.
const AT_A_TIME: usize = 64;

/// Keeps this node registered at its lookups.
pub(super) struct Registrar {
    pub(super) lookups: Arc<Lookups>,
    pub(super) env: Env,
    pub(super) broker: Arc<Broker>,
    pub(super) mesh: MeshHandle,
    pub(super) description: Description,
}

impl Registrar {
    /// Keep one task for each wanted lookup.
    pub(super) async fn supervise(self: Arc<Self>) {
        let mut running: BTreeMap<Endpoint, Exit> = BTreeMap::new();
        loop {
            let seen = self.lookups.changes.now();
            let wanted: BTreeSet<Endpoint> = self.lookups.addresses().into_iter().collect();
            // Dropping an `Exit` stops its task.
            running.retain(|address, _| wanted.contains(address));
            self.lookups.tried.lock().retain(|address| wanted.contains(address));
            for address in wanted {
                if !running.contains_key(&address) {
                    let (stop, stopping) = exit::channel();
                    running.insert(address.clone(), stop);
                    let registrar = Arc::clone(&self);
                    self.env.background.spawn(Box::pin(async move {
                        select! {
                            biased;
                            () = stopping.told() => {}
                            () = registrar.keep(&address) => {}
                        }
                        registrar.lookups.http.lock().remove(&address);
                    }));
                }
            }
            self.lookups.changes.reaches(seen + 1).await;
        }
    }

    /// Keep this node registered at one lookup, forever.
    async fn keep(&self, address: &Endpoint) {
        let mut delay = BACKOFF.first;
        let mut said = String::new();
        loop {
            let began = Instant::now();
            let Err(error) = self.register(address).await;
            self.lookups.http.lock().remove(address);
            self.lookups.note_try(address);
            let text = error.to_string();
            if text != said {
                tracing::warn!("not registered at nsqlookupd {address}: {text}; trying again");
                said = text;
            }
            if began.elapsed() > BACKOFF.max {
                (delay, said) = (BACKOFF.first, String::new());
            }
            sleep(delay.mul_f64(self.jitter())).await;
            delay = BACKOFF.after(delay);
        }
    }

    /// A random factor from 0.5 to 1, so that nodes that lost a lookup together do not reconnect together.
    fn jitter(&self) -> f64 {
        let [random] = self.env.random();
        0.5 + f64::from(random) / 512.0
    }

    /// Register at a lookup, and follow changes until the connection is lost.
    async fn register(&self, address: &Endpoint) -> io::Result<std::convert::Infallible> {
        let connecting = self.env.connect(address.host(), address.port());
        let conn = timeout(TIMEOUT, connecting).await.map_err(|_| late())??;
        let mut session = Session { conn, input: BytesMut::new() };
        let mut out = MAGIC_V1.to_vec();
        registration::put_identify(&mut out, &self.description);
        let answer = session.ask(&out, 1).await?;
        let lookup: LookupDescription = serde_json::from_slice(&answer).map_err(io::Error::other)?;
        let host = match lookup.broadcast_address.as_str() {
            "" => address.host(),
            host => host,
        };
        if let Some(http) = Endpoint::new(host, lookup.http_port) {
            self.lookups.http.lock().insert(address.clone(), LookupdHttp::new(http, &self.env));
        }
        tracing::info!("registered at nsqlookupd {address} ({})", lookup.version);
        let mut registered = BTreeSet::new();
        let mut ping = Instant::now() + PING;
        loop {
            let seen = self.mesh.own_changes();
            self.follow(&mut session, &mut registered).await?;
            // Count the lookup as tried only after it has been told of the existing topics. New topics wait for
            // that.
            self.lookups.note_try(address);
            select! {
                biased;
                () = self.mesh.own_change_after(seen) => {}
                () = sleep_until(ping) => {
                    let mut out = Vec::new();
                    registration::put_ping(&mut out);
                    session.ask(&out, 1).await?;
                    ping = Instant::now() + PING;
                }
                error = session.hear() => return Err(error),
            }
        }
    }

    /// Tell the lookup how the node's names differ from what is registered.
    async fn follow(&self, session: &mut Session, registered: &mut BTreeSet<Name>) -> io::Result<()> {
        let held = self.held();
        let (mut out, mut count) = (Vec::new(), 0);
        // Unregister channels before their topics, and register them after.
        let gone = registered.iter().rev().filter(|name| !held.contains(name)).map(|name| (name, false));
        let come = held.difference(registered).map(|name| (name, true));
        for (Name { topic, channel }, comes) in gone.chain(come) {
            match comes {
                true => registration::put_register(&mut out, topic, channel.as_ref()),
                false => registration::put_unregister(&mut out, topic, channel.as_ref()),
            }
            count += 1;
            if count == AT_A_TIME {
                session.ask(&out, count).await?;
                out.clear();
                count = 0;
            }
        }
        if count > 0 {
            session.ask(&out, count).await?;
        }
        *registered = held;
        Ok(())
    }

    fn held(&self) -> BTreeSet<Name> {
        let mut held = BTreeSet::new();
        for topic in self.broker.topics().filter(|topic| !topic.is_hidden() && !topic.is_private()) {
            let channels = topic.channels();
            // A classic nsqd would make them too, and fill them with all that is published.
            let named = channels.iter().filter(|channel| !is_dead_letter_channel(channel.name()));
            let named = named.map(|channel| Name::channel(topic.name().clone(), channel.name().clone()));
            held.extend(named);
            held.insert(Name::topic(topic.name().clone()));
        }
        held
    }
}

/// A connection to a lookup.
struct Session {
    conn: Conn,
    input: BytesMut,
}

impl Session {
    /// Send `count` commands and read as many answers. Return the last one.
    async fn ask(&mut self, commands: &[u8], count: usize) -> io::Result<Vec<u8>> {
        timeout(TIMEOUT, async {
            self.conn.writer.write_all(commands).await?;
            self.conn.writer.flush().await?;
            let mut last = Vec::new();
            for _ in 0..count {
                last = self.answer().await?;
                if registration::is_error(&last) {
                    let text: String = String::from_utf8_lossy(&last).chars().take(200).collect();
                    return Err(io::Error::other(format!("it refuses with {text:?}")));
                }
            }
            Ok(last)
        })
        .await
        .map_err(|_| late())?
    }

    async fn answer(&mut self) -> io::Result<Vec<u8>> {
        loop {
            let taken = registration::take_reply(&self.input)
                .map_err(|_| io::Error::other("the server is not an nsqlookupd"))?;
            if let Some((reply, consumed)) = taken {
                let reply = reply.to_vec();
                self.input.advance(consumed);
                return Ok(reply);
            }
            if self.conn.reader.read_buf(&mut self.input).await? == 0 {
                return Err(io::Error::other("it closed the connection"));
            }
        }
    }

    /// Wait for unrequested input, which is always an error.
    async fn hear(&mut self) -> io::Error {
        match self.conn.reader.read_buf(&mut self.input).await {
            Ok(0) => io::Error::other("it closed the connection"),
            Ok(_) => io::Error::other("it sent an unexpected response"),
            Err(error) => error,
        }
    }
}

fn late() -> io::Error {
    io::Error::other(format!("no response within {} s", TIMEOUT.as_secs()))
}
