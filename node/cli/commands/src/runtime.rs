//! The runtimes on which commands run.

use std::{
    pin::{Pin, pin},
    process::ExitCode,
};

use anyhow::{Context, Result};
use tokio::runtime::Builder;

/// Run `work`, and the tasks that it spawns, on this thread.
pub(super) fn block_on(work: impl Future<Output = Result<ExitCode>>) -> Result<ExitCode> {
    run(&mut Builder::new_current_thread(), pin!(work))
}

/// Run `work` on this thread and its tasks on another, so that connections stay alive while it waits for a disk or a pipe.
pub(super) fn block_on_with_worker(work: impl Future<Output = Result<ExitCode>>) -> Result<ExitCode> {
    run(Builder::new_multi_thread().worker_threads(1), pin!(work))
}

/// Not generic, so that the runtime is compiled once and not for each command.
fn run(builder: &mut Builder, work: Pin<&mut dyn Future<Output = Result<ExitCode>>>) -> Result<ExitCode> {
    let runtime = builder.enable_all().build().context("cannot start the runtime")?;
    let outcome = runtime.block_on(work);
    // A thread that reads a terminal or a pipe may never return.
    runtime.shutdown_background();
    outcome
}
