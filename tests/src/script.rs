//! Runs tests that are written in Python.

use std::process::Command;

use crate::{
    binary, libraries,
    needs::{Need, lacks},
    tree,
};

/// [`run`] a script with the system's Python, unless something that it `needs` is missing.
pub fn python(args: &[&str], needs: &[Need]) {
    if !lacks(needs) {
        run(Command::new("python3"), args);
    }
}

/// Run a script that has to succeed. `args` are its path below `tests/tests`, and its arguments.
pub fn run(mut interpreter: Command, args: &[&str]) {
    let (script, args) = args.split_first().expect("a script is named");
    let script = tree::root().join("tests/tests").join(script);
    interpreter.arg("-B").arg(&script).args(args).current_dir(script.parent().expect("it lies in a folder"));
    interpreter.env("BRUIT_BIN", binary::bruit()).env("LIBRARIES", libraries());
    let ended = interpreter.output().expect("python3 can be started");
    print!("{}", String::from_utf8_lossy(&ended.stdout));
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
}
