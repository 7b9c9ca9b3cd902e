//! Finds the binary under test.

use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
};

use crate::target;

/// The `bruit` binary: `BRUIT_BIN` if set (`tests/run` sets it), else a fresh build in the profile of this test.
pub fn bruit() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| match std::env::var_os("BRUIT_BIN") {
        Some(path) => PathBuf::from(path),
        None => built(),
    })
}

/// A link to the binary in `dir`, called `name`.
pub fn linked(name: &str, dir: &Path) -> PathBuf {
    let link = dir.join(name);
    if !link.exists() {
        std::os::unix::fs::symlink(bruit(), &link).expect("a link can be made");
    }
    link
}

/// Remove the tests' own variables from the environment of a node, which would warn that they are not settings.
pub(crate) fn hide_own_variables(command: &mut Command) {
    command.env_remove("BRUIT_BIN").env_remove("BRUIT_KILLS");
}

/// Bring the binary and the client programs beside it up to date, so that no test judges one that is older than its source.
///
/// Cargo builds only the binaries of a test's own package. After `cargo test` has compiled the libraries, this only links them.
fn built() -> PathBuf {
    let directory = target::profile();
    let mut build = target::cargo();
    build.args(["build", "--quiet", "--locked", "--target-dir"]).arg(target::root());
    build.args(["--bin=bruit", "--bin=behaviour-driver", "--bin=shop", "--bin=billing"]);
    if !directory.ends_with("debug") {
        build.arg("--profile").args(directory.file_name());
    }
    target::prepare_once("binaries", &mut build);
    directory.join("bruit")
}
