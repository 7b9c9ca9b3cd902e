//! How a simulation scales a large plan down, and what it still costs.
//!
//! Many messages are *bundled*: one simulated message stands for several, and a consumer takes that many times as long
//! over it. That blurs waits. Many bytes are better *thinned*: bodies and disks shrink alike, which changes no time.
//!
//! A plan with link rates or slow CPUs is not scaled: its messages share those with gossip, which does not shrink. Nor is one with
//! buffers.

use std::time::Duration;

use super::{Mode, Plan};

/// A simulation scales a plan down to about this many messages and bytes.
const MESSAGES_MAX: u64 = 30_000;
const BYTES_MAX: u64 = 64 << 20;
/// The smallest thinned body. Below it, a record's header would take too large a share of the disk.
const THINNEST: usize = 512;

/// The CPU time of one simulated second of a node, what each other node adds to that, and the time of a delivery.
const NODE_SECOND: Duration = Duration::from_micros(500);
const PEER_SECOND: Duration = Duration::from_micros(25);
const DELIVERY: Duration = Duration::from_micros(100);

impl Plan {
    /// How many messages one simulated message stands for.
    pub fn bundle(&self) -> u64 {
        // Such a policy would count bundles.
        if !self.may_scale() || self.policies.iter().any(|it| ["max-depth", "quota"].contains(&&*it.key)) {
            return 1;
        }
        let for_bytes = self.excess_bytes().div_ceil(self.thinning_max());
        let wanted = self.messages().div_ceil(MESSAGES_MAX).max(for_bytes);

        // A bundle must not come near its timeout, and each producer has to publish several.
        let time = self.config.limits.msg_timeout.as_nanos() as u64 / 10;
        let in_time = self.consumers.iter().filter_map(|it| time.checked_div(it.takes.as_nanos() as u64));
        let several = self.producers.iter().map(|it| self.messages_of(it) / 10);
        in_time.chain(several).fold(wanted, u64::min).max(1)
    }

    /// How many times smaller a simulated body is than the plan says.
    pub fn thinning(&self) -> u64 {
        self.excess_bytes().div_ceil(self.bundle()).clamp(1, self.thinning_max())
    }

    /// How many bytes one byte on a simulated disk stands for.
    pub fn disk_scale(&self) -> u64 {
        self.bundle() * self.thinning()
    }

    fn may_scale(&self) -> bool {
        self.mode == Mode::Simulation
            && !self.has_link_rates()
            && !self.has_slow_cpus()
            && self.buffering().next().is_none()
    }

    /// How many times more bytes the plan publishes than a simulation should.
    fn excess_bytes(&self) -> u64 {
        let bytes = self.producers.iter().map(|it| self.messages_of(it).saturating_mul(it.size as u64));
        bytes.fold(0, u64::saturating_add).div_ceil(BYTES_MAX)
    }

    /// All producers share the disks, so the one with the smallest bodies decides.
    fn thinning_max(&self) -> u64 {
        let each = self.producers.iter().map(|it| {
            // Bodies from a file stay whole, and so do those that the nodes have to refuse.
            let is_padding = it.bodies.is_empty() && it.size <= self.config.limits.max_msg_size;
            if is_padding && self.may_scale() { it.size / THINNEST } else { 1 }
        });
        each.min().unwrap_or(1).max(1) as u64
    }

    /// The CPU time of one simulated run, within a factor of about three.
    pub fn cost(&self) -> Duration {
        let nodes = self.nodes.len() as u32;
        let second = (NODE_SECOND + PEER_SECOND * nodes) * nodes;
        second.mul_f64((self.warm_up() + self.length).as_secs_f64())
            + DELIVERY.mul_f64(self.deliveries() as f64)
    }
}
