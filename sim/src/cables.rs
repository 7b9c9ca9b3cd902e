//! The nemesis of the network.

use std::{
    collections::VecDeque,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use bruit_plans::fault::{Detail, Fault};
use bruit_turmoil::world::{Ether, MESH_PORT, Weather};

use crate::plan::Faults;

/// Carries out a plan's faults of the network, and heals everything in the end.
#[derive(Debug)]
pub struct Cables {
    ether: Ether,
    /// The addresses of the nodes, in order.
    nodes: Vec<IpAddr>,
    /// The faults that have yet to begin, oldest first.
    plan: VecDeque<Fault>,
    in_force: Vec<Fault>,
    ends_at: Duration,
    healed: bool,
}

impl Cables {
    /// Return a nemesis with the network's part of the `faults`.
    pub fn new(ether: Ether, nodes: Vec<IpAddr>, faults: &Faults) -> Self {
        let plan = faults.of_network().cloned().collect();
        Self { ether, nodes, plan, in_force: Vec::new(), ends_at: faults.end, healed: false }
    }

    /// Do what is due now.
    pub fn act(&mut self, sim: &turmoil::Sim<'_>, now: Duration) {
        if self.healed {
            return;
        }

        if self.in_force.iter().any(|fault| fault.end() <= now) {
            // Faults may share a link. No packet moves before those that go on have cut theirs again.
            self.in_force.retain(|fault| fault.end() > now);
            self.heal(sim);
            self.in_force.iter().for_each(|fault| self.inflict(sim, fault));
        }

        while self.plan.front().is_some_and(|fault| fault.at <= now)
            && let Some(fault) = self.plan.pop_front()
        {
            self.inflict(sim, &fault);
            self.in_force.push(fault);
        }

        if now >= self.ends_at {
            self.heal(sim);
            self.healed = true;
        }
    }

    /// Whether everything is healed for good.
    pub fn are_healed(&self) -> bool {
        self.healed
    }

    fn heal(&self, sim: &turmoil::Sim<'_>) {
        self.ether.heal_all(sim);
        self.ether.set_weather(Weather::FAIR);
    }

    fn inflict(&self, sim: &turmoil::Sim<'_>, fault: &Fault) {
        if let Detail::Datagrams { lost, doubled, damaged, longest } = fault.detail {
            return self.ether.set_weather(Weather {
                lost_per_mille: lost,
                doubled_per_mille: doubled,
                damaged_per_mille: damaged,
                len_max: longest as usize,
            });
        }

        let all = || self.nodes.iter().copied().enumerate();
        for (sender, from) in all() {
            for (_, to) in all().filter(|(receiver, _)| fault.separates(sender, *receiver)) {
                match fault.detail {
                    Detail::QuicOnly => self.ether.mute(from, SocketAddr::new(to, MESH_PORT)),
                    _ => self.ether.cut(sim, from, to),
                }
            }
        }
    }
}
