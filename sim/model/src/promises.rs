//! What has to hold: after every step, at every release, and once the mesh has settled.

use std::{collections::BTreeSet, time::Duration};

use bruit_gossip::NodeId;

use crate::{
    faults::{Fault, NOTICE},
    world::{Messages, World},
};

/// How long a mesh may take to settle. It moves copies for their rank only after a minute.
const SETTLING: Duration = Duration::from_secs(80);
/// For how long it then has to stay as it is.
const QUIET: Duration = Duration::from_secs(15);
/// How long an absent owner that has nothing left may keep its streams.
const LINGERING: Duration = Duration::from_secs(5);
/// A stall that is long enough for a replica to be late.
const HICCUP: Duration = Duration::from_secs(4);
const STEP: Duration = Duration::from_secs(1);

impl World {
    fn demand(&mut self, holds: bool, broken: impl FnOnce() -> String) {
        if !holds && self.broken.is_none() {
            self.broken = Some(broken());
        }
    }

    /// The messages that no consumer has got, each with its owner.
    fn undelivered(&self) -> Vec<(usize, NodeId)> {
        self.published
            .iter()
            .copied()
            .enumerate()
            .filter(|(number, _)| self.delivered & (1 << number) == 0)
            .collect()
    }

    /// The hosts that would deliver a message.
    fn holders(&self, number: usize, owner: NodeId) -> Vec<usize> {
        (0..self.hosts.len())
            .filter(|host| self.hosts[*host].disk.of(owner).backlog() & (1 << number) != 0)
            .collect()
    }

    pub fn check_nothing_is_lost(&mut self) {
        let stored = self
            .hosts
            .iter()
            .flat_map(|host| host.disk.copies.values())
            .fold(0, |all, it| all | it.backlog());
        let published = Messages::MAX.checked_shr(Messages::BITS - self.published.len() as u32).unwrap_or(0);
        let lost = published & !self.delivered & !stored;
        self.demand(lost == 0, || format!("message {} is on no disk", lost.trailing_zeros()));
    }

    /// A release leaves as many copies as are wanted, unless a disk has lost one that nobody could have noticed yet.
    pub fn check_release(&mut self, owner: NodeId, released: Messages) {
        for (number, _) in self.undelivered().into_iter().filter(|(number, _)| released & (1 << number) != 0)
        {
            let left = self.holders(number, owner).len();
            let wanted = self.setup.copies - usize::from(self.now < self.last_harm + NOTICE);
            self.demand(left >= wanted, || format!("a release leaves message {number} on {left} disks"));
        }
    }

    /// End all faults, and check where the mesh comes to rest. Then have consumers take everything.
    pub fn settle(&mut self) {
        self.tell("the faults end".to_owned());
        self.cuts.clear();
        self.hosts.iter_mut().for_each(|host| host.stalled_until = self.now);
        self.run_for(SETTLING);
        let quiet_from = self.now;
        self.run_for(QUIET);
        self.demand(self.last_takeover <= quiet_from, || "nodes go on taking over".to_owned());
        self.demand(self.hosts.iter().all(|host| !host.disk.is_draining), || {
            "a drain does not end".to_owned()
        });
        for (number, owner) in self.undelivered() {
            self.check_placement(number, owner);
        }
        self.check_hiccup();

        for _ in 0..Messages::BITS {
            (0..self.hosts.len()).for_each(|host| self.consume(host));
        }
        self.demand(self.undelivered().is_empty(), || "a message is never delivered".to_owned());
        self.run_for(LINGERING + QUIET);
        let is_own = |host: usize| {
            let streams = self.control(host).into_iter().flat_map(|control| control.streams().values());
            streams.map(|stream| stream.owner).all(|owner| owner == self.hosts[host].id)
        };
        self.demand((0..self.hosts.len()).all(is_own), || {
            "an owner with nothing left keeps a stream".to_owned()
        });
    }

    /// In a mesh at rest, a short stall makes nobody copy a backlog.
    fn check_hiccup(&mut self) {
        let backlog: Messages = self.undelivered().iter().map(|(number, _)| 1 << number).sum();
        let stalled = self.dice.index(self.hosts.len());
        self.tell(format!("host {stalled} stalls for a moment"));
        (self.hosts[stalled].stalled_until, self.caught_up) = (self.now + HICCUP, 0);
        (0..self.hosts.len()).for_each(|host| self.publish(host));
        self.run_for(3 * HICCUP);
        self.demand(self.caught_up & backlog == 0, || "a short stall has a backlog copied again".to_owned());
        for (number, owner) in self.undelivered() {
            self.check_placement(number, owner);
        }
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            (0..self.hosts.len()).for_each(|host| self.strike(Fault::Start, host));
            self.pass(STEP, 1000);
        }
    }

    /// One node serves a message, it is on exactly as many disks as are wanted, and these are in two zones if possible.
    fn check_placement(&mut self, number: usize, owner: NodeId) {
        let servers: Vec<usize> =
            (0..self.hosts.len()).filter(|host| self.lanes(*host).contains(&owner)).collect();
        let &[server] = &servers[..] else {
            return self.demand(false, || format!("message {number} is served by the hosts {servers:?}"));
        };

        let able: Vec<usize> =
            (0..self.hosts.len()).filter(|it| *it == server || self.setup.holds_copies(*it)).collect();
        let holders = self.holders(number, owner);
        let zones =
            |hosts: &[usize]| hosts.iter().map(|host| self.setup.zone(*host)).collect::<BTreeSet<_>>().len();
        let is_placed = holders.len() == self.setup.copies.min(able.len()) && zones(&holders) == zones(&able);
        self.demand(is_placed, || format!("message {number} stays on the hosts {holders:?}"));

        let at_risk = self.control(server).and_then(|control| control.at_risk(owner));
        let is_true = (at_risk == Some(0)) == (holders.len() >= self.setup.copies);
        self.demand(is_true, || {
            format!("host {server} says that {at_risk:?} messages of {owner} are at risk")
        });
    }
}
