//! When a policy's value has changed.
//!
//! A note replaces the one before, and its stamp says only when the policy was last set. A node that hears of it late has to make
//! up for the time since the first change that it missed. So the note lists the times of changes, unless its stamp is the only one:
//!
//! ```text
//! alice @1767145656000,1767149256000      behind who set it
//! ```

use std::collections::BTreeSet;

use bruit_wire::MeshMs;

const MARKER: &str = " @";
/// The length of a time in milliseconds.
const DIGITS: usize = 13;
/// The room that a list with one time takes.
pub(super) const ROOM_MIN: usize = MARKER.len() + DIGITS;
const TIMES_MAX: usize = 4;

/// The times at which a policy has got another value or was unset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyHistory(BTreeSet<MeshMs>);

impl PolicyHistory {
    /// The history of a policy that was set once.
    pub(crate) fn at(time_ms: MeshMs) -> Self {
        Self(BTreeSet::from([time_ms]))
    }

    /// Return when the policy got its present value.
    #[must_use]
    pub fn last(&self) -> Option<MeshMs> {
        self.0.last().copied()
    }

    /// Return the changes that are not among the `known` ones, the earliest first.
    pub fn beyond<'a>(&'a self, known: &'a Self) -> impl Iterator<Item = MeshMs> {
        self.0.difference(&known.0).copied()
    }

    /// Whether it lists a change at this time.
    #[must_use]
    pub fn contains(&self, time_ms: MeshMs) -> bool {
        self.0.contains(&time_ms)
    }

    pub(super) fn has_changed(&self) -> bool {
        self.0.len() > 1
    }

    pub(super) fn with(mut self, time_ms: MeshMs) -> Self {
        self.0.insert(time_ms);
        self
    }

    pub(super) fn map(&self, change: impl Fn(MeshMs) -> MeshMs) -> Self {
        Self(self.0.iter().copied().map(change).collect())
    }

    /// Split the end of a note into who set it, and the list if it has one.
    pub(super) fn split_off(text: &str) -> (&str, Option<Self>) {
        let time = |digits: &str| digits.parse().ok().map(MeshMs).filter(|_| digits.len() == DIGITS);
        let split = text
            .rsplit_once(MARKER)
            .and_then(|(by, list)| Some((by, Some(Self(list.split(',').map(time).collect::<Option<_>>()?)))));
        split.unwrap_or((text, None))
    }

    /// The list in at most `room` bytes: the first time, which new nodes need, and the latest ones.
    pub(super) fn to_text(&self, room: usize) -> String {
        let fitting = TIMES_MAX.min(1 + room.saturating_sub(ROOM_MIN) / (1 + DIGITS));
        let latest = self.0.iter().skip(1 + self.0.len().saturating_sub(fitting));
        let times = self.0.first().into_iter().chain(latest).map(|MeshMs(time)| format!("{time:0DIGITS$}"));
        format!("{MARKER}{}", Vec::from_iter(times).join(","))
    }
}
