//! Keeps a channel of dead letters on the [list](crate::letter_list) while some wait in it.

use std::sync::Arc;

use super::{Channel, ChannelCore};

impl Channel {
    /// Return how many letters wait.
    pub(super) fn list_letters(self: &Arc<Self>, state: &mut ChannelCore) -> u64 {
        let waiting = state.queue.waiting(&self.tail.lock());
        match (std::mem::replace(&mut state.has_letters, waiting > 0), waiting > 0) {
            (false, true) => self.shared.letters.add(self.number, self),
            (true, false) => self.shared.letters.remove(self.number),
            _ => {}
        }
        waiting
    }

    /// How many dead letters wait in this channel. It leaves the list if none does.
    pub(crate) fn waiting_letters(self: &Arc<Self>) -> u64 {
        self.list_letters(&mut self.state.lock())
    }
}
