//! Who is in the mesh, and how this node becomes and stays one of them.
//!
//! | subject | modules |
//! |---|---|
//! | Addresses | [`address`] chooses what to announce, and [`reach`] what to give to an asker |
//! | Joining | [`seeds`] contacts missing nodes, which [`discovery`] may list. [`peers`] saves the members, to [`recall`] them after a start, and [`obstacle`] says why nobody responds |
//! | Identity | [`original`] refuses a clone, and [`clones`] that run all the same find each other. A host may have been [`moved`] to another mesh |
//! | Trust | [`keys`] holds the cluster's secrets, and [`renewal`] follows an operator's certificates |
//! | Failures | The [`detector`] gives the machine its packets and time-outs, and a [`port_check`] finds a dead process. A member may be alive, yet [`unreachable`](mod@unreachable), and a [`roll_call`] shows who is in reach |
//! | Being up to date | [`exchange`] reconciles two catalogues. [`contact`] knows whose news may be held up, and [`standing`] whether to trust policies and the clock |
//! | Requests to members | [`ask`] is the general way. [`invitations`] ask for links, and a [`tombstone`] hides a producer |

pub(crate) mod address;
pub mod ask;
pub(crate) mod clones;
pub(crate) mod contact;
pub(crate) mod detector;
pub(crate) mod discovery;
pub(crate) mod exchange;
pub(crate) mod invitations;
pub mod keys;
pub(crate) mod moved;
pub(crate) mod obstacle;
pub(crate) mod original;
pub(crate) mod peers;
pub(crate) mod port_check;
pub(crate) mod reach;
pub(crate) mod recall;
pub(crate) mod renewal;
pub(crate) mod roll_call;
pub(crate) mod seeds;
pub(crate) mod standing;
pub(crate) mod tombstone;
pub(crate) mod unreachable;
