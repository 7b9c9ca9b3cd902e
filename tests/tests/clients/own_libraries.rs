//! bruit's own clients: the behaviours that all of them share, and the tests of each package.

use std::process::Command;

use bruit_tests::{
    binary, libraries,
    needs::{Need, lacks},
    tree,
};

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
        behaviours(&["behaviours", "access", "jobs", "broadcast"])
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
