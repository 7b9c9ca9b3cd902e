//! Faults that strike the whole swarm at once. They are judged while they last: by how long the nodes take, and by whom they
//! call down.

use std::{collections::BTreeSet, time::Duration};

use bruit_machine::dice::Dice;

use super::{host::Host, net::HostId, software::Software, world::World};

/// How long the nodes may take to know of a partition, and to be whole after it.
const LIMIT: Duration = Duration::from_secs(30);
/// How often their views are compared with the network.
const STEP: Duration = Duration::from_millis(250);
const STARVED_FOR: Duration = Duration::from_secs(30);
/// Most exchanges that the average node may begin in one phase. Each can cost a handshake, so this must not grow with the swarm.
const EXCHANGES_MAX: f64 = 20.0;

impl<S: Software> World<S> {
    /// Cut a third of the hosts off until both sides know, and heal that. Return what each phase took.
    pub(super) fn lose_third(&mut self, dice: &mut Dice) -> Vec<String> {
        let first = dice.index(3);
        let side = |host: HostId| usize::from(host % 3 == first);
        (0..self.hosts.len()).for_each(|host| self.net.put(host, side(host)));
        self.net.cut(0, 1);
        self.net.cut(1, 0);
        let known = self.await_true_views("the partition is known");

        // Without a pause, each side is still spreading the deaths of the other when the two meet.
        if dice.chance(500) {
            self.run_for(dice.millis(0, 120_000));
        }
        self.net.heal();
        let healed = self.await_true_views("the mesh is whole");
        self.forbid_verdicts(|by, of| side(by) == side(of));
        vec![known, healed]
    }

    /// Give all processes hardly any time for a while.
    pub(super) fn starve_all(&mut self) {
        (0..self.hosts.len()).for_each(|host| self.starve(host, STARVED_FOR));
        self.run_for(STARVED_FOR + LIMIT);
        self.forbid_verdicts(|_, _| true);
    }

    /// Run until each node shows as live exactly those that it reaches. Return what that took.
    fn await_true_views(&mut self, goal: &str) -> String {
        let bytes = |world: &Self| (0..world.hosts.len()).map(|host| world.net.sent(host).bytes).sum::<u64>();
        let (began, bytes_before, exchanges_before) = (self.now(), bytes(self), self.exchanges_begun);
        // Beyond the limit, so that a failure says by how much it is missed.
        while self.now() < began + 2 * LIMIT && !self.live().all(|host| self.has_true_view(host)) {
            self.run_for(STEP);
        }

        let (took, nodes) = (self.now() - began, self.hosts.len() as f64);
        let exchanges = (self.exchanges_begun - exchanges_before) as f64 / nodes;
        let kilobytes = (bytes(self) - bytes_before) as f64 / nodes / 1e3;
        let cost = format!(
            "until {goal}: {took:.2?}, and for each node {kilobytes:.0} kB and {exchanges:.1} exchanges"
        );
        if took > LIMIT || exchanges > EXCHANGES_MAX {
            self.found("I14", format!("too much {cost}"));
        }
        cost
    }

    fn has_true_view(&self, host: &Host<S>) -> bool {
        let Some(process) = &host.process else { return true };
        self.live().all(|other| {
            process
                .view
                .member(other.node)
                .is_some_and(|it| it.is_live() == self.net.connects(host.id, other.id))
        })
    }

    /// Report it if any node has called another down, however briefly, for which that `is_wrong`.
    fn forbid_verdicts(&mut self, is_wrong: impl Fn(HostId, HostId) -> bool) {
        let wrong =
            BTreeSet::from_iter(self.guard.called_down.iter().copied().filter(|(by, of)| is_wrong(*by, *of)));
        if let Some((by, of)) = wrong.first() {
            self.found(
                "I14",
                format!(
                    "{} times, a host has called one down that it reached, as {by} did {of}",
                    wrong.len()
                ),
            );
        }
    }
}
