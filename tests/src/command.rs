//! The binary as a command that runs to its end.

#![expect(
    clippy::disallowed_methods,
    reason = "feeds standard input on a thread, or a full pipe would block"
)]

use std::{
    io::Write,
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use crate::{Node, binary, wait};

/// Exit code and output of a command.
#[derive(Debug, Clone)]
pub struct Ended {
    /// The exit code, or `None` when a signal ended the command.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// Run `bruit` to its end, with an empty standard input.
pub fn bruit(args: &[&str]) -> Ended {
    bruit_with(args, &[], b"")
}

/// Run `bruit` to its end, with environment variables and a standard input.
pub fn bruit_with(args: &[&str], environment: &[(&str, &str)], stdin: &[u8]) -> Ended {
    let mut command = Command::new(binary::bruit());
    command.args(args).envs(environment.iter().copied()).env("NO_COLOR", "1");
    binary::hide_own_variables(&mut command);
    run(command, stdin)
}

/// Start `bruit` with a standard input. [`Running::end`] waits for it.
pub fn bruit_started(args: &[&str], stdin: &[u8]) -> Running {
    let mut command = Command::new(binary::bruit());
    command.args(args).env("NO_COLOR", "1");
    binary::hide_own_variables(&mut command);
    start(command, stdin)
}

/// A running command.
#[derive(Debug)]
pub struct Running {
    child: Child,
    feeder: std::thread::JoinHandle<()>,
}

impl Running {
    /// Send a signal by name.
    pub fn signal(&self, name: &str) {
        let status = Command::new("sh").args(["-c", &format!("kill -{name} {}", self.child.id())]).status();
        assert!(status.expect("sh can be started").success(), "cannot send SIG{name}");
    }

    /// Wait for the command to end.
    pub fn end(self) -> Ended {
        self.end_within(Limit::Whole)
    }

    fn end_within(self, limit: Limit) -> Ended {
        let ended = finish(self.child, limit);
        self.feeder.join().expect("the feeder does not panic");
        ended
    }
}

/// Run any command to its end.
pub fn run(command: Command, stdin: &[u8]) -> Ended {
    start(command, stdin).end()
}

/// Run a command that prints a line after each of its steps. On a busy machine the steps add up to any length, so the
/// time limit applies to each by itself.
pub fn run_in_steps(command: Command) -> Ended {
    start(command, b"").end_within(Limit::EachStep)
}

/// What the time limit of a command applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Limit {
    Whole,
    EachStep,
}

fn start(mut command: Command, stdin: &[u8]) -> Running {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let mut pipe = child.stdin.take().expect("standard input is piped");
    let bytes = stdin.to_vec();
    // Ignore errors: a command that ends early does not read all of its input.
    let feeder = std::thread::spawn(move || drop(pipe.write_all(&bytes)));
    Running { child, feeder }
}

/// Wait for a child whose output is piped.
fn finish(mut child: Child, limit: Limit) -> Ended {
    let has_printed = Arc::new(AtomicBool::new(false));
    let (out, err, printing) = (child.stdout.take(), child.stderr.take(), Arc::clone(&has_printed));
    let stdout = std::thread::spawn(move || out.map(|out| read_all(out, &printing)).unwrap_or_default());
    let stderr = std::thread::spawn(move || err.map(|err| read_all(err, &false.into())).unwrap_or_default());
    let mut status = None;
    let mut started = wait::Stopwatch::start();
    while status.is_none() {
        status = child.try_wait().expect("the child can be waited for");
        if limit == Limit::EachStep && has_printed.swap(false, Ordering::Relaxed) {
            started = wait::Stopwatch::start();
        }
        if started.elapsed() > 4 * wait::TIMEOUT {
            let _ = child.kill();
            let _ = child.wait();
            let said = stderr.join().unwrap_or_default();
            panic!("the command did not end; standard error was:\n{said}");
        }
        wait::pause(std::time::Duration::from_millis(5));
    }
    Ended {
        code: status.and_then(|status| status.code()),
        stdout: stdout.join().expect("the reader does not panic"),
        stderr: stderr.join().expect("the reader does not panic"),
    }
}

fn read_all(mut pipe: impl std::io::Read, has_read: &AtomicBool) -> String {
    let (mut bytes, mut piece) = (Vec::new(), [0; 16 * 1024]);
    while let Ok(len @ 1..) = pipe.read(&mut piece) {
        bytes.extend_from_slice(&piece[..len]);
        has_read.store(true, Ordering::Relaxed);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Run a command against a node.
pub fn asked(node: &Node, words: &[&str]) -> Ended {
    let address = node.http_address().to_string();
    bruit(&[words, &["--http-address", &address]].concat())
}

/// Run a command that must succeed, and return what it says.
pub fn said(node: &Node, words: &[&str]) -> String {
    let ended = asked(node, words);
    assert_eq!(ended.code, Some(0), "{words:?}: {ended:?}");
    ended.stdout
}

/// Start the binary with both lists of arguments, and no input.
pub fn started(args: &[&str], more: &[String]) -> Running {
    let args: Vec<&str> = args.iter().copied().chain(more.iter().map(String::as_str)).collect();
    bruit_started(&args, b"")
}
