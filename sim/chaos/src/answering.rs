//! How the plan's workers answer for what they have pulled or received: at any node, until one takes it.

use std::{sync::Arc, time::Duration};

use anyhow::Result;
use tokio::time::{Instant, sleep};

use crate::{board::Board, evidence::WorkerAnswer, ledger::Id, plan::Consumer};

/// A node may keep an answer waiting while a replica takes over.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(12);
/// After this long a worker gives up, and leaves its messages to their leases.
const INSIST: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(100);

/// Messages that a worker answers for in one request.
pub(crate) struct Batch<'a> {
    pub(crate) consumer: &'a Consumer,
    pub(crate) ids: Vec<Id>,
    /// When it got them.
    pub(crate) received: u64,
    /// Whether it finishes them, or gives them back.
    pub(crate) is_ack: bool,
}

impl Batch<'_> {
    /// Call `ask` with the node `first`, and after an error with the other running ones in turn. It returns for each message
    /// whether the answer has counted.
    pub(crate) async fn answer<F: Future<Output = Result<Vec<bool>>>>(
        self,
        board: &Arc<Board>,
        first: usize,
        ask: impl Fn(usize) -> F,
    ) -> Result<()> {
        let (began, mut is_repeated) = (Instant::now(), false);
        for node in (first..).map(|turn| turn % board.plan.nodes.len()).take_while(|_| !self.ids.is_empty()) {
            if board.now.lock().running.contains_key(&node) {
                match ask(node).await {
                    Ok(done) => {
                        self.record(board, &done, is_repeated);
                        break;
                    }
                    Err(_) => is_repeated = true,
                }
            }
            anyhow::ensure!(began.elapsed() < INSIST, "no node takes the answer");
            sleep(RETRY).await;
        }
        Ok(())
    }

    fn record(&self, board: &Board, done: &[bool], is_repeated: bool) {
        let (told, Self { consumer, received, is_ack, .. }) = (board.clock(), self);
        if let Some(evidence) = &mut board.ledger.lock().evidence {
            evidence.answers.extend(self.ids.iter().zip(done).map(|(id, is_done)| WorkerAnswer {
                consumer: consumer.name.clone(),
                queue: consumer.queue.clone(),
                id: *id,
                received: *received,
                told,
                is_ack: *is_ack,
                is_done: *is_done,
                is_repeated,
            }));
        }
    }
}
