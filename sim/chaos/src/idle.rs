//! Records for an audit when the plan's consumers wait for a message.

use crate::{
    board::Board,
    evidence::{IDLE_MS, Idle},
    plan::Consumer,
};

/// A consumer holds no message and asks for one, until this is dropped.
pub(crate) struct Idling<'a> {
    board: &'a Board,
    consumer: &'a Consumer,
    since: u64,
}

impl<'a> Idling<'a> {
    /// `None` unless the run is audited.
    pub(crate) fn begin(board: &'a Board, consumer: &'a Consumer, node: Option<usize>) -> Option<Self> {
        let node = node.filter(|_| !consumer.has_sidecar);
        let since = board.plan.is_audited.then(|| board.clock())?;
        let idle = Idle { queue: consumer.queue.clone(), protocol: consumer.protocol, node, until: u64::MAX };
        board.ledger.lock().evidence.as_mut()?.idle.insert((since, consumer.name.clone()), idle);
        Some(Self { board, consumer, since })
    }
}

impl Drop for Idling<'_> {
    fn drop(&mut self) {
        let until = self.board.clock();
        let key = (self.since, self.consumer.name.clone());
        // Nearly every delivery ends a wait, and only long ones are judged.
        if let Some(evidence) = &mut self.board.ledger.lock().evidence
            && let Some(idle) = evidence.idle.remove(&key)
            && until >= self.since + IDLE_MS
        {
            evidence.idle.insert(key, Idle { until, ..idle });
        }
    }
}
