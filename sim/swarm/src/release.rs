//! Several versions of the software in one swarm.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bruit_gossip::{
    DATAGRAM_MAX, Event, ExchangeError, Identity, Input, Mesh, MeshStats, NodeId, Now, Output, Peer, Setup,
    View,
};
use bytes::Bytes;

use super::{first, software::Software};

/// The reason that a node of the first release gives when it refuses something.
pub const DEAF: &str = "the first release cannot read it";

/// A version of the software.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Release {
    /// The first release. It reads and writes what [`first`] does, and nothing else.
    First,
    /// The second release. It says the same as the current version, but counts and seals as [`seals`](super::seals) does.
    Second,
    /// The version that is compiled in, among nodes that all have it.
    #[default]
    Current,
    /// The version that is compiled in, among nodes of other releases.
    Upgraded,
    /// A later version, which says things that the current one does not know.
    Next,
}

impl Release {
    /// Return the version as nodes report it.
    pub const fn version(self) -> &'static str {
        match self {
            Self::First => "0.0.1",
            Self::Second => "0.0.2",
            Self::Current | Self::Upgraded => env!("CARGO_PKG_VERSION"),
            Self::Next => "9.0.0",
        }
    }

    /// Return the generation of a node that starts, and whose last one was `before`, or 0 if it is new.
    pub fn generation(self, before: u64, wall_ms: u64) -> u64 {
        let next = before + 1;
        match self {
            _ if before == 0 => next,
            Self::First | Self::Current => next,
            Self::Second => next + wall_ms.saturating_sub(next) / 4 * 4,
            Self::Upgraded | Self::Next => {
                Identity { id: NodeId::new(0), generation: before }.restarted(wall_ms).generation
            }
        }
    }
}

/// A mesh of the release that its setup names.
#[derive(Debug)]
pub struct Versions {
    release: Release,
    mesh: Mesh,
    me: NodeId,
    now: Now,
    /// What the first release has refused.
    refused: VecDeque<Event>,
}

impl Versions {
    /// Return the counters and sizes of the mesh.
    pub fn stats(&self, now: Now) -> MeshStats {
        self.mesh.stats(now)
    }

    /// Return the mesh, for what only the current release's shell does with it.
    pub const fn mesh(&mut self) -> &mut Mesh {
        &mut self.mesh
    }

    /// Return how much of a leg this release reads or writes.
    fn known(&mut self, sender: NodeId, leg: &[u8]) -> Result<usize, ExchangeError> {
        let known = if self.release == Release::First { first::leg(leg) } else { Some(leg.len()) };
        if known.is_none() {
            self.refused.push_back(Event::Refused { sender, why: DEAF });
        }
        known.ok_or(ExchangeError::Malformed)
    }

    /// Add what the next release has to say: a piece of news that no other release understands, and a note that
    /// changes in the first seconds of the node's life and may be deleted in the end.
    fn say_more(&self, datagram: &Bytes) -> Bytes {
        let turn = self.now.elapsed.as_secs().min(15) / 3;
        let value = if self.me.bits().is_multiple_of(3) && turn == 5 { "" } else { "value" };
        let stamp = (self.now.wall_ms - self.now.elapsed.as_millis() as u64 + turn * 3_000) << 16;
        let mut note = [&stamp.to_le_bytes()[..], &[9, 3], &self.me.bits().to_le_bytes()].concat();
        note.extend_from_slice(value.as_bytes());
        note.splice(0..0, crc32fast::hash(&note).to_le_bytes());
        let mut more = vec![0xff, 0xff, 3, 0, 200, 1, 2];
        more.extend_from_slice(&(note.len() as u16 + 1).to_le_bytes());
        more.push(4);
        more.extend_from_slice(&note);
        let carries_news = datagram.get(1).is_some_and(|kind| *kind < 2);
        if !carries_news || datagram.len() + more.len() > DATAGRAM_MAX {
            return datagram.clone();
        }
        [&datagram[..], &more].concat().into()
    }
}

