//! A swarm: its hosts, the network between them, and the events to come. One thread, no tasks, no sockets; the
//! time is that of the current event.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use bruit_gossip::{Input, MemberState, NodeId, Peer, Profile, Setup, view_interval};
use bruit_machine::{
    dice::Dice,
    trace::{SimClock, Trace},
};
use bruit_sweep::Finding;

use super::{
    guard::Guard,
    host::{self, Host, Process, Request, Work},
    net::{HostId, Net, Weather, gossip_address, host_at},
    software::Software,
};

/// How far behind the others a clock may be for its stamps to count, milliseconds.
const BELIEVED_MS: i64 = 48 * 3_600_000;

/// The slowness that the shell reports while its process is starved: the average wait for a turn.
const STARVED_SLOWNESS: Duration = Duration::from_millis(1_500);
/// The shell saves names no more often than this, unless a user waits for that.
const SAVE_EVERY: Duration = Duration::from_secs(1);
/// The resolution of timers, as in tokio.
const TICK: Duration = Duration::from_millis(1);

/// A swarm.
#[derive(Debug)]
pub struct World<S> {
    /// The network.
    pub net: Net,
    /// The hosts, by number.
    pub hosts: Vec<Host<S>>,
    /// Watches the views, and collects findings.
    pub guard: Guard,
    /// Hosts whose view has changed since this list was last emptied.
    pub changed: Vec<HostId>,
    /// The kind of network that the nodes expect.
    pub profile: Profile,
    pub(super) exchanges: BTreeMap<u64, super::carry::Exchange>,
    pub(super) exchanges_begun: u64,
    pub(super) dice: Dice,
    pub(super) trace: Trace,
    /// Events by time, then by the order in which they were scheduled.
    queue: BTreeMap<(Duration, u64), Event>,
    scheduled: u64,
    now: Duration,
    starts: u64,
    homes: BTreeMap<NodeId, HostId>,
}

#[derive(Debug)]
enum Event {
    /// A process has something to do. Without a life it is whichever process runs on the host.
    Work { host: HostId, life: Option<u64>, work: Work },
    /// A process gets time again. With an end, it gets only a moment, and further ones until then.
    Thaw { host: HostId, life: u64, starved_until: Option<Duration> },
}

impl<S: Software> World<S> {
    /// Return a swarm of `nodes` hosts without processes. `dice` decide everything that is not given.
    pub fn new(dice: &Dice, nodes: usize, weather: Weather, print: bool) -> Self {
        let seeds = (0..nodes.min(3)).map(gossip_address).collect::<Vec<_>>();
        let hosts: Vec<Host<S>> = (0..nodes).map(|host| Host::new(host, seeds.clone())).collect();
        Self {
            net: Net::new(dice.fork(1), weather),
            homes: hosts.iter().map(|host| (host.node, host.id)).collect(),
            hosts,
            guard: Guard::default(),
            changed: Vec::new(),
            profile: Profile::Lan,
            exchanges: BTreeMap::new(),
            exchanges_begun: 0,
            dice: dice.fork(2),
            trace: Trace::new(SimClock::default(), print),
            queue: BTreeMap::new(),
            scheduled: 0,
            now: Duration::ZERO,
            starts: 0,
        }
    }

    /// Return the time since the simulation began.
    pub const fn now(&self) -> Duration {
        self.now
    }

    /// Return the trace of what happened.
    pub const fn trace(&self) -> &Trace {
        &self.trace
    }

