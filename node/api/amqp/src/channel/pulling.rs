//! A consumer's task. It pulls for as many messages as its prefetch and its connection have room for.

use std::{future::poll_fn, pin::pin, sync::Arc, task::Poll, time::Duration};

use bruit_pull::{Hold, Leased, Pull, PullError, Via};
use tokio::{select, sync::mpsc::WeakUnboundedSender, time::sleep};

use super::{
    Command,
    consumer::Consumer,
    deliveries::{Deliveries, Taker},
};
use crate::{codec::Result, server::failure, session::Session};

/// A pull waits until it is dropped.
const WAIT: Duration = Duration::from_secs(86_400);
/// The pause while a deletion is being decided, or the view has yet to show one.
const RETRY: Duration = Duration::from_millis(20);

impl Consumer {
    /// Deliver until the consumer is stopped, or its queue has gone. The `hold` keeps that from expiring between two pulls.
    pub(super) async fn run(
        self: Arc<Self>,
        deliveries: Arc<Deliveries>,
        channel: WeakUnboundedSender<Command>,
        mut hold: Option<Hold>,
    ) {
        let Session { server, outbox, .. } = &*deliveries.session;
        while !self.is_stopped() && !outbox.is_sealed() {
            if self.free() == 0 {
                self.changed.notified().await;
                continue;
            }
            if outbox.room() == 0 {
                select! {
                    biased;
                    () = self.changed.notified() => {}
                    () = outbox.until(|| outbox.room() > 0) => {}
                }
                continue;
            }

            // No pull may create the queue.
            if !self.source.exists(server, &server.node().mesh.view()) {
                // A channel that has ended removes its consumers itself.
                return drop(channel.upgrade().map(|it| it.send(Command::Cancel(Arc::clone(&self)))));
            }
            if hold.as_ref().is_none_or(Hold::has_ended) {
                hold = server.node().pulls.subscribe_existing(&self.source.queue, Via::Amqp).ok();
            }
            match self.pull(&deliveries.session).await {
                None => {}
                Some(Ok(leased)) if !leased.is_empty() => {
                    let outgoing = deliveries.prepare(leased).await;
                    deliveries.deliver(&self.source, Taker::Consumer(&self), outgoing).await;
                }
                Some(Ok(_) | Err(PullError::Deleted)) => {
                    server.node().mesh.current_view().await;
                    sleep(RETRY).await;
                }
                Some(Err(why)) => return deliveries.session.fail(failure(why)),
            }
        }
    }

    /// Wait for messages. `None` if it has less room than it asks for by now, or has to stop.
    async fn pull(&self, session: &Session) -> Option<Result<Vec<Leased>, PullError>> {
        let (messages, bytes) = (self.free(), session.outbox.room());
        let pull = Pull {
            messages: messages.max(1) as u64,
            bytes: bytes.max(1),
            wait: WAIT,
            lease: self.source.lease(),
            whole_keys: false,
        };
        let mut pulling = pin!(session.server.node().pulls.pull(&self.source.queue, Via::Amqp, pull));
        loop {
            let mut changed = pin!(self.changed.notified());
            // Consumers that wait together get their messages one after the other, so each looks again before it takes any.
            let polled = poll_fn(|cx| {
                if self.is_stopped() || self.free() < messages.max(1) || session.outbox.room() == 0 {
                    return Poll::Ready(Some(None));
                }
                if let Poll::Ready(pulled) = pulling.as_mut().poll(cx) {
                    return Poll::Ready(Some(Some(pulled)));
                }
                changed.as_mut().poll(cx).map(|()| None)
            });
            if let Some(outcome) = polled.await {
                return outcome;
            }
        }
    }
}
