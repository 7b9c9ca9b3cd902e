//! Runs the model through its binary, which is optimised although test programs are not.

/// Assert that the model succeeds with the `long` arguments if `ALL_TESTS` is set, and otherwise with the `short` ones.
fn succeeds(short: &str, long: &str) {
    let arguments = bruit_sweep::short_or_long(short, long);
    let ended = bruit_sweep::own_binary("bruit-model").args(arguments.split(' ')).output().unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()));
}

#[test]
fn the_control_keeps_its_promises() {
    succeeds("all 0", "all 1");
    succeeds("walk 1 10", "walk 1 300");
}

#[test]
fn every_planted_mistake_is_found() {
    succeeds("bugs 1", "bugs");
}
