//! Records for how long the plan's consumers with `broadcast` stay subscribed.

use crate::{
    board::Board,
    plan::{Consumer, Protocol},
    uses::Stay,
};

/// A [`Stay`] lasts until this is dropped.
pub(crate) struct Staying<'a> {
    board: &'a Board,
    queue: &'a str,
    /// What a consumer that pulls sends with its next request.
    pub(crate) bookmark: String,
}

impl<'a> Staying<'a> {
    /// `None` unless the consumer has `broadcast`.
    pub(crate) fn begin(board: &'a Board, consumer: &'a Consumer) -> Option<Self> {
        let asked = consumer.is_broadcast.then(|| board.clock())?;
        let busy_ms =
            (consumer.takes.as_millis() as u64 * board.plan.bundle()).saturating_mul(consumer.ready);
        let pulls = consumer.protocol == Protocol::Http;
        let busy_ms = busy_ms.max(if pulls { consumer.reconnect.as_millis() as u64 } else { 0 });

        let stay = Stay { asked, busy_ms, pulls, ..Stay::default() };
        board.ledger.lock().uses.stays.entry(consumer.queue.clone()).or_default().push(stay);
        Some(Self { board, queue: &consumer.queue, bookmark: "new".to_owned() })
    }

    pub(crate) fn confirm(&self, node: usize) {
        self.change(|stay, now| {
            stay.confirmed.get_or_insert(now);
            stay.nodes.insert(node);
        });
    }

    fn change(&self, change: impl FnOnce(&mut Stay, u64)) {
        let now = self.board.clock();
        if let Some(stay) =
            self.board.ledger.lock().uses.stays.get_mut(self.queue).and_then(|all| all.last_mut())
        {
            change(stay, now);
        }
    }
}

impl Drop for Staying<'_> {
    fn drop(&mut self) {
        self.change(|stay, now| stay.ended = Some(now));
    }
}
