//! Programs that list hosts to join.

use std::{
    io,
    os::unix::process::CommandExt,
    process::{Child, Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{io::AsyncReadExt, net::unix::pipe::Receiver, time::sleep};

/// How often to check whether a program that has closed its output has ended.
const POLL: Duration = Duration::from_millis(10);

/// Kills a program that still runs, with its children.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None))
            && kill_process_group(Pid::from_child(&self.0), Signal::KILL).is_ok()
        {
            drop(self.0.wait());
        }
    }
}

/// Run a program and return its output. Its standard error is the node's.
pub(super) async fn output(argv: &[String], max: usize) -> io::Result<Vec<u8>> {
    let (program, arguments) = argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(program);
    command.args(arguments).env_remove("BRUIT_CLUSTER_SECRET").env_remove("NOTIFY_SOCKET");
    let mut running = Running(command.process_group(0).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?);
    let pipe = running.0.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let mut output = Vec::new();
    if Receiver::from_owned_fd(pipe.into())?.take(max as u64 + 1).read_to_end(&mut output).await? > max {
        return Err(io::Error::other(format!("it prints more than {max} bytes")));
    }
    loop {
        match running.0.try_wait()? {
            Some(status) if status.success() => return Ok(output),
            Some(status) => return Err(io::Error::other(status.to_string())),
            None => sleep(POLL).await,
        }
    }
}
