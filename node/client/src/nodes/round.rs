//! One pass over the nodes for one request: what each attempt has come to, and which result stands if none has served.

use std::{sync::Arc, time::Duration};

use bruit_wire::refusal::Code;

use super::{Node, Shared, traffic::Traffic};
use crate::error::{Error, Result};

/// How one try at one node has ended.
pub(super) enum Attempt<T> {
    Final(Result<T>),
    /// Another node may do better. If none does, this is the result.
    Failed(Result<T>),
    /// The same, but the node is well, and stays in use for other traffic.
    Full(Result<T>),
    /// The same, but a proxy has responded, as the error says.
    Foreign(Result<T>, Error),
    /// The node does not take the token, or cannot decide on it, as the code says. Another one may.
    TokenRefused(Result<T>, Code),
}

/// What the attempts of one round have come to so far.
pub(super) struct Round<T> {
    /// The most telling result of the nodes that have failed.
    pub(super) failed: Option<Result<T>>,
    /// The result of the last node that was full.
    pub(super) full: Option<Result<T>>,
    /// The most telling response of a proxy.
    pub(super) foreign: Option<Result<T>>,
    /// The addresses at which a proxy has responded, for [`leave_proxies`].
    pub(super) proxies: Vec<(Arc<Node>, Error)>,
    /// The nodes that have not taken the token. They are ready, so no probe tells when that ends. Like full ones, they are avoided
    /// for a while, but only once another node has taken the token: one that is wrong everywhere must not move its client.
    pub(super) refusals: Vec<(Arc<Node>, Code, Result<T>)>,
}

impl<T> Round<T> {
    pub(super) const fn new() -> Self {
        Self { failed: None, full: None, foreign: None, proxies: Vec::new(), refusals: Vec::new() }
    }

    /// Whether a node is not worth a wait. A refusal that is already in hand should not wait for a node that will probably fail.
    pub(super) fn skips(&self, node: &Node, time_left: Duration) -> bool {
        // Each of them may have waited for an authorisation server.
        let undecided = self.refusals.iter().filter(|(_, code, _)| *code == Code::AuthUnavailable).count();
        node.is_out_of_reach()
            || (node.has_failed() && (self.full.is_some() || !self.refusals.is_empty()))
            || (node.is_down() && matches!(self.foreign, Some(Ok(_))))
            || (undecided > 1 && time_left.is_zero())
    }

    /// A node has served the request, so the fault lay with the proxies and nodes that have refused it.
    pub(super) fn blame_others(self, shared: &Shared, traffic: Traffic) {
        leave_proxies(shared, self.proxies);
        for (node, code, _) in self.refusals {
            if !node.is_avoided_for(traffic) {
                let (server, code) = (node.server(), code.name());
                tracing::info!(
                    "avoiding the node at {server}: it says {code} to a token that another one takes"
                );
            }
            node.avoid(traffic);
        }
    }

    /// The result of a request that no node has served. `None` asks for another round, as even the last does if it tried no node.
    pub(super) fn verdict(self, is_last: bool) -> Option<Result<T>> {
        // If all are full or refuse the token, the application has to hear that. Further rounds would add to their load.
        if matches!(self.full, Some(Ok(_))) {
            return self.full;
        }
        // A node that has decided on the token says more than one that could not.
        let refusal = self.refusals.into_iter().min_by_key(|(_, code, _)| *code == Code::AuthUnavailable);
        if let Some((_, _, result)) = refusal {
            return Some(result);
        }

        let failure = match self.foreign {
            // Proxies that all refuse a request would do so again.
            Some(result) if self.failed.is_none() && self.full.is_none() => return Some(result),
            // An address that is down may stay so for days, and must not hold up every refusal until then.
            Some(Ok(page)) => return Some(more_telling(self.failed, Ok(page))),
            Some(error) => Some(more_telling(self.failed, error)),
            None => self.failed,
        };
        self.full.or(failure).filter(|_| is_last)
    }
}

/// Fail the addresses at which a proxy has responded. A proxy may refuse one request alone, for its path, its token or its
/// content. So call this only once the same request has reached a node elsewhere.
pub(super) fn leave_proxies(shared: &Shared, proxies: Vec<(Arc<Node>, Error)>) {
    for (node, why) in proxies {
        node.set_blocked(true);
        shared.note_failure(&node, Some(&why));
    }
}

/// The result that tells a caller more. A refusal says more than silence.
pub(super) fn more_telling<T>(earlier: Option<Result<T>>, later: Result<T>) -> Result<T> {
    earlier.filter(|it| it.is_ok() || later.is_err()).unwrap_or(later)
}
