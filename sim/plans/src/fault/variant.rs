//! The verbs that have no [`Kind`] of their own. Pure.
//!
//! Programs may match `Kind` in full, so it cannot grow. A new verb gets a row here, and counts as the kind that it is most like.
//! It inherits that kind's clauses and what the checks allow for it. Code that has to tell them apart asks for the [`Variant`].

use super::kind::{KINDS, Kind};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Variant {
    Declare,
    Set,
    Promote,
    Throttle,
    SlowCpu,
    /// A `destroy` after SIGTERM.
    Replace,
}

const VARIANTS: [(&str, Kind, Variant); 6] = [
    ("declare", Kind::Import, Variant::Declare),
    ("set", Kind::Import, Variant::Set),
    ("promote", Kind::Import, Variant::Promote),
    ("throttle", Kind::Delay, Variant::Throttle),
    ("slow-cpu", Kind::Delay, Variant::SlowCpu),
    ("replace", Kind::Destroy, Variant::Replace),
];

/// Every verb of a plan's faults.
pub fn verbs() -> impl Iterator<Item = (&'static str, Kind, Option<Variant>)> {
    let variants = VARIANTS.map(|(verb, kind, variant)| (verb, kind, Some(variant)));
    KINDS.into_iter().map(|(verb, kind)| (verb, kind, None)).chain(variants)
}

impl Variant {
    /// What happens to its target, as the end of a sentence.
    pub(super) const fn predicate(self) -> &'static str {
        match self {
            Self::Declare => "is declared",
            Self::Set => "gets another policy",
            Self::Promote => "has its scheduled messages promoted",
            Self::Throttle => "has a slow link",
            Self::SlowCpu => "is short of CPU",
            Self::Replace => "is stopped and replaced",
        }
    }

    /// What a client should do about it.
    pub(super) const fn advice(self) -> &'static str {
        match self {
            Self::Declare | Self::Set => "The new policy also applies to messages that are waiting.",
            Self::Promote => "Scheduled messages and retries come early.",
            Self::Throttle => "OK is late, and so are the messages of other nodes. Allow 5 s for a publish.",
            Self::SlowCpu => "The more the node is asked, the later it responds. Back off before a retry.",
            Self::Replace => "Reconnect to another node, and look up nodes again from time to time.",
        }
    }
}
