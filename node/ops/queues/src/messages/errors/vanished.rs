//! Dead letters whose last delivery was never answered. No application has said why, so their cause is put into words.

use std::ops::Range;

use bruit_delivery::dead_letters::Cause;
use bruit_wire::MessageId;
use serde::{Deserialize, Serialize};

/// Neighbouring letters that have died that way.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Vanished {
    /// What their ids begin with.
    tag: u16,
    numbers: Range<u64>,
    /// The name of their cause.
    died: String,
    died_ms: u64,
}

/// The error of a letter that has `died` of the cause with this name, if that means that nobody answered.
pub(crate) fn vanished_text(died: &str) -> Option<&'static str> {
    match Cause::ALL.into_iter().find(|cause| cause.name() == died)? {
        Cause::TimedOut => Some("the worker vanished or hung: its lease ran out without an answer"),
        Cause::ConnectionLost => Some("the worker vanished: the connection to it was lost without an answer"),
        Cause::Requeued | Cause::Expired | Cause::TooMany => None,
    }
}

impl Vanished {
    /// `None` for another kind of death.
    pub(super) fn new(tag: u16, numbers: Range<u64>, death: Option<(Cause, u64)>) -> Option<Self> {
        let (cause, died_ms) = death.filter(|(cause, _)| vanished_text(cause.name()).is_some())?;
        Some(Self { tag, numbers, died: cause.name().to_owned(), died_ms })
    }

    /// Each letter's id, with the time of its death and its error.
    pub(super) fn texts(self) -> impl Iterator<Item = (String, (u64, String))> {
        let Self { tag, numbers, died, died_ms } = self;
        let text = vanished_text(&died);
        numbers.map_while(move |number| {
            Some((MessageId::new(tag, number).to_string(), (died_ms, text?.to_owned())))
        })
    }
}
