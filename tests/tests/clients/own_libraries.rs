//! bruit's own clients: the behaviours that all of them share, and the tests of each package.
//!
//! They also have to pass the tests and drivers of 0.4.0, whose copies never change. A copy runs only once today's file differs from
//! it, since the same test would otherwise run twice.

use std::{fs, process::Command};

use bruit_tests::{
    binary, libraries,
    needs::{Need, lacks},
    tree,
};

const RELEASED: &str = "tests/releases/40b4e93/clients";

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
    passes(behaviours(&["behaviours", "jobs"]).arg(binary::bruit().with_file_name("behaviour-driver")));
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

fn has_changed(released: &str, current: &str) -> bool {
    let current = fs::read_to_string(tree::root().join(current)).unwrap_or_default();
    tree::text(&format!("{RELEASED}/{released}")) != current
}

/// The released files of tests that today's differ from: all, if the `shared` file that they import does.
fn changed_tests(language: &str, shared: &str) -> Vec<String> {
    let differs = |name: &str| {
        has_changed(&format!("{language}/{name}"), &format!("node/client/{language}/tests/{name}"))
    };
    let files = fs::read_dir(tree::root().join(RELEASED).join(language)).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    names
        .filter(|name| name.contains("test") && name != shared && (differs(shared) || differs(name)))
        .collect()
}

#[test]
fn the_rust_client_passes_its_released_tests() {
    if has_changed("driver.rs", "tests/clients/behaviours/rust/src/main.rs") {
        passes(behaviours(&["behaviours"]).arg(binary::bruit().with_file_name("behaviour-driver-40b4e93")));
    }
}

#[test]
fn the_python_client_passes_its_released_tests() {
    if lacks(&[Need::Python, Need::Program("openssl")]) {
        return;
    }
    let python = libraries().join("apps/bin/python");
    let changed = changed_tests("python", "conftest.py");
    if !changed.is_empty() {
        let files = changed.iter().map(|name| format!("{RELEASED}/python/{name}"));
        passes(Command::new(&python).args(["-m", "pytest", "-q", "-p", "no:cacheprovider"]).args(files));
    }
    if has_changed("driver.py", "tests/clients/behaviours/driver.py") {
        for style in ["sync", "asyncio"] {
            passes(behaviours(&["behaviours"]).arg(&python).args([&format!("{RELEASED}/driver.py"), style]));
        }
    }
}

#[test]
fn the_typescript_client_passes_its_released_tests() {
    if lacks(&[Need::JavaScript, Need::Program("openssl")]) {
        return;
    }
    let changed = changed_tests("typescript", "stage.mts");
    if !changed.is_empty() {
        let mut script = Command::new(tree::root().join("tests/clients/typescript"));
        passes(
            script
                .args(["test-in", &format!("{RELEASED}/typescript")])
                .args(changed)
                .env("LIBRARIES", libraries()),
        );
    }
    if has_changed("driver.mjs", "tests/clients/behaviours/driver.mjs") {
        let modules = libraries().join("typescript/node_modules");
        passes(
            behaviours(&["behaviours"])
                .args(["node", &format!("{RELEASED}/driver.mjs")])
                .env("NODE_PATH", modules),
        );
    }
}
