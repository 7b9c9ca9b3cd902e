//! Finds the binary under test.

use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
};

/// The `bruit` binary: `BRUIT_BIN` if set (`tests/run` sets it), else a fresh build in the profile of this test.
pub fn bruit() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| match std::env::var_os("BRUIT_BIN") {
        Some(path) => PathBuf::from(path),
        None => built("bruit"),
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

/// Build `package` into the profile directory of the running test, so that no test judges a binary older than the
/// source.
fn built(package: &str) -> PathBuf {
    let test = std::env::current_exe().expect("the running test has a path");
    let profile = test.ancestors().nth(2).expect("a test lies in <target>/<profile>/deps");
    let target = profile.parent().expect("a profile directory lies in the target directory");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = Command::new(cargo);
    build.args(["build", "--quiet", "--locked", "--package", package]);
    build.current_dir(crate::tree::root()).arg("--target-dir").arg(target);
    if profile.ends_with("release") {
        build.arg("--release");
    }
    let status = build.status().expect("cargo can be started");
    assert!(status.success(), "building {package} failed: {status}");
    let path = profile.join(package);
    assert!(path.is_file(), "{} is missing although it was built", path.display());
    path
}
