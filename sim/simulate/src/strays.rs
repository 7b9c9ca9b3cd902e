//! Notices tasks of `tokio::spawn` that outlive the program that started them.
//!
//! tokio can end such a task only together with its runtime. A runtime for each program would bring a paused clock of
//! its own, whose instants differ from the test's by an amount of real time, so a seed would no longer decide the run.
//! All that tokio offers is the number of its tasks, so they are counted before and after each poll.

use std::{
    cell::Cell,
    future::{pending, poll_fn},
    pin::Pin,
    rc::Rc,
    time::Duration,
};

use bruit_chaos::Nemesis;
use bruit_machine::tasks::foreign_tasks;
use bruit_wire::human::counted;
use tokio::{join, sync::Notify, time::sleep};

/// Tasks that the program's end has aborted, or whose channels it has closed, are gone after this long.
const GRACE: Duration = Duration::from_millis(1);

/// Whose code a future runs.
#[derive(Clone, Copy)]
pub(crate) enum Owner {
    /// The test, or one of its handlers.
    Test,
    Program,
}

/// The tasks of `tokio::spawn` in one run. Nobody sees which of them ends, so both counts are upper bounds.
pub(crate) struct Strays {
    /// The plan's own tasks, which were there before the test.
    of_plan: usize,
    of_test: Cell<usize>,
    of_programs: Cell<usize>,
}

impl Strays {
    pub(crate) fn new() -> Self {
        Self { of_plan: foreign_tasks(), of_test: Cell::new(0), of_programs: Cell::new(0) }
    }

    /// Run `task`, and charge what it spawns to `owner`.
    pub(crate) fn count<F: Future + Unpin>(
        self: &Rc<Self>,
        owner: Owner,
        mut task: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let strays = Rc::clone(self);
        poll_fn(move |cx| {
            let before = strays.alive();
            let polled = Pin::new(&mut task).poll(cx);
            let spawned = strays.alive().saturating_sub(before);

            let count = match owner {
                Owner::Test => &strays.of_test,
                Owner::Program => &strays.of_programs,
            };
            count.set(count.get().min(before) + spawned);
            polled
        })
    }

    /// Panic as soon as a fault has stopped the programs and one of their tasks goes on.
    pub(crate) async fn forbid(&self, nemesis: &Nemesis) {
        // A program that does nothing, and so tells of each fault even when the real ones have returned.
        let stopped = Notify::new();
        let witness = nemesis.supervise(|| async {
            let _witness = Witness(&stopped);
            pending::<()>().await;
        });

        let judge = async {
            loop {
                stopped.notified().await;
                sleep(GRACE).await;
                let left = self.alive().saturating_sub(self.of_test.get()).min(self.of_programs.take());
                assert!(
                    left == 0,
                    "a fault has stopped the program, but not {} that it started with tokio::spawn. No fault can end \
                     those, so the test would miss what a real crash does: start them with Net::spawn",
                    counted(left as u64, "task")
                );
            }
        };
        join!(biased; witness, judge);
    }

    fn alive(&self) -> usize {
        foreign_tasks().saturating_sub(self.of_plan)
    }
}

/// Tells when it is dropped.
struct Witness<'a>(&'a Notify);

impl Drop for Witness<'_> {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}
