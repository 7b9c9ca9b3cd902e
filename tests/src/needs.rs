//! What a test needs besides cargo, and what happens without it: the test says that it is skipped, and in CI it fails.

use std::{
    env,
    io::{self, Write},
    path::Path,
    process::Command,
    thread,
};

use crate::{libraries, target};

/// Something that only root can install or allow.
#[derive(Debug, Clone, Copy)]
pub enum Need {
    /// A program on the `PATH`.
    Program(&'static str),
    /// The client libraries for Python.
    Python,
    /// Django with its tasks API, and the server of `PostgreSQL`.
    Django,
    /// Node.js and its client libraries.
    JavaScript,
    /// A JDK, and the client of `RabbitMQ`.
    Java,
    /// Chromium, and what drives it.
    Browser,
    /// Network namespaces, and `ip` to connect them.
    Namespaces,
}

impl Need {
    /// Whether it has to be downloaded.
    const fn is_third_party(self) -> bool {
        matches!(self, Self::Python | Self::Django | Self::JavaScript | Self::Java | Self::Browser)
    }

    /// What is missing, if anything.
    fn missing(self) -> Option<&'static str> {
        let is_installed = |path: &str| libraries().join(path).exists();
        let (is_there, name) = match self {
            Self::Program(name) => (is_on_path(name), name),
            Self::Python => (is_installed("py/bin/pip"), "python3-venv"),
            Self::Django => {
                (is_installed("django/postgresql/initdb"), "postgresql, and Python 3.12 or micromamba")
            }
            Self::JavaScript => (is_on_path("node") && is_installed("js/node_modules"), "nodejs and npm"),
            Self::Java => {
                let has_both = is_installed("java/amqp-client.jar") && is_on_path("javac");
                (has_both, "default-jdk-headless and librabbitmq-client-java")
            }
            Self::Browser => {
                let has_programs = is_on_path("chromium") && is_on_path("node");
                (has_programs && is_installed("ui/node_modules"), "chromium, nodejs and npm")
            }
            Self::Namespaces => (is_on_path("ip") && may_unshare(), "iproute2 and user namespaces"),
        };
        (!is_there).then_some(name)
    }
}

fn is_on_path(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut folders =
        env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(|it| Path::new(it).to_owned()));
    folders.any(|folder| folder.join(program).is_file())
}

fn may_unshare() -> bool {
    let unshare = Command::new("unshare").args(["--map-root-user", "--net", "--mount", "true"]).output();
    unshare.is_ok_and(|ended| ended.status.success())
}

/// Whether the running test has to return at once. It has been [skipped](skip) then.
pub fn lacks(needs: &[Need]) -> bool {
    if needs.iter().any(|need| need.is_third_party()) && is_left_to_all() {
        return true;
    }
    let missing = needs.iter().find_map(|need| need.missing());
    missing.inspect(|what| skip(&format!("it needs {what}"))).is_some()
}

/// Whether `ALL_TESTS` is set, as by `tests/run all`. Otherwise nothing is installed, and long tests run in a short form.
pub fn runs_all_tests() -> bool {
    env::var_os("ALL_TESTS").is_some()
}

/// Whether the running test, which needs a download, has to return at once.
pub fn is_left_to_all() -> bool {
    if !runs_all_tests() {
        say_skipped("it is left to tests/run all");
    }
    !runs_all_tests()
}

/// Say that the running test, or a part of it, is left out. `tests/run` lists these lines at its end.
pub fn skip(why: &str) {
    assert!(env::var_os("CI").is_none_or(|value| value.is_empty()), "CI skips no test, but {why}");
    say_skipped(why);
}

fn say_skipped(why: &str) {
    let test = thread::current();
    // The test harness would capture the output of `eprintln!`. One write keeps other tests out of the line.
    let line = format!("SKIPPED {}: {why}\n", test.name().unwrap_or("a test"));
    let _ = io::stderr().write_all(line.as_bytes());
    // nextest shows nothing of a test that passes, so `tests/run` reads this.
    target::update("skipped", |lines| {
        if !lines.contains(&line) {
            lines.push_str(&line);
        }
    });
}
