//! bruit's own clients: the behaviours that all of them share, and the tests of each package.
//!
//! They also have to pass the tests and drivers of each release since 0.4.0, whose copies never change. A copy runs only if it differs
//! from the next release's file, or else from today's, since the same test would otherwise run twice. A file that a release has not
//! changed is a link to the earlier copy.

use std::{fs, process::Command};

use bruit_tests::{
    binary, libraries,
    needs::{Need, lacks},
    tree,
};

/// A release that had clients.
struct Release {
    commit: &'static str,
    /// The groups of behaviours that its drivers know.
    groups: &'static [&'static str],
}

/// Oldest first.
const RELEASES: [Release; 3] = [
    Release { commit: "40b4e93", groups: &["behaviours"] },
    Release { commit: "83b3bd1", groups: &["behaviours", "jobs", "recurring"] },
    Release { commit: "1448bb8", groups: &["behaviours", "jobs", "recurring", "broadcast"] },
];

/// These filters leave out the cases in which 0.5.0 had broken with 0.4.0, whose behaviour is back.
const PYTHON_FILTER: &str = "not test_each_job_starts_from_the_context_of_the_workers_start[False] \
    and not test_a_failing_repeat_fails_the_drain[Reject-None] \
    and not test_the_dead_letters_of_a_misspelt_queue_are_an_error";
/// This one also leaves out two counts that depend on the host's speed. Today's tests of them have a fake clock, or wait.
const TYPESCRIPT_FILTER: &str =
    "^(?!.*(a failing repeat fails the drain: 2|quick jobs share their requests|abandoned handlers stop))";

