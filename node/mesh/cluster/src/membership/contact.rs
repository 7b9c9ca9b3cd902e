//! Tells [`Joining`](crate::membership::joining::Joining) whom this node is in touch with.

use bruit_gossip::{Event, Member, Now, Seniority};

use super::{Membership, joining::Stage};

/// How long a member that has come may take to say whether it is new, ms.
const INTRODUCED_MS: u64 = 10_000;

/// Note when this node loses touch with others, and gets in touch again.
pub(crate) fn hear(membership: &Membership, event: &Event) {
    let core = &membership.core;
    let down_since = match event {
        Event::Up(peer) => {
            let view = core.view();
            let before = view.member(peer.id);
            if let Some(pool) =
                core.pool.as_ref().filter(|_| before.is_some_and(|it| it.peer.generation != peer.generation))
            {
                pool.doubt(peer);
            }
            membership.silent.lock().remove(&peer.id);
            before.filter(|was| !was.is_live()).map(|was| was.since_ms).or_else(|| {
                let was = core.unlisted().into_iter().find(|it| it.node == peer.id)?;
                Some(core.now().wall_ms.minus(was.down_for_ms))
            })
        }
        Event::Revived(_) => {
            if let Some(pool) = &core.pool {
                pool.check_links();
            }
            Some(core.now().wall_ms)
        }
        Event::Suspected(_) => return membership.lateness(|it, now| it.suspect(now)),
        _ => return,
    };
    membership.lateness(|it, now| it.met(now, down_since));
}

/// Note that this node has the names of the members that it has met.
pub(crate) fn got_names(membership: &Membership, now: Now) {
    let view = membership.core.view();
    let mut joining = membership.joining.lock();
    // Before that stage, the view may not show those members.
    if joining.stage() == Stage::Joined && joining.lateness.new_since(now).is_some() {
        let live = view.members().iter().filter(|member| member.is_live());
        let seniority = |member: &Member| match view.storage(member.peer.id) {
            Some(storage) => storage.seniority,
            None if now.wall_ms < member.since_ms.plus(INTRODUCED_MS) => Seniority::New,
            None => Seniority::Established,
        };
        let members = Vec::from_iter(live.map(|member| (member.peer.id, seniority(member))));
        joining.lateness.hear_members(now, &members);
    }
    joining.lateness.got_names(now);
}
