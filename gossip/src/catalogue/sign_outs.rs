//! The sessions of the web UI that were ended. Any node can open a session's cookie, so all have to know.
//!
//! The [note](super::notes) is forgotten after a week, long after the cookie has expired.
//!
//! ```text
//! key   16 | session (16 bytes)
//! value 1
//! ```

use bytes::Bytes;

use super::{Catalogue, NewsKey, notes::Note};
use crate::Now;

const SIGN_OUT: u8 = 16;
/// Most sign-outs that are remembered. Whoever has a token can make them, and they must not push out other notes.
const SIGN_OUTS_MAX: usize = 10_000;

impl Catalogue {
    pub(crate) fn has_signed_out(&self, session: &[u8; 16]) -> bool {
        self.notes.get(&key(session)).is_some()
    }

    /// Return the note to broadcast. `None` if there is no room for it.
    pub(crate) fn write_sign_out(&mut self, now: Now, session: &[u8; 16]) -> Option<(NewsKey, Bytes)> {
        if self.notes.with_prefix(&[SIGN_OUT]).count() >= SIGN_OUTS_MAX {
            return None;
        }
        self.write_note(now, &key(session), &[1])
    }
}

impl Note<'_> {
    pub(super) const fn is_sign_out(&self) -> bool {
        matches!(self.key, [SIGN_OUT, ..])
    }
}

fn key(session: &[u8; 16]) -> Vec<u8> {
    [&[SIGN_OUT], &session[..]].concat()
}

#[cfg(test)]
mod tests {
    use super::{
        super::tests::{Node, now},
        *,
    };

    #[test]
    fn sign_outs_are_limited() {
        let mut node = Node::new(1);
        let session = |number: usize| (number as u128).to_le_bytes();
        for number in 1..SIGN_OUTS_MAX {
            node.catalogue.write_note(now(0), &key(&session(number)), &[1]).unwrap();
        }
        for (number, fits) in [(0, true), (SIGN_OUTS_MAX, false)] {
            assert_eq!(node.catalogue.write_sign_out(now(0), &session(number)).is_some(), fits);
            assert_eq!(node.catalogue.has_signed_out(&session(number)), fits);
        }
    }
}
