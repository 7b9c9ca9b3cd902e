//! Running a future on another runtime, as if it were awaited in place.

use std::{future::poll_fn, io, sync::Arc, task::Poll};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{BoxFut, Spawn};

/// Drops the future in the shared slot when the caller is dropped, without waiting for the other runtime.
struct Cancel<F>(Arc<Mutex<Option<F>>>);

impl<F> Drop for Cancel<F> {
    fn drop(&mut self) {
        self.0.lock().take();
    }
}

impl dyn Spawn {
    /// Run `work` on this runtime, and wait for its result. Cancelling the call cancels `work` at once: it is never
    /// polled afterwards.
    ///
    /// # Errors
    /// The runtime has shut down.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        let slot = Arc::new(Mutex::new(Some(Box::pin(work))));
        let _cancel = Cancel(Arc::clone(&slot));
        let (mut done, result) = oneshot::channel();
        self.spawn(Box::pin(async move {
            let work =
                poll_fn(|cx| slot.lock().as_mut().map_or(Poll::Pending, |work| work.as_mut().poll(cx)));
            tokio::select! {
                biased;
                outcome = work => drop(done.send(outcome)),
                () = done.closed() => {}
            }
        }));
        result.await.map_err(|_| io::Error::other("the node is stopping"))
    }

    /// Start a task. The returned receiver resolves when the task ends, with an error if it panicked.
    pub fn watched(&self, task: impl Future<Output = ()> + Send + 'static) -> oneshot::Receiver<()> {
        let (done, ended) = oneshot::channel();
        self.spawn(Box::pin(async move {
            task.await;
            // Sending fails if the receiver was dropped. Then the end of the task does not matter.
            let _ = done.send(());
        }));
        ended
    }

    /// Like `run`, but cancelling the call never blocks: `work` ends when this runtime next gets to it.
    ///
    /// # Errors
    /// The runtime has shut down.
    pub async fn hand_over<T: Send + 'static>(&self, work: BoxFut<'static, T>) -> io::Result<T> {
        let (mut done, result) = oneshot::channel();
        self.spawn(Box::pin(async move {
            tokio::select! {
                biased;
                () = done.closed() => {}
                outcome = work => drop(done.send(outcome)),
            }
        }));
        result.await.map_err(|_| io::Error::other("the node is stopping"))
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Handle;

    use super::*;

    #[tokio::test]
    async fn dropping_the_caller_drops_the_work_at_once() {
        let spawn = crate::real::spawn(Handle::current());
        assert_eq!(spawn.run(async { 7 }).await.unwrap(), 7);
        let ((started, running), (held, holding)) = (oneshot::channel(), oneshot::channel::<()>());
        let work = async {
            started.send(()).unwrap();
            holding.await
        };
        tokio::select! {
            biased;
            _ = spawn.run(work) => unreachable!(),
            _ = running => {}
        }
        assert!(held.is_closed());
    }
}
