//! How far the view and the broker have followed changes.
//!
//! Each change gets a number. The task that follows reads the latest number *before* it looks at the state, and raises its own
//! to that afterwards. So whoever sees it reach the number of a change knows that the change was included.
//!
//! | a change of | is numbered by | and followed by | up to |
//! |---|---|---|---|
//! | this node's topics | the broker | the view | `shown_changes` |
//! | the catalogue, ahead of gossip | `news_heard` | the broker's queues | `news_followed` |
//! | the view | `views_shown` | the broker's policies | `policies_followed` |
//!
//! When the gossip task ends, it raises `shown_changes` and `news_followed` to the maximum, so that nobody waits for it.

use std::sync::atomic::AtomicU64;

use bruit_env::Rising;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Progress {
    /// Rises whenever the mesh has noticed a change of this node's own topics or channels.
    pub(crate) own_changes: Rising,
    /// The number of the latest change of this node's topics that readers of the view see.
    pub(crate) shown_changes: Rising,

    /// How many pieces of news peers have brought ahead of gossip.
    pub(crate) news_heard: AtomicU64,
    /// How many of them the broker has followed.
    pub(crate) news_followed: Rising,

    /// Rises with each new view, and whenever readers have another reason to look again.
    pub(crate) views_shown: Rising,
    /// How many views had been shown when the broker last got the policies.
    pub(crate) policies_followed: Rising,

    /// Rises to 1 once the broker has the mesh's time, or this node's first attempts have found none.
    pub(crate) clock_checked: Rising,
}
