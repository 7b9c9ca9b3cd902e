//! Carries out the commands that have only a time: each takes effect at the messages that were stamped then.
//!
//! Every deletion of an `#ephemeral` name comes here. So do the names and orders in catalogues that 0.1.0 and 0.2.0 have stored, which
//! have no positions, and which an upgraded mesh still spreads.
//!
//! News that comes within a second is carried out as it stands. It is *late* if this node was stopped or cut off, or gossip has
//! lost it: see [`lateness`](crate::membership::lateness). The node has accepted messages meanwhile:
//!
//! ```text
//! time       ------------------------------------------------------------------------>
//! the mesh            deletes the channel        creates it again
//! this node     m1    |          m2              |          m3          hears of both
//! ```
//!
//! | it hears late of | what it does | in |
//! |---|---|---|
//! | a creation | The channel is *owed* m3, and is backdated to get it | [`creations`] |
//! | an emptying, or a topic's deletion | m1 goes. m2 and m3 were acknowledged later, and stay with their topic | [`removals`] |
//! | a channel's deletion | The channel goes with all three | [`removals`] |
//! | both, so the channel was *made again* | m1 goes, and the old channel stands for the new one. It keeps m2 as well, and knows what is finished | [`removals`] |

mod creations;
mod removals;

pub(crate) use self::{
    creations::{NewChannels, backdate, made_ms},
    removals::{delete, empty},
};
