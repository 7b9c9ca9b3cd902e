//! The runtimes on which commands run.

use anyhow::{Context, Result};
use tokio::runtime::Builder;

/// Run `work`, and the tasks that it spawns, on this thread.
pub(super) fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    run(&mut Builder::new_current_thread(), work)
}

/// Run `work` on this thread and its tasks on another, so that connections stay alive while it waits for a disk or a pipe.
pub(super) fn block_on_with_worker<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    run(Builder::new_multi_thread().worker_threads(1), work)
}

fn run<T>(builder: &mut Builder, work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = builder.enable_all().build().context("cannot start the runtime")?;
    let outcome = runtime.block_on(work);
    // A thread that reads a terminal or a pipe may never return.
    runtime.shutdown_background();
    outcome
}
