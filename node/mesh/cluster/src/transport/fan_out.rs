//! Runs one job for each of several nodes at once, and collects what they return.

use bruit_env::BoxFut;
use tokio::{
    select,
    sync::mpsc,
    time::{Instant, sleep_until},
};

/// Jobs that are running. Each goes on if nobody waits for it any more: a connection to an earlier process of a peer is given up
/// only when a request on it times out.
pub struct FanOut<T>(mpsc::UnboundedReceiver<T>);

impl<T: Send + 'static> FanOut<T> {
    pub fn start(
        spawn: impl Fn(BoxFut<'static, ()>),
        jobs: impl IntoIterator<Item = impl Future<Output = T> + Send + 'static>,
    ) -> Self {
        let (done, results) = mpsc::unbounded_channel();
        for job in jobs {
            let done = done.clone();
            spawn(Box::pin(async move { drop(done.send(job.await)) }));
        }
        Self(results)
    }

    /// The results in the order in which they come. A job that was dropped, as when the node stops, has none.
    pub async fn all(self) -> Vec<T> {
        self.before(std::future::pending()).await
    }

    /// The next one, unless all have come.
    pub async fn next_result(&mut self) -> Option<T> {
        self.0.recv().await
    }

    /// Those that come before `deadline`.
    pub async fn until(self, deadline: Instant) -> Vec<T> {
        self.before(sleep_until(deadline)).await
    }

    /// Those that come before `timeout` is over.
    pub(crate) async fn before(mut self, timeout: impl Future<Output = ()>) -> Vec<T> {
        let mut all = Vec::new();
        let collect = async {
            while let Some(result) = self.0.recv().await {
                all.push(result);
            }
        };
        select! {
            biased;
            () = collect => {}
            () = timeout => {}
        }
        all
    }
}
