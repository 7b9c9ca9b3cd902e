//! Test your code against a simulated bruit mesh that crashes, stalls and splits.
//!
//! [`simulate`] runs a test once for each seed, and gives it a [`Mesh`] to publish to and consume from. A plan file says
//! which nodes there are and what fails. `bruit help simulating` has an example.
//!
//! The nodes are the real ones. They and your test share one thread and tokio's paused clock, so `tokio::time` and
//! `tokio::sync` work, and waiting takes no time. `tokio::net` does not work: use [`Mesh::host`].
//!
//! **Invariant:** a plan and a seed decide everything in a run.

mod host;
mod inspection;
mod mesh;
mod names;
mod network;
mod run;
mod shrink;
mod strays;
mod testing;

pub use bruit_chaos::Message;
pub use bruit_plans::report::{ChannelReport, Report};

pub use self::{
    mesh::{Mesh, Net},
    testing::simulate,
};

/// What `bruit simulate` is made of. This may change with any release.
pub mod command {
    pub use crate::{
        host::whereabouts,
        run::{Outcome, run},
        shrink::{Effort, Smallest, shrink},
        testing::simulate_adjusted,
    };
}
