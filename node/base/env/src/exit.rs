//! Tells the tasks of a node to stop.

use std::sync::Arc;

use super::Rising;

/// Tells tasks to end. Dropping it does so too, for instance when a start fails half-way.
#[derive(Debug)]
pub struct Exit(Arc<Rising>);

/// Tells a task whether it must end. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Exiting(Arc<Rising>);

pub fn channel() -> (Exit, Exiting) {
    let told = Arc::new(Rising::default());
    (Exit(Arc::clone(&told)), Exiting(told))
}

impl Exit {
    /// Wake all waiting tasks, in the order in which they began to wait.
    pub fn tell(&self) {
        self.0.raise(1);
    }
}

impl Drop for Exit {
    fn drop(&mut self) {
        self.tell();
    }
}

impl Exiting {
    pub fn is_told(&self) -> bool {
        self.0.now() > 0
    }

    /// Wait until it is time to end. Safe to cancel.
    pub async fn told(&self) {
        self.0.reaches(1).await;
    }
}

#[cfg(test)]
mod tests {
    use std::{future::Future, pin::pin, task::Poll};

    use super::*;

    #[tokio::test]
    async fn everybody_is_told_also_by_one_who_is_dropped() {
        for drops in [false, true] {
            let (exit, exiting) = channel();
            let other = exiting.clone();
            let mut told = pin!(other.told());
            let first = std::future::poll_fn(|cx| Poll::Ready(told.as_mut().poll(cx))).await;
            assert!(first.is_pending() && !exiting.is_told());
            if drops {
                drop(exit)
            } else {
                exit.tell()
            }
            told.await;
            exiting.told().await;
            assert!(exiting.is_told());
        }
    }
}
