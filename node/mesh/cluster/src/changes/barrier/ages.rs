//! Tells a node whether it has followed a policy in time, and if not, how long ago that was changed.
//!
//! A stamp cannot say that. Its clock may be wrong, and after one fast clock all stamps stay ahead for a while.
//!
//! ```text
//!  the node that was asked                      each member
//!   changes  |                                      |
//!            | --------------- News --------------> | follows, and notes the time T
//!            | <------------ Followed ------------- |
//!            | --------------- Ages --------------> | the change was made at T - age, or later
//! ```
//!
//! The age is read after T, so a delay on the way only makes the change seem older. Both nodes use only their monotonic clocks.
//! A member that has missed the barrier gets a [reminder](super::reminders), and so does one that restarts soon after it.

use bruit_delivery::queue::dropped::DropPolicy;
use bruit_gossip::{Peer, PolicyHistory};
use bruit_policy::{is_route, plain_key};
use bruit_wire::NodeMs;

use crate::{
    changes::{
        Changes,
        barrier_messages::{encode, receive},
        channel_ages::ToldAge,
        policy_changes::Dates,
        untold::{Age, Subject},
    },
    membership::lateness::NEW_FOR_MS,
    transport::quic::PeerStream,
};

/// Note that policies have just been set here, each given by its pattern and key. The view has to show them.
pub(crate) fn note_own<'a>(changes: &Changes, policies: impl Iterator<Item = (&'a str, &'a str)>) {
    // The removal of a route needs no date. A retraction has the stamp of the route, which would then count as followed in time.
    let view = changes.core.view();
    let policies = policies.filter(|(pattern, key)| !is_route(key) || view.policy(pattern, key).is_some());
    let dates = policies.map(|(pattern, key)| {
        let stamp = changes.core.state.lock().mesh.policy_changed_ms(pattern, key);
        ((pattern.to_owned(), key.to_owned()), Dates { changes: Vec::from_iter(stamp), made: None })
    });
    for (name, set_ms) in changes.date_changes(dates.collect()) {
        changes.untold.lock().add(name, set_ms, changes.core.now().elapsed);
        changes.has_untold.notify_one();
    }
}

/// At the start of a node that has never met its mesh: note the policies on its disk. Nobody else can know that it was away.
pub(crate) fn note_saved(changes: &Changes) {
    let view = changes.core.view();
    if changes.membership.lateness(|it, now| it.new_since(now)).is_none() {
        return;
    }
    for policy in
        view.policies().filter(|it| is_route(&it.key) || DropPolicy::named(plain_key(&it.key)).is_some())
    {
        let first =
            view.policy_history(&policy.pattern, &policy.key).beyond(&PolicyHistory::default()).next();
        let name = (policy.pattern.clone(), policy.key.clone());
        changes.untold.lock().add_earlier(name, first.unwrap_or(policy.set_ms), NEW_FOR_MS);
    }
}

/// Answer a member that has said that it follows.
pub(super) async fn tell(
    changes: &Changes,
    member: Peer,
    stream: &mut PeerStream,
    subject: &Subject,
    in_time: bool,
) {
    let ages = changes.untold.lock().tell(
        (member.id, member.generation),
        subject,
        in_time,
        changes.core.now().elapsed,
    );
    if !ages.is_empty() {
        // A node that gets no age goes by its last contact.
        drop(stream.send(&encode(&ages)).await);
    }
}

/// Take that answer. This node has followed the news at `followed_ms`, and has said so since.
pub(crate) async fn hear(changes: &Changes, stream: &mut PeerStream, followed_ms: NodeMs) {
    let core = &changes.core;
    let Ok(ages) = receive::<Vec<Age>>(stream).await else { return };
    let moment = |age_ms| {
        core.broker.late_news().moment_before(ToldAge { age_ms, since_ms: followed_ms }.now_ms(core))
    };
    let dates =
        ages.into_iter().map(|it| (it.name, Dates { changes: it.changes, made: it.age_ms.map(moment) }));
    changes.hear_dates(dates.collect());
}
