//! What a node can do that the last release cannot. This is where 0.8.0 meets 0.7.0.
//!
//! A node announces its capabilities in its status. Code asks for one, and never for a version.
//!
//! **Once no member can run 0.7.0,** move the bits of [`Capability`] into [`COMMON`], and delete what the compiler then names. Raise
//! the versions in `gossip/src/mesh/outdated.rs`. These can go too, although they ask for no capability:
//!
//! | where | what 0.7.0 does |
//! |---|---|
//! | `gossip/src/view.rs`, `admission` | It does not say whom it serves |
//! | `gossip/src/mesh/exchange.rs`, `IMPLIED_CHANNELS` | It lists all channels for a peer that does not send this |
//! | `gossip/src/catalogue/temporary.rs`, `Rememberers` | It remembers deleted auto-delete queues for a week or longer, so all nodes do beside it |
//! | `gossip/src/replay.rs` | It may seal a packet twice, with a short and a long generation |
//! | `node/mesh/cluster/src/changes/deletion_news.rs` | It sends deletions this way while it remembers a member of 0.2.0 |
//! | `node/mesh/homes/src/messages.rs`, `Backlogs` | It asks this while it lacks a peer's status |
//! | `node/mesh/replication/control/src/inbound.rs`, `Offer::owners` | It offers several owners on one stream to such a peer |
//! | `wire/src/replication.rs`, `Frame::Audit` and `rechecks` | It asks for whole lists of messages, and sends no others |
//! | `node/mesh/relay/src/resume/messages.rs` | It may open a link without `listening` |
//! | `node/api/rest`, `only` in the responses of `/messages` | Its commands fail without it |
//! | `node/ops/watch/src/watch/tiles.rs`, `lacks_nodes` | Its wall may stay open through an upgrade, and reads this |
//! | `sim/plans/src/plan/homes.rs`, `sim/plans/src/audit/departures.rs` | The checks expect less of a plan that has its binary |
//! | `node/cli/tools/src/operate/upgrade.rs` | `bruit config check` asks it what the upgrade changes |
//! | `node/settings/src/auth.rs`, `take_removed` | It has settings that are now refused with their remedy |

/// Something that not every member can do. The values are bit positions on the wire, and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    /// It gives topics with `order` or `dedupe` a home, and votes on homes.
    ImpliedHomes = 33,
    /// It looks for the messages that a node has left behind as it stopped.
    LeftBehind = 34,
    /// It follows the bindings of AMQP's exchanges, and takes messages for exclusive queues.
    Amqp = 35,
}

/// The bits of what every member can do. They have to be announced: 0.7.0 takes a peer without them for one that knows no
/// positions, and then empties and deletes by the clock, which can lose messages.
const COMMON: u64 = 0xc9df_ffff;

/// A set of capabilities. It may contain some that this version does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capabilities(u64);

impl Capabilities {
    /// What this node announces.
    pub const OWN: Self =
        Self(COMMON).with(Capability::ImpliedHomes).with(Capability::LeftBehind).with(Capability::Amqp);

    /// Whether the set contains `capability`.
    #[must_use]
    pub const fn has(self, capability: Capability) -> bool {
        self.0 & (1 << capability as u8) != 0
    }

    const fn with(self, capability: Capability) -> Self {
        Self(self.0 | (1 << capability as u8))
    }

    #[must_use]
    pub const fn from_bytes(bytes: [u8; 8]) -> Self {
        Self(u64::from_le_bytes(bytes))
    }

    #[must_use]
    pub const fn to_bytes(self) -> [u8; 8] {
        self.0.to_le_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bit_that_the_last_release_asks_for_is_announced() {
        let asked = (0..=20).chain([22, 23, 24, 27, 30, 31]);
        assert_eq!(asked.fold(0, |all, bit| all | 1 << bit), COMMON);
        assert_eq!(Capabilities::OWN.0 & COMMON, COMMON);
    }
}
