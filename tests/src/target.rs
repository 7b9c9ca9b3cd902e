//! Cargo's target directory, and what the tests share through it. nextest runs each test in a process of its own, so a `static` is
//! not enough for that.

#![expect(clippy::disallowed_types, reason = "the tests are outside of the node: their files are real")]

use std::{
    env,
    fs::{self, File},
    path::PathBuf,
    process::Command,
};

use crate::tree;

/// The directory of the profile that the running test was built with, such as `target/debug`.
pub(crate) fn profile() -> PathBuf {
    let test = env::current_exe().expect("the running test has a path");
    test.ancestors().nth(5).expect("a test lies in <profile>/build/<package>/<hash>/out").to_owned()
}

pub(crate) fn root() -> PathBuf {
    profile().parent().expect("a profile lies in the target directory").to_owned()
}

/// Cargo, as if it were started from a shell at the root of the repository.
pub fn cargo() -> Command {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // These describe the test's own package. ring's build script watches them, so everything above it would be compiled again.
    for (name, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    cargo.current_dir(tree::root());
    cargo
}

/// Change a text that all tests share, and that is empty at first. Other tests wait meanwhile.
pub(crate) fn update<T>(name: &str, change: impl FnOnce(&mut String) -> T) -> T {
    let path = profile().join(format!(".tests-{name}"));
    let lock =
        File::options().create(true).append(true).open(&path).expect("the target directory is writable");
    lock.lock().expect("a file can be locked");

    let mut text = fs::read_to_string(&path).expect("the file has text");
    let result = change(&mut text);
    fs::write(&path, text).expect("the target directory is writable");
    result
}

/// Run a command that has to succeed, unless another process of the same nextest run has done so. It has no time limit.
pub(crate) fn prepare_once(name: &str, command: &mut Command) {
    let this_run = env::var("NEXTEST_RUN_ID").ok();
    update(name, |last_run| {
        if this_run.as_ref() != Some(last_run) {
            let ended = command.output().expect("the command can be started");
            assert!(ended.status.success(), "{command:?}: {}", String::from_utf8_lossy(&ended.stderr));
            *last_run = this_run.unwrap_or_default();
        }
    });
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, thread};

    use super::update;

    #[test]
    fn concurrent_updates_each_see_the_one_before() {
        let grow = |text: &mut String| {
            thread::yield_now();
            text.push('x');
            text.len()
        };
        update("example", String::clear);
        let lengths = thread::scope(|scope| {
            let threads = [(); 32].map(|()| scope.spawn(|| update("example", grow)));
            BTreeSet::from(threads.map(|thread| thread.join().unwrap()))
        });
        assert_eq!(lengths, BTreeSet::from_iter(1..=32));
    }
}
