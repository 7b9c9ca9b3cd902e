//! Repeats the barrier of a policy for the members that have missed it, so that they learn its [age](super::ages).

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use super::round::Round;
use crate::changes::Changes;

const INTERVAL: Duration = Duration::from_secs(1);

/// Sends nothing while every live member has been told.
pub(crate) async fn run(changes: Arc<Changes>) {
    loop {
        if changes.untold.lock().is_empty() {
            changes.has_untold.notified().await;
        }
        sleep(INTERVAL).await;
        remind(&changes);
    }
}

fn remind(changes: &Arc<Changes>) {
    let core = &changes.core;
    let view = core.view();
    let now = core.now().elapsed;
    let others = || view.members().iter().filter(|it| it.peer.id != core.id());

    for member in others().filter(|it| it.is_live()) {
        let id = member.peer.id;
        changes.untold.lock().see(id, member.peer.generation, now);
        let missed = changes.untold.lock().missed_by(id, now);
        if let Some(subject) = missed {
            drop(Round::of_policies(changes, subject, |it| it.peer.id == id));
        }
    }

    let knows_members = changes.membership.has_settled()
        && changes.membership.lateness(|it, now| it.new_since(now)).is_none();
    let members = others().map(|it| it.peer.id).filter(|id| !core.state.lock().mesh.stays_written_off(*id));
    let members = Vec::from_iter(members.chain(core.unlisted().iter().map(|it| it.node)));
    changes.untold.lock().forget(knows_members.then_some(&members[..]), now);
}
