//! Runs the handler for one job, and tells the node how that has ended.

use std::{convert::Infallible, future::pending, sync::Arc};

use bruit_env::BoxFut;
use futures_util::FutureExt;
use tokio::{select, sync::oneshot, time::timeout};

use super::{Worker, ack_groups::AckGroups};
use crate::{failure::Failure, job::Job};

type Outcome = Result<(), Failure>;
/// Makes the task for a job. A task is boxed anyway, so this hides the handler's type at no cost.
type MakeTask = dyn Fn(Job, oneshot::Sender<Outcome>) -> BoxFut<'static, ()> + Send + Sync;

pub(super) struct Runner<'a> {
    worker: &'a Worker,
    make_task: Box<MakeTask>,
    acks: AckGroups,
}

impl<'a> Runner<'a> {
    pub(super) fn new<F>(worker: &'a Worker, handler: impl Fn(Job) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let handler = Arc::new(handler);
        let make_task: Box<MakeTask> = Box::new(move |job, mut sender| {
            let handler = Arc::clone(&handler);
            Box::pin(async move {
                // Nobody listens after a timeout, or once the worker is dropped. That cancels the handler.
                let outcome = select! {
                    biased;
                    () = sender.closed() => None,
                    outcome = handler(job) => Some(outcome),
                };
                if let Some(outcome) = outcome {
                    let _ = sender.send(outcome);
                }
            })
        });
        Self { worker, make_task, acks: AckGroups::default() }
    }

    /// Run the handler in a task of its own. There, one that panics or computes does not keep leases from being extended.
    pub(super) async fn run(&self, job: &Job) -> Outcome {
        let (sender, outcome) = oneshot::channel();
        self.worker.api.nodes.spawn((self.make_task)(job.clone(), sender));

        match timeout(self.worker.timeout, outcome).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err("the handler has panicked".into()),
            Err(_) => Err(format!("the handler has timed out after {:?}", self.worker.timeout).into()),
        }
    }

    /// Send the job's ack or nack, and wait until a node has confirmed it.
    pub(super) async fn answer(&self, job: &Job, outcome: &Outcome) {
        let _answering = self.worker.isolation.answering();
        let settled = match outcome {
            Ok(()) => {
                self.acks.ack(job).await;
                // Without a response, the warning has been given.
                job.settlement().unwrap_or(Ok(()))
            }
            Err(failure) => job.nack(failure).await,
        };
        if let Err(why) = settled {
            tracing::warn!("message {} may come again: {why}", job.id());
        }
    }
}

/// Wait for `work`, while `keeping` extends leases. A lease that is lost does not end the work: the job only hears of it.
pub(super) async fn while_keeping<T>(keeping: impl Future, work: impl Future<Output = T>) -> T {
    select! {
        biased;
        outcome = work => outcome,
        never = keeping.then(|_| pending::<Infallible>()) => match never {},
    }
}