impl Software for Versions {
    fn new(setup: Setup, now: Now) -> Self {
        let releases = [Release::First, Release::Next];
        let release = releases.into_iter().find(|release| release.version() == setup.about.version);
        let (release, me) = (release.unwrap_or_default(), setup.peer.id);
        Self { release, mesh: Mesh::new(setup, now), me, now, refused: VecDeque::new() }
    }

    fn handle(&mut self, now: Now, input: Input<'_>) {
        self.now = now;
        match input {
            Input::Datagram { from, sender, bytes } if self.release == Release::First => {
                match first::datagram(bytes) {
                    Some(read) => {
                        self.mesh.handle(now, Input::Datagram { from, sender, bytes: &bytes[..read] });
                    }
                    None => self.refused.push_back(Event::Refused { sender, why: DEAF }),
                }
            }
            input => self.mesh.handle(now, input),
        }
    }

    fn set_slowness(&mut self, slowness: Duration) {
        self.mesh.set_slowness(slowness);
    }

    fn poll_output(&mut self) -> Option<Output> {
        if let Some(refused) = self.refused.pop_front() {
            return Some(Output::Event(refused));
        }
        match self.mesh.poll_output()? {
            Output::Send { to, datagram } if self.release == Release::Next => {
                Some(Output::Send { to, datagram: self.say_more(&datagram) })
            }
            output => Some(output),
        }
    }

    fn next_timeout(&self) -> Option<Duration> {
        self.mesh.next_timeout()
    }

    fn view(&mut self, now: Now) -> Option<Arc<View>> {
        self.mesh.view(now)
    }

    fn names_to_save(&mut self) -> Option<Vec<u8>> {
        self.mesh.take_unsaved(true).map(|unsaved| unsaved.bytes)
    }

    fn exchange_open(&mut self, now: Now, peer: &Peer) -> Bytes {
        let leg = self.mesh.exchange_open(now, peer);
        let known = self.known(self.me, &leg).unwrap_or(leg.len());
        leg.slice(..known)
    }

    fn exchange_answer(&mut self, now: Now, from: NodeId, leg: &[u8]) -> Result<Bytes, ExchangeError> {
        let known = self.known(from, leg)?;
        let answer = self.mesh.exchange_answer(now, from, &leg[..known])?;
        self.known(self.me, &answer).map(|known| answer.slice(..known))
    }

    fn exchange_close(&mut self, now: Now, from: NodeId, leg: &[u8]) -> Result<Bytes, ExchangeError> {
        let known = self.known(from, leg)?;
        let answer = self.mesh.exchange_close(now, from, &leg[..known])?;
        self.known(self.me, &answer).map(|known| answer.slice(..known))
    }

    fn exchange_end(&mut self, now: Now, from: NodeId, leg: &[u8]) -> Result<(), ExchangeError> {
        let known = self.known(from, leg)?;
        self.mesh.exchange_end(now, from, &leg[..known])
    }

    fn exchange_over(&mut self, now: Now, peer: &Peer, bytes: Option<u64>) {
        self.mesh.exchange_over(now, peer, bytes);
    }
}

#[cfg(test)]
mod tests {
    use bruit_machine::dice::Dice;
    use bruit_sweep::Finding;

    use super::*;
    use crate::{check::check, net::Weather, world::World};

    /// Upgrade one of three nodes of the first release, and return what is wrong then.
    fn wrong_after(upgrade: Release) -> Vec<Finding> {
        let mut world: World<Versions> = World::new(&Dice::new(1), 3, Weather::CALM, false);
        for host in 0..3 {
            world.hosts[host].release = Release::First;
            world.start(host);
        }
        world.run_until(Duration::from_secs(5));
        world.kill(0);
        world.hosts[0].release = upgrade;
        world.start(0);
        world.run_until(Duration::from_secs(30));
        check(&world)
    }

    #[test]
    fn a_node_that_the_first_release_does_not_hear_is_found() {
        assert!(!wrong_after(Release::Second).is_empty(), "it seals with the time");
        assert_eq!(wrong_after(Release::Upgraded).len(), 0);
    }
}
