//! Third-party client libraries, at pinned versions.

use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
};

use crate::{command::run, needs::is_own_tests_only, tree};

/// Install the libraries below the target directory if they are missing, and return their path. A test asks
/// [`lacks`](crate::needs::lacks) first, for they may need packages that only root can install.
pub fn libraries() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| {
        let test = std::env::current_exe().expect("the running test has a path");
        let target = test.ancestors().nth(3).expect("a test lies in <target>/<profile>/deps");
        let path = target.join("clients");
        if is_own_tests_only() {
            return path;
        }
        let mut install = Command::new(tree::root().join("tests/clients/install"));
        install.arg(&path);
        let ended = run(install, b"");
        assert_eq!(ended.code, Some(0), "the client libraries cannot be installed: {}", ended.stderr);
        path
    })
}
