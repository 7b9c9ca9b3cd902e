//! The user's program, in a process group of its own so that signals reach whatever it has started.

use std::{
    collections::BTreeSet,
    fs, mem,
    ops::Range,
    os::unix::process::{CommandExt, ExitStatusExt},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, getpgid, kill_process, kill_process_group};
use tokio::time::{Instant, sleep};

use crate::{outside::GRACE_PERIOD, trap::Freeze};

/// Like [`GRACE_PERIOD`], for the commands of a shell. Nobody may reap those, so their end may never show.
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
    /// Those of its first process, if they were looked up for the next stop.
    children: Mutex<Vec<Pid>>,
}

#[derive(Debug)]
struct Group(Child);

/// Who gets a SIGTERM.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// All processes, as under systemd.
    Group,
    /// The first one, as in Kubernetes, so that a pool's processes finish their jobs. If it dies of the signal, as a shell
    /// does, its children are next.
    Main,
}

impl Program {
    /// Start `command`.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn new(mut command: Command) -> Result<Self> {
        command.process_group(0).stdin(Stdio::null());
        let program = Self {
            command: Mutex::new(command),
            running: Mutex::default(),
            has_ignored_sigterm: false.into(),
            log: None,
            last_words: Mutex::default(),
            children: Mutex::default(),
        };
        program.start().map(|()| program)
    }

    /// Name the file in which it logs its work.
    #[doc(hidden)]
    #[must_use]
    pub fn logging_to(self, path: &Path) -> Self {
        Self { log: Some(path.to_owned()), ..self }
    }

    /// Its `log` without what it has written at one exit, and again at a later one. A program may write the whole log from
    /// its database whenever it exits.
    #[doc(hidden)]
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
        self.stop(Reach::Group).await
    }

    /// Prepare for [`Reach::Main`]. This may take longer than a job. Without `pgrep`, the children are just killed.
    pub(crate) fn look_up_children(&self) {
        let Some(first) = self.running.lock().as_ref().map(|group| group.0.id()) else { return };
        let listed = Command::new("pgrep").args(["-P", &first.to_string()]).output().map(|it| it.stdout);
        let listed = String::from_utf8(listed.unwrap_or_default()).unwrap_or_default();
        *self.children.lock() = listed.lines().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect();
    }

    pub(crate) async fn stop(&self, reach: Reach) -> Option<ExitStatus> {
        let mut group = self.running.lock().take()?;
        let logged = self.logged_bytes();
        let children = mem::take(&mut *self.children.lock());
        match reach {
            Reach::Group => group.signal(Signal::TERM),
            Reach::Main => group.terminate(Pid::from_child(&group.0)),
        }
        // It is frozen if the run has ended just before a kill.
        group.signal(Signal::CONT);
        let began = Instant::now();
        while group.status().is_none() && began.elapsed() < GRACE_PERIOD {
            // A shell dies at once, and the job of its command is still to be met.
            sleep(began.elapsed().min(POLL_INTERVAL)).await;
        }
        let status = group.status();
        if reach == Reach::Main && status.is_some_and(|it| it.signal().is_some()) {
            children.iter().for_each(|child| group.terminate(*child));
            while children.iter().any(|child| group.has(*child)) && began.elapsed() < WRAPPED_GRACE_PERIOD {
                sleep(POLL_INTERVAL).await;
            }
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

    fn has(&self, process: Pid) -> bool {
        getpgid(Some(process)) == Ok(Pid::from_child(&self.0))
    }

    fn terminate(&self, process: Pid) {
        if self.has(process) {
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
