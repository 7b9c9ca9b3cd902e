//! The user's program, in a process group of its own so that signals reach whatever it has started.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, mem,
    ops::Range,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use anyhow::{Context, Result};
use bruit_env::real::Platform;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, getpgid, kill_process, kill_process_group, test_kill_process_group};
use tokio::time::{Instant, sleep};

use crate::{outside::GRACE_PERIOD, trap::Freeze};

/// Like [`GRACE_PERIOD`], for a worker whose shell or `npm` has died. Nobody may reap it, so its end may never show.
const WRAPPED_GRACE_PERIOD: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A program that faults can stop and start. Dropping it kills it.
#[derive(Debug)]
pub struct Program {
    command: Mutex<Command>,
    running: Mutex<Option<Group>>,
    has_ignored_sigterm: AtomicBool,
    /// Its log of work, and the bytes of that which it has written after each SIGTERM.
    log: Option<PathBuf>,
    last_words: Mutex<Vec<Range<usize>>>,
    /// Its processes, if they were looked up for a deploy.
    members: Mutex<Members>,
}

/// See [`Platform::process_group`].
type Members = BTreeMap<i32, Option<i32>>;

#[derive(Debug)]
struct Group(Child);

impl Program {
    /// Start `command`, which may write its work into the file `log`.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn new(mut command: Command, log: Option<&Path>) -> Result<Self> {
        command.process_group(0).stdin(Stdio::null());
        let program = Self {
            command: Mutex::new(command),
            running: Mutex::default(),
            has_ignored_sigterm: false.into(),
            log: log.map(Path::to_owned),
            last_words: Mutex::default(),
            members: Mutex::default(),
        };
        program.start().map(|()| program)
    }

    /// Its `log` without what it has written at one exit, and again at a later one. A program may write the whole log from
    /// its database whenever it exits.
    pub fn without_rewritten(&self, log: &str) -> String {
        without_rewritten(log, &self.last_words.lock())
    }

    fn logged_bytes(&self) -> usize {
        self.log.as_ref().and_then(|path| fs::metadata(path).ok()).map_or(0, |it| it.len() as usize)
    }

    pub(crate) fn start(&self) -> Result<()> {
        let mut command = self.command.lock();
        let child =
            command.spawn().with_context(|| format!("cannot start {}", command.get_program().display()))?;
        *self.running.lock() = Some(Group(child));
        Ok(())
    }

    /// Wait until the program exits without having been told to.
    pub async fn exited(&self) {
        while self.running.lock().as_mut().and_then(Group::status).is_none() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Send SIGTERM, and SIGKILL if that does not end it. Return how it exited, unless it had to be killed.
    pub async fn terminate(&self) -> Option<ExitStatus> {
        self.stop(false).await
    }

    /// Look up its processes ahead of the stop, because that may take longer than the job which the stop is aimed at.
    pub(crate) fn prepare_deploy(&self) {
        *self.members.lock() = self.running.lock().as_ref().map(Group::members).unwrap_or_default();
    }

    /// Terminate it. A deploy leaves it to a pool to stop its children, and gives time to the processes that outlive the first one.
    pub(crate) async fn stop(&self, is_deploy: bool) -> Option<ExitStatus> {
        let mut group = self.running.lock().take()?;
        let logged = self.logged_bytes();
        let members = mem::take(&mut *self.members.lock());
        let mut spared = Vec::new();
        if is_deploy && members.len() > 1 {
            spared.extend(members.keys());
            group.terminate_outside_pools(&mut spared, |_| members);
        } else {
            group.signal(Signal::TERM);
        }
        // It is frozen if the run has ended just before a kill.
        group.signal(Signal::CONT);
        let began = Instant::now();
        while group.status().is_none() && began.elapsed() < GRACE_PERIOD {
            sleep(POLL_INTERVAL).await;
            group.terminate_outside_pools(&mut spared, Group::members);
        }
        let status = group.status();
        while is_deploy && group.has_processes() && began.elapsed() < WRAPPED_GRACE_PERIOD {
            group.terminate_outside_pools(&mut spared, Group::members);
            sleep(POLL_INTERVAL).await;
        }
        self.last_words.lock().push(logged..self.logged_bytes());
        self.has_ignored_sigterm.fetch_or(status.is_none(), Relaxed);
        status
    }

    /// Whether it ever had to be killed after a SIGTERM.
    pub fn has_ignored_sigterm(&self) -> bool {
        self.has_ignored_sigterm.load(Relaxed)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.lock().as_mut().is_some_and(|group| group.status().is_none())
    }

    pub(crate) fn kill(&self) {
        *self.running.lock() = None;
    }

    /// What suspends the running processes from any thread. Only a kill may follow, since some calls fail when they resume.
    pub(crate) fn freeze(&self) -> Freeze {
        let group = self.running.lock().as_ref().map(|group| Pid::from_child(&group.0));
        Box::new(move || {
            // It fails if all of them have exited.
            let _ = group.map(|group| kill_process_group(group, Signal::STOP));
        })
    }
}

fn without_rewritten(log: &str, exits: &[Range<usize>]) -> String {
    let (mut kept, mut later, mut end) = (Vec::new(), BTreeSet::new(), log.len());
    for exit in exits.iter().rev() {
        let Some((written, after)) = log.get(exit.clone()).zip(log.get(exit.end..end)) else { continue };
        kept.push(after);
        kept.extend(written.split_inclusive('\n').rev().filter(|line| !later.contains(line)));
        later.extend(written.split_inclusive('\n'));
        end = exit.start;
    }
    kept.push(&log[..end]);
    kept.into_iter().rev().collect()
}

impl Group {
    fn status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().ok().flatten()
    }

    fn has_processes(&self) -> bool {
        test_kill_process_group(Pid::from_child(&self.0)).is_ok()
    }

    fn members(&self) -> Members {
        Platform::NATIVE.process_group(self.0.id())
    }

    /// Send SIGTERM to `processes`, and leave in that list the forks whose parent still runs.
    fn terminate_outside_pools(&self, processes: &mut Vec<i32>, look_up: impl FnOnce(&Self) -> Members) {
        let members = if processes.is_empty() { return } else { look_up(self) };
        // An id may have gone to another process since.
        processes.retain(|pid| {
            members.contains_key(pid) && getpgid(Pid::from_raw(*pid)) == Ok(Pid::from_child(&self.0))
        });
        let is_pooled = |pid: &i32| members[pid].is_some_and(|parent| members.contains_key(&parent));
        for process in processes.extract_if(.., |pid| !is_pooled(pid)).filter_map(Pid::from_raw) {
            // It may have exited just now.
            let _ = kill_process(process, Signal::TERM);
        }
    }

    fn signal(&self, signal: Signal) {
        // It fails if all of them have exited.
        let _ = kill_process_group(Pid::from_child(&self.0), signal);
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_that_a_later_exit_writes_again_are_left_out() {
        assert_eq!(without_rewritten("a\nb\na\nb\nb\n", &[0..4, 4..10]), "a\nb\nb\n");
        assert_eq!(without_rewritten("a\nb\nb\nc\n", &[2..4, 6..8]), "a\nb\nb\nc\n");
        assert_eq!(without_rewritten("a\n", &[0..4, Range { start: 4, end: 2 }]), "a\n");
    }
}
