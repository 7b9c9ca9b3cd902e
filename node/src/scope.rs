//! The tasks of one start of a node. Some run for as long as the process, and hold sockets. A node that starts again in the same
//! process has to end them first.

use std::{
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::{Poll, Waker},
    time::Duration,
};

use bruit_env::{BoxFut, Env, Rising, Spawn};
use tokio::time::{Instant, sleep};

/// Dropping it leaves its tasks running.
#[derive(Debug, Default, Clone)]
pub(crate) struct Scope(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Rises to 1 at the end.
    ends: Rising,
    /// Each task has a clone.
    tally: Arc<()>,
}

#[derive(Debug)]
struct Scoped {
    inner: Arc<dyn Spawn>,
    scope: Scope,
    origin: Instant,
}

impl Scope {
    /// An environment whose tasks belong to this scope.
    pub(crate) fn enclose(&self, env: Env) -> Env {
        let origin = Instant::now();
        let wrap = |inner| Arc::new(Scoped { inner, scope: self.clone(), origin }) as Arc<dyn Spawn>;
        Env {
            spawn: wrap(env.spawn),
            background: wrap(env.background),
            requests: env.requests.map(wrap),
            gossip: env.gossip.map(wrap),
            queries: env.queries.map(wrap),
            client_threads: env.client_threads.map(wrap),
            ..env
        }
    }

    /// Cancel all tasks, and wait until they have let go of what they hold.
    pub(crate) async fn end(self) {
        self.0.ends.raise(1);
        while Arc::strong_count(&self.0.tally) > 1 {
            sleep(Duration::from_millis(1)).await;
        }
    }
}

impl Spawn for Scoped {
    fn spawn(&self, mut task: BoxFut<'static, ()>) {
        let shared = Arc::clone(&self.scope.0);
        let tally = Arc::clone(&shared.tally);
        self.inner.spawn(Box::pin(async move {
            let mut ended = pin!(shared.ends.reaches(1));
            let mut registered: Option<Waker> = None;
            // A `select!` would take a lock at each poll, also on the data plane.
            let run = poll_fn(|cx| {
                if !registered.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
                    registered = Some(cx.waker().clone());
                    if ended.as_mut().poll(cx).is_ready() {
                        return Poll::Ready(());
                    }
                }
                if shared.ends.now() > 0 { Poll::Ready(()) } else { task.as_mut().poll(cx) }
            });
            run.await;
            drop((task, tally));
        }));
    }

    fn origin(&self) -> Option<Instant> {
        Some(self.origin)
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Handle;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn periodic_tasks_fall_into_step_and_never_sleep_longer_than_their_period() {
        let env = Scope::default().enclose(bruit_env::real::env(Handle::current(), Handle::current()));
        let (origin, mut times) = (Instant::now(), Vec::new());
        sleep(Duration::from_millis(700)).await;
        for _ in 0..5 {
            env.tick(Duration::from_secs(1)).await;
            times.push(origin.elapsed().as_millis());
        }
        assert_eq!(times, [1450, 2200, 3000, 4000, 5000]);
    }
}
