//! Says why publishes wait under `--when-alone wait`, and what ends that: in the log, and to `bruit doctor`.

use std::time::Duration;

use bruit_control::{Control, Time};
use bruit_gossip::{MemberState, NodeId, View};
use bruit_wire::human::counted;

use super::Replication;

/// Any start or change of replica makes publishes wait for a moment.
const NOTICEABLE: Duration = Duration::from_secs(2);
/// How many nodes are named.
const NAMED_MAX: usize = 3;

/// A time in which publishes wait.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wait {
    since: Time,
    is_logged: bool,
}

impl Replication {
    /// For how long publishes have had to wait, and why. The first sentence lacks its subject.
    pub fn waiting(&self) -> Option<(Duration, String)> {
        let (view, state) = (self.mesh.view(), self.state.lock());
        let wait = state.wait.filter(|wait| wait.is_logged)?;
        Some((self.clock.now().saturating_sub(wait.since), self.why_publishes_wait(&state.control, &view)))
    }

    pub(super) fn tell_wait(&self, wait: &mut Option<Wait>, control: &Control, view: &View) {
        let (commits, now) = (self.broker.commits(), self.clock.now());
        let waits = commits.for_policies.is_on() || commits.outbox.for_replica.is_on();
        // A node that refuses publishes says so, and one that only serves lookups gets none.
        let is_lookup =
            view.member(view.me()).and_then(|me| me.about.as_ref()).is_some_and(|it| it.tcp_port == 0);
        if !waits || is_lookup || self.broker.intake().health().is_err() {
            if wait.take().is_some_and(|wait| wait.is_logged) && !control.is_stopping() {
                tracing::info!("publishes wait no longer");
            }
            return;
        }
        let wait = wait.get_or_insert(Wait { since: now, is_logged: false });
        if !wait.is_logged && now >= wait.since + NOTICEABLE + self.extra_time() {
            wait.is_logged = true;
            tracing::warn!("this node {}", self.why_publishes_wait(control, view));
        }
    }

    fn why_publishes_wait(&self, control: &Control, view: &View) -> String {
        let otherwise = "To acknowledge on one disk instead, start this node with --when-alone accept";
        let nodes = Vec::from_iter(control.possible_replicas());
        if self.broker.commits().for_policies.is_on() || nodes.is_empty() {
            return format!(
                "lets publishes wait, since it is new and has not reached its mesh. They go on once it reaches a node that it \
                 is to join. {otherwise}"
            );
        }

        let mut named =
            Vec::from_iter(nodes.iter().take(NAMED_MAX).map(|node| self.state_of(*node, control, view)));
        if nodes.len() > NAMED_MAX {
            named.push(format!("and {}", counted((nodes.len() - NAMED_MAX) as u64, "more node")));
        }
        let is_absent = |node: &&NodeId| view.member(**node).is_some_and(|it| !it.is_live());
        let if_gone = match Vec::from_iter(nodes.iter().filter(is_absent))[..] {
            [only] if nodes.len() == 1 => {
                format!(", or, only if it is gone for good, after bruit members --forget {only}")
            }
            ref absent if absent.len() == nodes.len() => {
                ", or, only if all are gone for good, after bruit members --forget for each of them"
                    .to_owned()
            }
            _ if !self.mesh.members().has_settled() => {
                ", or, only if all are gone for good, after `bruit leave` on its host".to_owned()
            }
            _ => String::new(),
        };
        format!(
            "lets publishes wait, since too few nodes take their copies: {}. They go on once a node takes them{if_gone}. \
             {otherwise}",
            named.join(", ")
        )
    }

    fn state_of(&self, node: NodeId, control: &Control, view: &View) -> String {
        let state = match view.member(node).map(|member| member.state) {
            None => "has not been heard of since this node started",
            Some(MemberState::Down) => "is down or cut off",
            Some(MemberState::Left) => "had stopped before this node started, and may be running again",
            Some(_) if view.storage(node).is_some_and(|disk| disk.has_failed) => "has a disk that fails",
            Some(_) if control.is_out_of_room(node) => "has too little disk space for them",
            Some(_) => "does not confirm them",
        };
        format!("{} {state}", self.mesh.members().label(node))
    }
}
