//! Lets the acks that a pull carries share their round trip with the pull.
//!
//! The pull itself still begins only once its acks have counted. So no lease runs meanwhile, and an ack that fails costs no message
//! an attempt. Only the credit goes ahead, and what it brings waits at the link.

use std::{pin::pin, time::Duration};

use bruit_delivery::queue::leases::Outcome;
use tokio::{join, select, time::timeout};

use crate::{Answer, Answered, Pulls, Queue, Receipt, Via, consumer::Room};

/// How long messages may wait for acks that are slow. Their owners' timers run two seconds behind the leases.
const HELD_MAX: Duration = Duration::from_millis(1_500);

/// Credit that has gone ahead of a pull. Dropping it gives the messages back unseen.
#[derive(Default)]
pub struct HeadStart(Option<Room>);

impl HeadStart {
    /// Run the pull that it was for.
    pub async fn pass_to<T>(mut self, pull: impl Future<Output = T> + Unpin) -> T {
        let Some(room) = &mut self.0 else { return pull.await };
        // The links must see the room neither twice nor not at all. So they hear of its end once the pull has joined the line.
        room.vacate();
        join!(biased; pull, async move { drop(self) }).0
    }
}

impl Pulls {
    /// Finish messages for a worker that will then pull so many `messages`.
    pub async fn finish_before_pull(
        &self,
        queue: &Queue,
        receipts: &[Receipt],
        messages: u64,
    ) -> (Answered, HeadStart) {
        let mut answering = pin!(self.answer(Answer::new(queue, Via::Pull, Outcome::Finish), receipts));
        let is_relayed = receipts.iter().any(|receipt| receipt.owner != self.issuer.node);
        let consumer = if is_relayed { self.consumer(queue, Via::Pull) } else { None };
        // The credit could fetch the very message of a lease that has ended, and a late ack would find it taken.
        let Some(consumer) = consumer.filter(|it| receipts.iter().all(|receipt| it.holds(receipt))) else {
            return (answering.await, HeadStart::default());
        };

        // The acks enter the links first: under `order` or `concurrency`, they decide what comes next.
        let room = select! {
            biased;
            answered = &mut answering => return (answered, HeadStart::default()),
            room = async { consumer.make_room(messages) } => room,
        };
        if let Ok(answered) = timeout(HELD_MAX, &mut answering).await {
            return (answered, HeadStart(Some(room)));
        }
        drop(room);
        (answering.await, HeadStart::default())
    }
}
