//! Every reason for which a check lets pass what looks wrong, and a count of how often each was needed. Pure.
//!
//! A check first asks whether a case looks wrong, and only then for an [`Excuse`]. So the [`Tally`] shows what each excuse
//! hides, and a check that is excused nearly always stands out. A deadline is no excuse: it is part of what is promised.
//!
//! `sim/INVARIANTS.md` says why each excuse is sound.

use std::{collections::BTreeMap, fmt};

use serde::Serialize;

/// Why something that looks wrong is not held against the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[non_exhaustive]
pub enum Excuse {
    // Of the count of losses.
    /// The message may have been in its channel when that was emptied or deleted.
    Removed,

    // Of the audit.
    /// Only one copy of the message was asked for.
    OneCopy,
}

/// How many cases each check has judged, and how many of them each excuse has let pass.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Tally(BTreeMap<&'static str, Counts>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
struct Counts {
    /// Includes those that were excused.
    judged: u64,
    excused: BTreeMap<Excuse, u64>,
}

impl Tally {
    /// Count `cases` that a check has looked at, whatever came of them. A check is named as in a report's `failed`.
    pub fn judge(&mut self, check: &'static str, cases: u64) {
        self.0.entry(check).or_default().judged += cases;
    }

    /// Count `cases` that would have failed a check but for an excuse.
    pub fn excuse(&mut self, check: &'static str, excuse: Excuse, cases: u64) {
        if cases > 0 {
            *self.0.entry(check).or_default().excused.entry(excuse).or_default() += cases;
        }
    }

    /// Add the counts of another run, or of another part of this one.
    pub fn add(&mut self, other: &Self) {
        for (check, counts) in &other.0 {
            self.judge(check, counts.judged);
            for (excuse, cases) in &counts.excused {
                self.excuse(check, *excuse, *cases);
            }
        }
    }
}

/// A table with a line for each check.
impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:15} {:>9} {:>8}  BY", "CHECK", "JUDGED", "EXCUSED")?;
        for (check, Counts { judged, excused }) in &self.0 {
            let total: u64 = excused.values().sum();
            let each = Vec::from_iter(excused.iter().map(|(excuse, cases)| format!("{excuse:?} {cases}")));
            let line = format!("{check:15} {judged:9} {total:8}  {}", each.join(", "));
            writeln!(f, "{}", line.trim_end())?;
        }
        Ok(())
    }
}