/// These programs limit each of their waits themselves.
fn passes(command: &mut Command) {
    command.current_dir(tree::root()).env("BRUIT_BIN", binary::bruit()).env("PYTHONDONTWRITEBYTECODE", "1");
    let ended = command.output().expect("the program can be started");
    let (stdout, stderr) = (String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
    assert!(ended.status.success(), "{stdout}\n{stderr}");
}

/// The runner of these groups of behaviours, or else of all. Further arguments are the command of a driver.
fn behaviours(groups: &[&str]) -> Command {
    let mut command = Command::new("python3");
    command.arg("tests/clients/behaviours/run").args(groups).arg("--");
    command
}

fn python_behaves(style: &str) {
    if !lacks(&[Need::Python]) {
        let python = libraries().join("apps/bin/python");
        passes(behaviours(&[]).arg(python).args(["tests/clients/behaviours/driver.py", style]));
    }
}

#[test]
fn the_rust_client_behaves() {
    passes(
        behaviours(&["behaviours", "jobs", "broadcast"])
            .arg(binary::bruit().with_file_name("behaviour-driver")),
    );
}

#[test]
fn the_sync_python_client_behaves() {
    python_behaves("sync");
}

#[test]
fn the_asyncio_client_behaves() {
    python_behaves("asyncio");
}

#[test]
fn the_typescript_client_behaves() {
    if !lacks(&[Need::JavaScript]) {
        let modules = libraries().join("typescript/node_modules");
        passes(
            behaviours(&[]).args(["node", "tests/clients/behaviours/driver.mjs"]).env("NODE_PATH", modules),
        );
    }
}

#[test]
fn the_python_package_passes_its_tests() {
    if !lacks(&[Need::Python, Need::Program("openssl")]) {
        let mut python = Command::new(libraries().join("apps/bin/python"));
        passes(python.args(["-m", "pytest", "-q", "-p", "no:cacheprovider", "node/client/python"]));
    }
}

#[test]
fn a_django_site_works_with_gunicorn_and_postgresql() {
    if !lacks(&[Need::Django]) {
        let mut python = Command::new(libraries().join("django/bin/python"));
        passes(python.args(["-m", "pytest", "-q", "tests/clients/django_site"]));
    }
}

#[test]
fn the_typescript_package_passes_its_tests() {
    if !lacks(&[Need::JavaScript, Need::Program("openssl")]) {
        let mut script = Command::new(tree::root().join("tests/clients/typescript"));
        passes(script.arg("test").env("LIBRARIES", libraries()));
    }
}

#[test]
fn the_built_packages_work_in_an_empty_environment() {
    if !lacks(&[Need::Python, Need::JavaScript]) {
        passes(Command::new("python3").arg("tests/deploy/packages.py").env("LIBRARIES", libraries()));
    }
}

impl Release {
    fn path(&self, file: &str) -> String {
        format!("tests/releases/{}/clients/{file}", self.commit)
    }

    fn has_changed(&self, released: &str, current: &str) -> bool {
        let next = RELEASES.iter().skip_while(|it| it.commit != self.commit).nth(1);
        let later = next.map_or_else(|| current.to_owned(), |next| next.path(released));
        // A copy lies one folder deeper than today's file, and so counts one more on its way to the root.
        let text = |path| {
            fs::read_to_string(tree::root().join(path))
                .unwrap_or_default()
                .replace("parents[5]", "parents[4]")
        };
        text(self.path(released)) != text(later)
    }

    /// Its files of tests that have changed since: all, if the `shared` file that they import has.
    fn changed_tests(&self, language: &str, shared: &str) -> Vec<String> {
        let differs = |name: &str| {
            self.has_changed(&format!("{language}/{name}"), &format!("node/client/{language}/tests/{name}"))
        };
        let files = fs::read_dir(tree::root().join(self.path(language))).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        names
            .filter(|name| name.contains("test") && name != shared && (differs(shared) || differs(name)))
            .collect()
    }
}

#[test]
fn the_rust_client_passes_its_released_tests() {
    for release in RELEASES {
        if release.has_changed("driver.rs", "tests/clients/behaviours/rust/src/main.rs") {
            // This client has no cron.
            let groups = Vec::from_iter(release.groups.iter().copied().filter(|group| *group != "recurring"));
            let driver = binary::bruit().with_file_name(format!("behaviour-driver-{}", release.commit));
            passes(behaviours(&groups).arg(driver));
        }
    }
}

#[test]
fn the_python_client_passes_its_released_tests() {
    if lacks(&[Need::Python, Need::Program("openssl")]) {
        return;
    }
    let python = libraries().join("apps/bin/python");
    for release in RELEASES {
        let changed = release.changed_tests("python", "conftest.py");
        if !changed.is_empty() {
            let files = changed.iter().map(|name| release.path(&format!("python/{name}")));
            let pytest = ["-m", "pytest", "-q", "-p", "no:cacheprovider", "-k", PYTHON_FILTER];
            // Some import `test_manual`, which has no copy, since it reads today's manual.
            let todays = tree::root().join("node/client/python/tests");
            passes(Command::new(&python).args(pytest).args(files).env("PYTHONPATH", todays));
        }
        if release.has_changed("driver.py", "tests/clients/behaviours/driver.py") {
            for style in ["sync", "asyncio"] {
                passes(behaviours(release.groups).arg(&python).args([&release.path("driver.py"), style]));
            }
        }
    }
}

#[test]
fn the_typescript_client_passes_its_released_tests() {
    if lacks(&[Need::JavaScript, Need::Program("openssl")]) {
        return;
    }
    for release in RELEASES {
        let changed = release.changed_tests("typescript", "stage.mts");
        if !changed.is_empty() {
            let mut script = Command::new(tree::root().join("tests/clients/typescript"));
            script.args(["test-in", &release.path("typescript"), "-t", TYPESCRIPT_FILTER]);
            passes(script.args(changed).env("LIBRARIES", libraries()));
        }
        if release.has_changed("driver.mjs", "tests/clients/behaviours/driver.mjs") {
            let (driver, modules) = (release.path("driver.mjs"), libraries().join("typescript/node_modules"));
            passes(behaviours(release.groups).args(["node", &driver]).env("NODE_PATH", modules));
        }
    }
}
