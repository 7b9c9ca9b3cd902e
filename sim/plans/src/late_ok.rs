//! Which `OK`s of the user's program wait for their jobs, and until when. Pure.

use crate::ledger::Ledger;

impl Ledger {
    /// If the `OK` that a connection of the program is about to get has to wait for a job, return the body of that.
    pub fn delays_ok(&mut self, connection: u64, topic: &str) -> Option<u64> {
        self.outside.timing.oks_to_delay.checked_sub(1)?;
        self.channels_of(topic).next()?;
        let body = self.outside.awaited_body(connection, topic)?;
        self.outside.timing.oks_to_delay -= 1;
        Some(body)
    }

    /// Whether a consumer has finished a body since it was last sent to a topic.
    pub fn has_finished(&self, topic: &str, body: u64) -> bool {
        let sent = self.attempts.get(topic).and_then(|it| it.last_sent(body));
        let mut messages = self.channels_of(topic).flat_map(|queue| self.messages(queue));
        messages.any(|it| it.body == body && it.finished.is_some_and(|(at, _)| Some(at) >= sent))
    }
}
