//! Has members respond by datagram, which proves that they are in reach now. Gossip says only that they were.

use std::time::Duration;

use bruit_gossip::NodeId;

use crate::{core::Core, transport::pacing::Delay};

/// So many members are called in one step. More responses at once could overflow the socket's buffer.
const CALLED: usize = 64;
const STEP: Duration = Duration::from_millis(250);
/// Further steps, for lost packets and far peers.
const SPARE_STEPS: usize = 8;

/// Call until the number of `nodes` that have responded `is_enough`, and return whether it was. This node may be among them.
pub(crate) async fn call(core: &Core, nodes: &[NodeId], is_enough: impl Fn(usize) -> bool) -> bool {
    let peers = core.view().members().iter().filter(|it| it.is_live() && it.peer.id != core.id()).count();
    core.state.lock().mesh.begin_roll_call();
    for _ in 0..peers / CALLED + SPARE_STEPS {
        core.with_mesh(|mesh, _| mesh.call_roll(CALLED));
        core.pacing.wait(Delay::of(STEP)).await;

        let is_present = |id: &&NodeId| **id == core.id() || core.state.lock().mesh.is_present(**id);
        if is_enough(nodes.iter().filter(is_present).count()) {
            return true;
        }
    }
    false
}
