//! What `damage` hits, and how: `with flipped=finished`, or `with unreadable=control crash`. Pure.

use std::fmt;

/// The default is what `damage` does without the clause.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Aim {
    pub part: Part,
    /// Whether the whole block fails to be read. Otherwise one bit flips.
    pub is_unreadable: bool,
    /// Whether the node is killed at that moment. Only a start reads anything but messages.
    pub crashes: bool,
}

/// A kind of record, or another part of a journal.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    #[default]
    Messages,
    Finished,
    Requeued,
    Redelivered,
    Control,
    Index,
    Front,
    Checkpoint,
}

const PARTS: [(&str, Part); 8] = [
    ("messages", Part::Messages),
    ("finished", Part::Finished),
    ("requeued", Part::Requeued),
    ("redelivered", Part::Redelivered),
    ("control", Part::Control),
    ("index", Part::Index),
    ("front", Part::Front),
    ("checkpoint", Part::Checkpoint),
];

impl Aim {
    /// Read the words after `with`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let before_crash = text.strip_suffix(" crash");
        let (how, name) = before_crash.unwrap_or(text).split_once('=')?;
        let (_, part) = PARTS.into_iter().find(|(known, _)| *known == name)?;
        let aim = Self { part, is_unreadable: how == "unreadable", crashes: before_crash.is_some() };
        (aim.is_unreadable || how == "flipped").then_some(aim)
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(PARTS.iter().find(|(_, part)| part == self).map_or("", |(name, _)| name))
    }
}

/// The whole clause, with a space before it.
impl fmt::Display for Aim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::default() {
            return Ok(());
        }
        let how = if self.is_unreadable { "unreadable" } else { "flipped" };
        write!(f, " with {how}={}{}", self.part, if self.crashes { " crash" } else { "" })
    }
}
