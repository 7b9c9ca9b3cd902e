//! Chooses the kind of plan that a seed draws, and what is added to it.

use std::path::PathBuf;

use anyhow::Result;
use bruit_plans::plan::{Mode, Plan};

use crate::{
    amqp, buffers, clones, combined, cpus, damaged,
    draft::Draft,
    faults::Size,
    links,
    mesh::{self, Hosts},
    narrow, outage, pub_sub, replacements, stalls, stand_in, storage,
};

/// What decides a plan, besides its seed.
#[derive(Debug, Clone)]
pub(crate) struct Recipe {
    pub(crate) size: Size,
    pub(crate) hosts: Hosts,
    pub(crate) slow: Slow,
    /// Whether every plan has AMQP clients, and not only those whose seeds choose them.
    pub(crate) amqp: bool,
    /// The binary of another version, which one node runs. That takes real hosts.
    pub(crate) older: Option<PathBuf>,
}

/// What is to be slow or unsteady in every plan, and not only in those whose seeds choose it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Slow {
    pub(crate) links: bool,
    pub(crate) cpus: bool,
    pub(crate) stalls: bool,
    pub(crate) replacements: bool,
}

impl Recipe {
    /// The ordinary plans of a size, for the simulation.
    #[cfg(test)]
    pub(crate) fn of(size: Size) -> Self {
        Self { size, hosts: Hosts::Simulated, slow: Slow::default(), amqp: false, older: None }
    }

    /// The plan of a seed, for the simulation.
    pub(crate) fn plan(&self, seed: u64) -> Result<Plan> {
        self.draw(seed)?.plan(Mode::Simulation)
    }

    pub(crate) fn draw(&self, seed: u64) -> Result<Draft> {
        if self.older.is_some() {
            let mut draft = self.base(seed);
            if self.slow.replacements {
                replacements::add(&mut draft)?;
            }
            return Ok(draft);
        }

        // Of eight narrow plans, one is only about stalls and one about replacements.
        let Self { size, slow, .. } = *self;
        let mut draft = if size == Size::Narrow && self.amqp {
            self.add_trouble(amqp::draw(seed))?
        } else if size == Size::Narrow && (slow.replacements || (seed % 8 == 4 && !slow.stalls)) {
            replacements::draw(seed)
        } else if size == Size::Narrow && (slow.stalls || seed.is_multiple_of(8)) {
            stalls::draw(seed)
        } else {
            let mut draft = self.base(seed);
            if self.amqp || (matches!(size, Size::Full | Size::Short) && amqp::is_drawn(seed)) {
                amqp::add(&mut draft);
            }
            self.add_trouble(draft)?
        };
        draft.set("recovery", true);
        Ok(draft)
    }

    /// A seed's plan on quick links and hosts.
    pub(crate) fn base(&self, seed: u64) -> Draft {
        let is_mixed = self.older.is_some();
        match self.size {
            Size::Narrow => narrow::draw(seed),
            Size::NarrowLostDisk => stand_in::draw(seed),
            Size::NarrowPubSub => pub_sub::draw(seed),
            Size::LostDisk => mesh::lost_disk::draw(seed, self.hosts),
            Size::Buffers => buffers::draw(seed),
            Size::Storage => match seed % 4 {
                0 => clones::draw(seed),
                1 => storage::draw(seed),
                _ => damaged::draw(seed),
            },
            Size::Full if !is_mixed && seed % 60 == 59 => outage::draw(seed),
            Size::Full | Size::Short if !is_mixed && seed.is_multiple_of(3) => combined::draw(seed),
            Size::Full | Size::Short => mesh::draw(seed, self.size, self.hosts, self.older.as_deref()),
        }
    }

    /// Every fifth long plan is simulated on slow links anyway, every seventh with slow CPUs, every fourth with stalls, and
    /// every eleventh with replacements.
    fn add_trouble(&self, mut draft: Draft) -> Result<Draft> {
        let (seed, is_long) = (draft.seed, self.size == Size::Full && self.hosts == Hosts::Simulated);
        let is_drawn = |every: u64| is_long && seed.is_multiple_of(every);
        if self.slow.links || is_drawn(5) {
            links::slow_down(&mut draft)?;
        }
        if self.slow.cpus || is_drawn(7) {
            cpus::slow_down(&mut draft)?;
        }
        if self.slow.stalls || is_drawn(4) {
            stalls::add(&mut draft)?;
        }
        if self.slow.replacements || is_drawn(11) {
            replacements::add(&mut draft)?;
        }
        Ok(draft)
    }
}
