//! How a keeper gets to its coordinator, which may be alive and yet out of its reach. Pure.
//!
//! A detour keeps the one ledger, and so the limits. A substitute has a ledger of its own, as the other side of a partition
//! would, so it is the last resort.

use std::time::Duration;

use bruit_gossip::NodeId;

/// How long a keeper tries detours before it takes a substitute.
const SUBSTITUTE_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Direct,
    /// This node passes the frames on.
    Via(NodeId),
    /// The first candidate within reach coordinates.
    Substitute,
}

/// A keeper's tries since it has last had a grant.
#[derive(Debug, Default)]
pub(crate) struct Tries {
    /// The coordinator, if the last try went straight to it and got no response.
    pub(crate) silent: Option<NodeId>,
    detours: usize,
    has_asked_substitute: bool,
}

/// What the keeper's node knows.
pub(crate) struct Situation<'a> {
    pub(crate) coordinator: NodeId,
    /// Whether pings to it fail. Finding that out takes much longer than one try.
    pub(crate) is_unreachable: bool,
    /// The other candidates within reach.
    pub(crate) others: &'a [NodeId],
    pub(crate) without_grant: Duration,
}

impl Tries {
    pub(crate) fn next_route(&mut self, now: &Situation<'_>) -> Route {
        let was_silent = self.silent.take() == Some(now.coordinator);
        let has_tried_enough = self.detours > 0 && now.without_grant >= SUBSTITUTE_AFTER;
        if now.is_unreachable && (now.others.is_empty() || has_tried_enough) {
            // If the substitute refuses, it still reaches the coordinator. So a detour comes next.
            if !std::mem::replace(&mut self.has_asked_substitute, true) || now.others.is_empty() {
                return Route::Substitute;
            }
        }
        if now.others.is_empty() || !(was_silent || now.is_unreachable) {
            return Route::Direct;
        }
        self.has_asked_substitute = false;
        self.detours += 1;
        Route::Via(now.others[self.detours % now.others.len()])
    }
}

#[cfg(test)]
mod tests {
    use Route::{Direct, Substitute, Via};

    use super::*;

    const A: NodeId = NodeId::new(1);
    const B: NodeId = NodeId::new(2);
    const C: NodeId = NodeId::new(3);

    /// The routes of tries that each time out after two seconds.
    fn routes(is_unreachable: bool, others: &[NodeId]) -> [Route; 6] {
        let mut tries = Tries::default();
        [0, 2, 4, 6, 8, 10].map(Duration::from_secs).map(|without_grant| {
            let route =
                tries.next_route(&Situation { coordinator: A, is_unreachable, others, without_grant });
            tries.silent = (route == Direct).then_some(A);
            route
        })
    }

    #[test]
    fn a_silent_coordinator_is_tried_through_each_other_node_and_never_replaced() {
        assert_eq!(routes(false, &[B, C]), [Direct, Via(C), Direct, Via(B), Direct, Via(C)]);
        assert_eq!(routes(false, &[]), [Direct; 6]);
    }

    #[test]
    fn an_unreachable_coordinator_is_replaced_only_if_no_detour_works() {
        assert_eq!(routes(true, &[B, C]), [Via(C), Via(B), Via(C), Substitute, Via(B), Substitute]);
        assert_eq!(routes(true, &[]), [Substitute; 6]);
    }
}
