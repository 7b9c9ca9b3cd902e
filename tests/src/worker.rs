//! Consumers from `tests/clients`, as child processes.

use std::{
    fs,
    path::Path,
    process::{Child, Command},
};

use crate::{Node, libraries, tree, wait};

/// A consumer that prints each message which it finishes. It ends with the test.
pub struct Worker {
    process: Child,
    printed: tempfile::NamedTempFile,
}

impl Worker {
    pub fn start(interpreter: &Path, script: &str, node: &Node, words: &[&str]) -> Self {
        let printed = tempfile::NamedTempFile::new().expect("a file");
        let mut command = Command::new(interpreter);
        command.arg(tree::root().join("tests/clients").join(script)).arg(node.tcp_address().to_string());
        command.args(words).env("NODE_PATH", libraries().join("js/node_modules"));
        command.stdout(printed.reopen().expect("the file is there"));
        Self { process: command.spawn().expect("the interpreter runs"), printed }
    }

    pub fn wait_for(&self, what: &str, count: usize) {
        let lines = || fs::read_to_string(&self.printed).expect("it can be read").lines().count();
        wait::until(what, || lines() >= count);
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