    /// Process the next event if it is due by `end`. Otherwise set the time to `end` and return false.
    pub fn step(&mut self, end: Duration) -> bool {
        let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= end) else {
            self.now = self.now.max(end);
            return false;
        };
        let ((at, _), event) = next.remove_entry();
        self.now = at;
        self.trace.clock().set(at);
        match event {
            Event::Work { host, life, work } => self.receive(host, life, work),
            Event::Thaw { host, life, starved_until } => self.thaw(host, life, starved_until),
        }
        true
    }

    /// Process all events up to `end`.
    pub fn run_until(&mut self, end: Duration) {
        while self.step(end) {}
    }

    /// Process the events of the next `length` of time.
    pub fn run_for(&mut self, length: Duration) {
        self.run_until(self.now + length);
    }

    /// Start a node, for the first time or after its process was killed. Does nothing if the node is running.
    pub fn start(&mut self, id: HostId) {
        let host = &mut self.hosts[id];
        if host.process.is_some() {
            return;
        }
        host.is_on = true;
        host.is_astray = host.wall_error < -BELIEVED_MS;
        host.generation += 1;
        self.starts += 1;
        let mut random = [0; 32];
        self.dice.fork(self.starts).fill(&mut random);
        let setup = Setup {
            peer: host.peer(),
            about: host.about(),
            profile: self.profile,
            random,
            saved: host.saved.clone(),
        };
        let mesh = S::new(setup, host::now(self.now, self.now, host.wall_error));
        host.process = Some(Process::new(self.starts, mesh, host.node, self.now));
        self.trace.event(format_args!("start {id} generation {}", host.generation));
        for change in self.hosts[id].recover() {
            self.tell(id, Input::Local(change));
        }
        self.plan(id, self.now, Work::Hello);
        self.settle(id);
    }

    /// Kill a node's process. Its host stays up and refuses connections.
    pub fn kill(&mut self, id: HostId) {
        let host = &mut self.hosts[id];
        host.was_hurt = true;
        if let Some(process) = host.process.take() {
            self.exchanges.retain(|_, exchange| exchange.from != id);
            self.trace.event(format_args!("kill {id}"));
            // Peers are remembered on disk.
            let known = process.view.members().iter().map(|member| member.peer.gossip);
            host.seeds.extend(known.filter(|address| *address != gossip_address(id)).take(1_024));
            host.seeds.sort();
            host.seeds.dedup();
            // Ephemeral names end with the process.
            host.holds.retain(|name, _| !name.is_ephemeral());
        }
    }

    /// Take a host away with everything on it. Nothing there answers any more.
    pub fn take_away(&mut self, id: HostId) {
        self.kill(id);
        self.hosts[id].is_on = false;
    }

    /// Stop a node's process for a while. Its input waits.
    pub fn pause(&mut self, id: HostId, length: Duration) {
        self.freeze(id, self.now + length, None);
    }

    /// Give a node's process time only at random moments, up to 3 s apart.
    pub fn starve(&mut self, id: HostId, length: Duration) {
        let first = self.now + self.dice.millis(0, 3_000);
        self.freeze(id, first, Some(self.now + length));
    }

    /// Let a user ask something of a node.
    pub fn request(&mut self, id: HostId, request: Request) {
        self.plan(id, self.now, Work::Request(request));
    }

    fn schedule(&mut self, at: Duration, event: Event) {
        self.scheduled += 1;
        self.queue.insert((at, self.scheduled), event);
    }

    /// Plan work for the process that now runs on a host.
    pub(super) fn plan(&mut self, host: HostId, at: Duration, work: Work) {
        let Some(process) = &self.hosts[host].process else { return };
        let life = Some(process.life);
        self.schedule(at, Event::Work { host, life, work });
    }

    /// Plan work for whichever process will be running on a host.
    pub(super) fn plan_for_any(&mut self, host: HostId, at: Duration, work: Work) {
        self.schedule(at, Event::Work { host, life: None, work });
    }

    /// Return the host at a peer's address, if the network knows it.
    pub(super) fn host_of(&self, peer: &Peer) -> Option<HostId> {
        host_at(peer.gossip.ip()).filter(|host| *host < self.hosts.len())
    }

    /// Hand an input to a node's mesh.
    pub(super) fn tell(&mut self, id: HostId, input: Input<'_>) {
        self.with_mesh(id, |mesh, now| mesh.handle(now, input));
    }

    /// Run `with` on a node's mesh.
    pub(super) fn with_mesh<T>(
        &mut self,
        id: HostId,
        with: impl FnOnce(&mut S, bruit_gossip::Now) -> T,
    ) -> Option<T> {
        let host = &mut self.hosts[id];
        let process = host.process.as_mut()?;
        Some(with(&mut process.mesh, host::now(self.now, process.born, host.wall_error)))
    }

    fn freeze(&mut self, id: HostId, first: Duration, starved_until: Option<Duration>) {
        let host = &mut self.hosts[id];
        host.was_hurt = true;
        let Some(process) = &mut host.process else { return };
        if process.is_frozen {
            return;
        }
        process.is_frozen = true;
        self.trace.event(format_args!("freeze {id}"));
        let life = process.life;
        self.schedule(first, Event::Thaw { host: id, life, starved_until });
    }

    fn thaw(&mut self, id: HostId, life: u64, starved_until: Option<Duration>) {
        let timers_first = self.dice.chance(500);
        let Some(process) = self.hosts[id].process.as_mut().filter(|process| process.life == life) else {
            return;
        };
        process.is_frozen = false;
        let is_starved = starved_until.is_some_and(|end| end > self.now);
        process.mesh.set_slowness(if is_starved { STARVED_SLOWNESS } else { Duration::ZERO });
        for work in process.catch_up(timers_first) {
            self.work(id, work);
        }
        self.trace.event(format_args!("thaw {id}"));
        if is_starved {
            let next = self.now + self.dice.millis(0, 3_000);
            self.freeze(id, next, starved_until);
        }
    }

    fn receive(&mut self, id: HostId, life: Option<u64>, work: Work) {
        let Some(process) = &mut self.hosts[id].process else { return };
        if life.is_some_and(|life| life != process.life) {
            return;
        }
        if process.is_frozen {
            process.wait_with(work);
        } else {
            self.work(id, work);
        }
    }

    /// Do some work of a process, and then what follows from it.
    fn work(&mut self, id: HostId, work: Work) {
        match work {
            Work::Datagram { from, sender, bytes } => {
                self.trace.event(format_args!(
                    "{id} <- {sender} {} {:x}",
                    bytes.len(),
                    bruit_machine::dice::digest(&bytes)
                ));
                self.tell(id, Input::Datagram { from, sender, bytes: &bytes });
            }
            Work::Wake => self.wake(id),
            Work::Look => self.hosts[id].process.iter_mut().for_each(|process| process.look_planned = false),
            Work::Hello => self.say_hello(id),
            Work::Checked { peer, is_gone } => self.tell(id, Input::Checked { peer, gone: is_gone }),
            Work::Exchange { exchange, step } => self.exchange(id, exchange, step),
            Work::Broker(command) => {
                self.trace.event(format_args!("{id} obeys {command:?}"));
                for change in self.hosts[id].obey(command) {
                    self.tell(id, Input::Local(change));
                }
            }
            Work::Request(request) => self.serve(id, request),
        }
        self.settle(id);
    }

    fn wake(&mut self, id: HostId) {
        let Some(process) = &mut self.hosts[id].process else { return };
        // A timer that was moved has left its old event behind.
        if process.wake_at.is_some_and(|at| at <= self.now) {
            process.wake_at = None;
            self.tell(id, Input::Timeout);
        }
    }

    fn serve(&mut self, id: HostId, request: Request) {
        self.trace.event(format_args!("{id} is to {request:?}"));
        match request {
            Request::Use(name) => {
                for change in self.hosts[id].use_name(&name) {
                    self.tell(id, Input::Local(change));
                }
            }
            Request::Delete(name) => {
                if !self.hosts[id].is_astray {
                    self.guard.deleted(self.hosts[id].node, name.clone());
                }
                self.tell(id, Input::Delete(name));
                // The user gets an answer once the names are on disk.
                let saved = self.with_mesh(id, |mesh, _| mesh.names_to_save()).flatten();
                if let Some(names) = saved {
                    self.hosts[id].saved = Some(names.into());
                }
            }
            Request::Leave => {
                self.hosts[id].was_hurt = true;
                self.hosts[id].process.iter_mut().for_each(|process| process.has_left = true);
                self.tell(id, Input::Leave);
            }
            Request::Join => {
                self.hosts[id].process.iter_mut().for_each(|process| process.has_left = false);
                for address in self.hosts[id].seeds.clone() {
                    if address != gossip_address(id) {
                        self.tell(id, Input::Join { address });
                    }
                }
                self.plan(id, self.now, Work::Hello);
            }
        }
    }

    /// Say hello to the seeds that are missing, and do so again and again, as the shell does.
    fn say_hello(&mut self, id: HostId) {
        let host = &mut self.hosts[id];
        let Some(process) = host.process.as_mut().filter(|process| !process.has_left) else { return };
        let alive = process.view.members().iter().filter(|member| member.state == MemberState::Alive);
        let present: BTreeSet<SocketAddr> = alive.map(|member| member.peer.gossip).collect();
        let missing: Vec<SocketAddr> = host
            .seeds
            .iter()
            .copied()
            .filter(|seed| !present.contains(seed) && *seed != gossip_address(id))
            .collect();
        let is_alone = present.len() <= 1;
        let usual = if is_alone { 1_000 } else { 15_000 };
        for address in missing {
            self.tell(id, Input::Join { address });
        }
        let next = self.now + Duration::from_millis(self.dice.between(usual * 3 / 4, usual * 5 / 4));
        self.plan(id, next, Work::Hello);
    }

    /// After any input, carry out what the mesh wants, set its timer, and look at its view.
    fn settle(&mut self, id: HostId) {
        while let Some(output) =
            self.hosts[id].process.as_mut().and_then(|process| process.mesh.poll_output())
        {
            self.carry_out(id, output);
        }
        self.look(id);
        let now = self.now;
        let Some(process) = &mut self.hosts[id].process else { return };
        if let Some(due) = process.mesh.next_timeout().map(|due| process.born + due) {
            let at = round_up(due).max(now + TICK);
            if process.wake_at.is_none_or(|planned| at < planned) {
                process.wake_at = Some(at);
                self.plan(id, at, Work::Wake);
            }
        }
    }

    fn look(&mut self, id: HostId) {
        let now = self.now;
        let host = &mut self.hosts[id];
        let Some(process) = &mut host.process else { return };
        if now < process.look_from {
            if !process.look_planned {
                process.look_planned = true;
                let at = process.look_from;
                self.plan(id, at, Work::Look);
            }
            return;
        }
        let clocks = host::now(now, process.born, host.wall_error);
        if now >= process.save_from
            && let Some(names) = process.mesh.names_to_save()
        {
            process.save_from = now + SAVE_EVERY;
            host.saved = Some(names.into());
        }
        if let Some(view) = process.mesh.view(clocks) {
            process.look_from = now + view_interval(view.members().len());
            process.view = Arc::clone(&view);
            self.changed.push(id);
            self.watch(id);
        }
    }

    /// Add a host that runs a copy of another host's node, and start it. Return its number.
    pub fn start_twin(&mut self, of: HostId) -> HostId {
        let twin = self.add_host();
        self.homes.remove(&self.hosts[twin].node);
        let (node, generation) = (self.hosts[of].node, self.hosts[of].generation);
        self.hosts[of].was_hurt = true;
        self.hosts[twin].node = node;
        self.hosts[twin].generation = generation.saturating_sub(1);
        self.start(twin);
        twin
    }

    /// Add a host without a process. Return its number.
    pub fn add_host(&mut self) -> HostId {
        let id = self.hosts.len();
        let mut host = Host::new(id, self.hosts[0].seeds.clone());
        host.was_hurt = true;
        self.homes.insert(host.node, id);
        self.hosts.push(host);
        id
    }

    /// Take a host away, and start a new node with an empty disk, at its address or at another. Return the new host's number.
    pub fn replace(&mut self, id: HostId, reuses_address: bool) -> HostId {
        self.take_away(id);
        let seeds = self.live().map(|host| gossip_address(host.id)).take(3).collect();
        let heir = if reuses_address { id } else { self.add_host() };
        let (node, release) = (NodeId::new(self.dice.roll()), self.hosts[id].release);
        self.homes.remove(&self.hosts[heir].node);
        self.homes.insert(node, heir);

        self.hosts[heir] = Host::new(heir, seeds);
        let host = &mut self.hosts[heir];
        (host.node, host.release, host.was_hurt) = (node, release, true);
        self.start(heir);
        heir
    }

    /// Move all clocks on while nothing runs, as when all machines are suspended.
    pub fn skip(&mut self, length: Duration) {
        self.now += length;
        let later = std::mem::take(&mut self.queue)
            .into_iter()
            .map(|((at, order), event)| ((at + length, order), event));
        self.queue = later.collect();
        for process in self.hosts.iter_mut().filter_map(|host| host.process.as_mut()) {
            process.wake_at = process.wake_at.map(|at| at + length);
        }
    }

    /// Return the hosts whose nodes are live members now.
    pub fn live(&self) -> impl Iterator<Item = &Host<S>> {
        self.hosts.iter().filter(|host| host.is_member())
    }

    /// Return the host on which a node runs, or the first one if two do.
    pub fn host_with(&self, node: NodeId) -> Option<&Host<S>> {
        self.hosts.get(*self.homes.get(&node)?)
    }

    pub(super) fn found(&mut self, invariant: &'static str, text: String) {
        let finding = Finding::new(invariant, format!("at {:.3} s: {text}", self.now.as_secs_f64()));
        self.guard.findings.push(finding);
    }
}

/// Round up to the next tick of a timer.
fn round_up(at: Duration) -> Duration {
    let nanos = u64::try_from(at.as_nanos()).unwrap_or(u64::MAX - 1_000_000);
    Duration::from_nanos(nanos.div_ceil(1_000_000) * 1_000_000)
}
