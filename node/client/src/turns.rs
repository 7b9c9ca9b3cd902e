//! Bounds a client's publishes over HTTP. Each takes a connection, so a burst would lock others out of the node.

use std::{
    pin::pin,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use tokio::{sync::Semaphore, time::timeout};

use crate::error::{Error, ErrorKind, Result};

const AT_ONCE: usize = 100;

#[derive(Debug)]
pub(crate) struct Turns {
    free: Semaphore,
    /// How many requests a node has accepted, or refused for good.
    served: AtomicU64,
}

impl Default for Turns {
    fn default() -> Self {
        Self { free: Semaphore::new(AT_ONCE), served: AtomicU64::new(0) }
    }
}

impl Turns {
    /// Run a request in its turn. However long the queue is, waiting fails only if none is served for the time of `patience`.
    pub(crate) async fn run<T>(
        &self,
        patience: Duration,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut waiting = pin!(self.free.acquire());
        let _turn = loop {
            let served = self.served.load(Relaxed);
            if let Ok(turn) = timeout(patience, &mut waiting).await {
                break turn;
            }
            if self.served.load(Relaxed) == served {
                return Err(Error::new(
                    ErrorKind::Unreachable,
                    "no node takes the publishes before this one",
                ));
            }
        };

        let result = request.await;
        if !result.as_ref().is_err_and(Error::is_transient) {
            self.served.fetch_add(1, Relaxed);
        }
        result
    }
}
