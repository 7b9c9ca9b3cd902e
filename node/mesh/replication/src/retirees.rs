//! The owners that are being drained or have just retired. Their replicas keep their finished messages in their place, for the
//! channels of nodes that have yet to join.

use std::{collections::BTreeMap, time::Duration};

use bruit_broker::Broker;
use bruit_cluster::MeshHandle;
use bruit_control::{Control, Time};
use bruit_gossip::{NodeId, View};

/// For how long an owner counts after it has gone.
const KEPT_FOR: Duration = Duration::from_millis(Broker::FOR_STRANGERS_MS);

/// Since when each of them has been seen to be gone. A restart begins that time anew, but the messages have an age limit too.
#[derive(Default)]
pub(super) struct Retirees(BTreeMap<NodeId, Time>);

impl Retirees {
    /// Tell the broker who they are now, and keep an eye on their copies.
    pub(super) fn review(
        &mut self,
        now: Time,
        control: &mut Control,
        broker: &Broker,
        mesh: &MeshHandle,
        view: &View,
    ) {
        let draining =
            view.members().iter().filter(|it| it.about.as_ref().is_some_and(|about| about.draining));
        // The control knows of an owner before its first messages come, which reclaim might drop at once.
        let owners = broker.replicas().owners().into_iter().map(NodeId::new).chain(control.notable_owners());
        let retired = owners.filter(|id| {
            // The news that it has retired may come after the news that it is gone. Only its write-off outlasts a restart,
            // so a node that users have forgotten counts too.
            view.member(*id).is_none_or(|it| !it.is_live())
                && (self.0.contains_key(id) || mesh.departures().was_written_off(*id))
        });

        let gone_since = |id| match view.member(id) {
            Some(member) if member.is_live() => now,
            _ => self.0.get(&id).copied().unwrap_or(now),
        };
        self.0 = draining.map(|it| it.peer.id).chain(retired).map(|id| (id, gone_since(id))).collect();

        let recent = self.0.iter().filter(|(_, since)| now < **since + KEPT_FOR);
        let recent = Vec::from_iter(recent.map(|(id, _)| *id));
        broker.late_news().note_retirees(recent.iter().map(|id| id.bits()).collect());
        // A late channel may turn their finished messages into a backlog at any time.
        recent.into_iter().for_each(|id| control.survey_again(id));
    }
}
