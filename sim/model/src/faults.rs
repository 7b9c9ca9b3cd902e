//! What happens to a mesh from outside.

use std::time::Duration;

use crate::world::{Copies, Messages, Mistake, World};

/// How long the mesh gets to notice that a disk has lost something, before it is believed that all is safe.
pub const NOTICE: Duration = Duration::from_secs(12);

/// An event at one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Crash,
    Start,
    Isolate,
    /// It no longer reaches the next host.
    Cut,
    Heal,
    /// The streams to it stand still, for a moment or for longer than its place is kept.
    Stall,
    Drain,
    Backup,
    /// These three strike only when the mesh says that nothing is at risk.
    Destroy,
    Restore,
    Damage,
}

pub const FAULTS: [Fault; 11] = {
    use Fault::*;
    [Crash, Start, Isolate, Cut, Heal, Stall, Drain, Backup, Destroy, Restore, Damage]
};

impl World {
    /// Have a node acknowledge a message. It does so even if it is alone, and then has to say that this one is at risk.
    pub fn publish(&mut self, host: usize) {
        let (owner, number) = (self.hosts[host].id, self.published.len());
        if self.hosts[host].process.is_some()
            && !self.hosts[host].disk.is_draining
            && number < Messages::BITS as usize
        {
            self.published.push(owner);
            self.commit(host, owner, Copies { present: 1 << number, finished: 0 });
        }
    }

    /// Have a consumer finish the first message of each owner that a node serves.
    pub fn consume(&mut self, host: usize) {
        for owner in self.lanes(host) {
            let backlog = self.hosts[host].disk.of(owner).backlog();
            if backlog != 0 && !self.running(host).0.holds_back() {
                let finished = 1 << backlog.trailing_zeros();
                self.delivered |= finished;
                self.commit(host, owner, Copies { present: 0, finished });
            }
        }
    }

    /// Carry out a fault, if it applies.
    pub fn strike(&mut self, fault: Fault, host: usize) {
        let (hosts, is_up) = (self.hosts.len(), self.hosts[host].process.is_some());
        let pair = |other: usize| (host.min(other), host.max(other));
        // A drain may end with one copy if it reaches too few nodes, so it counts as harm too.
        let is_draining = self.hosts.iter().any(|host| host.disk.is_draining);
        match fault {
            Fault::Crash if is_up => self.hosts[host].process = None,
            Fault::Start if !is_up => self.start(host),
            Fault::Isolate => self.cuts.extend((0..hosts).filter(|other| *other != host).map(pair)),
            Fault::Cut => self.cuts.extend([pair((host + 1) % hosts)]),
            Fault::Heal if !self.cuts.is_empty() => self.cuts.clear(),
            Fault::Stall => {
                self.hosts[host].stalled_until =
                    self.now + Duration::from_secs([2, 5, 20][self.dice.index(3)]);
            }
            Fault::Drain if is_up && !is_draining => {
                self.hosts[host].disk.is_draining = true;
                self.steer(host);
            }
            Fault::Backup if !is_draining => self.hosts[host].backup = Some(self.hosts[host].disk.clone()),
            Fault::Destroy | Fault::Restore | Fault::Damage if !is_draining && self.says_it_is_safe() => {
                self.last_harm = self.now;
                self.harm(fault, host);
            }
            _ => return,
        }
        self.tell(format!("{fault:?} at host {host}, now {}", self.hosts[host].id));
    }

    fn harm(&mut self, fault: Fault, host: usize) {
        match (fault, self.hosts[host].backup.clone()) {
            (Fault::Restore, Some(backup)) => {
                (self.hosts[host].disk, self.hosts[host].process) = (backup, None)
            }
            (Fault::Damage, _) => {
                let copies =
                    self.hosts[host].disk.copies.iter_mut().filter(|(_, copies)| copies.backlog() != 0);
                let owners: Vec<_> = copies
                    .map(|(owner, copies)| {
                        copies.present &= !(1 << copies.backlog().trailing_zeros());
                        *owner
                    })
                    .collect();
                for owner in owners.into_iter().filter(|_| self.setup.mistake != Some(Mistake::IgnoreDamage))
                {
                    self.hosts[host].process.iter_mut().for_each(|process| process.control.resync(owner));
                }
                self.steer(host);
            }
            _ => self.hosts[host] = self.new_host(),
        }
    }

    /// Whether all nodes run and say that nothing is at risk, having had the time to notice earlier harm.
    fn says_it_is_safe(&self) -> bool {
        let says_so = |host: usize| {
            let is_safe = |owner: &_| {
                self.hosts[host].disk.of(*owner).backlog() == 0
                    || self.control(host).is_some_and(|control| control.at_risk(*owner) == Some(0))
            };
            self.hosts[host].process.as_ref().is_some_and(|process| self.now >= process.started + NOTICE)
                && self.lanes(host).iter().all(is_safe)
        };
        self.now >= self.last_harm + NOTICE
            && self.cuts.is_empty()
            && self.is_flushed()
            && self.is_served()
            && (0..self.hosts.len()).all(says_so)
    }

    /// Whether each owner with a backlog has a node that answers for it.
    fn is_served(&self) -> bool {
        let lanes: Vec<_> = (0..self.hosts.len()).flat_map(|host| self.lanes(host)).collect();
        let copies = self.hosts.iter().flat_map(|host| &host.disk.copies);
        copies.filter(|(_, copies)| copies.backlog() != 0).all(|(owner, _)| lanes.contains(owner))
    }
}
