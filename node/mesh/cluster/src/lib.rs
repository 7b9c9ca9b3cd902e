//! This node's part of the mesh: sockets, tasks and files around the pure state machine of `bruit-gossip`.
//!
//! | module | what it does |
//! |---|---|
//! | [`wiring`] | Puts the parts together, in [`start`] |
//! | [`policies`], [`handle`] | What the rest of the node uses, above all the [`MeshHandle`] |
//! | [`tasks`] | Drives gossip's machine, and saves what it knows |
//! | [`unused`] | Deletes the channels that nobody consumes |
//! | [`changes`] | Has the broker follow creations, removals and policies |
//! | [`membership`] | Joins the mesh, and knows who is in it |
//! | [`core`] | What those share: gossip's machine, the view and the connections |
//! | [`transport`] | Carries bytes to other nodes |
//!
//! Each imports only those below it, and a test checks that. `core`, `membership`, `changes` and `unused` each keep their state in a
//! struct of that name, which has those below it as fields. A function takes the lowest one that has all it needs.
//!
//! **Invariants:** gossip never creates a topic. Nothing here runs per message. No await holds the machine's lock.

mod changes;
mod core;
mod handle;
mod membership;
pub mod policies;
mod tasks;
mod transport;
pub mod unused;
mod wiring;

pub use self::{
    changes::{
        barrier::commands::{Creation, Removal, Removed},
        defaults,
        former_bindings::{former_binding, former_bindings},
        late_routes::LateRoutes,
        out_of_reach::Partition,
        pushes::pushed_channels,
    },
    core::{Namesake, report::MeshReport},
    handle::{
        MeshHandle,
        limits::MeshLimit,
        parts::{ClusterKeys, Departures, Members, MeshPolicies, Names, Notes, Questions, Status, Transport},
    },
    membership::{
        address::{Choice, first_address, serves_own_host_only},
        ask,
        keys::{self, KeysError},
        obstacle::Obstacle,
        peers::has_had_no_peer,
        reach::Vantage,
        renewal::check_certificates,
        seeds::{GOSSIP_PORT, JoinError},
        unmet::Unmet,
    },
    transport::{
        bulk::{BulkStream, RecvHalf, SendHalf},
        fan_out, framed, pacing, patience,
    },
    wiring::{MeshReady, Opening, Started, error::MeshError, start},
};
