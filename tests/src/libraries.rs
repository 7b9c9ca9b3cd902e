//! Third-party libraries and tools, at pinned versions.

use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use crate::{needs::runs_all_tests, target, tree};

/// The directory of the client libraries. A test asks [`lacks`](crate::needs::lacks) first.
pub fn libraries() -> &'static Path {
    static PATH: LazyLock<PathBuf> = LazyLock::new(|| installed("clients"));
    &PATH
}

/// The directory of the programs that check units, alerts and the chart.
pub fn deploy_tools() -> &'static Path {
    static PATH: LazyLock<PathBuf> = LazyLock::new(|| installed("deploy"));
    &PATH
}

/// The only place where a test installs anything, and only in a run of all tests.
fn installed(name: &str) -> PathBuf {
    let path = target::root().join(name);
    if runs_all_tests() {
        target::prepare_once(
            name,
            Command::new(tree::root().join(format!("tests/{name}/install"))).arg(&path),
        );
    }
    path
}
