//! Holds a channel to its policies `rate` and `concurrency` in the whole mesh.
//!
//! The limits apply where messages leave their owners. For each channel one node, chosen by hash, is the [`coordinator`]. It has
//! the only token bucket and the only count of permits, in a pure [`ledger`]. Each part of the channel that has messages to deliver
//! has a [`keeper`], which tells the coordinator what it needs, by a [`route`] that works.
//!
//! ```text
//!  owner A: channel <- keeper --- Demand --->
//!                             <-- Grant  ----   coordinator: ledger
//!  owner B: channel <- keeper <------------->
//! ```
//!
//! Consumers take no part. They reach every owner, so a slow one leaves nothing unused. A channel without messages
//! costs nothing. Nothing is stored or gossiped but the last delivery under a [slow](ledger::is_slow) rate.
//!
//! **Invariants:** a permit is granted again only once its last holder has said that it is free, or has been silent for longer than
//! it may use it. After a change, none is granted before a [`roll_call`] has found every running job. A keeper without a coordinator has no share. Two coordinators, as in a partition, each grant the full limits.

mod coordinator;
mod keeper;
mod ledger;
mod messages;
mod roll_call;
mod route;

use std::sync::Arc;

use bruit_broker::Broker;
use bruit_cluster::{MeshHandle, framed::Framed};
use bruit_env::{Env, exit::Exiting};
use bruit_wire::peer::Purpose;

use self::{coordinator::Coordinator, messages::FRAME_MAX};

/// Have this node ask for shares and grant them, until `exit`.
pub fn start(env: &Env, broker: &Arc<Broker>, mesh: &MeshHandle, exit: &Exiting) {
    let coordinator = Arc::new(Coordinator::new(env, broker, mesh, exit));

    // The coordinator keeps the mesh alive, so the mesh must not keep it alive: a node that has ended releases its sockets.
    let serving = Arc::downgrade(&coordinator);
    mesh.transport().serve_bulk(
        Purpose::Throttle,
        Arc::new(move |from, stream| {
            if let Some(coordinator) = serving.upgrade() {
                coordinator.serve(from, Framed::over(stream, FRAME_MAX));
            }
        }),
    );

    env.spawn_until(exit, Arc::clone(&coordinator).follow_members());
    env.spawn_until(exit, async move {
        loop {
            for channel in coordinator.broker.throttled_channels().await {
                coordinator.spawn(keeper::keep(Arc::clone(&coordinator), channel));
            }
        }
    });
}
