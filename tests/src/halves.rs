//! Divides the tests in two for each choice that should not matter to them, so that both ways are tested as often.

use std::thread;

/// A way in which users run the node, and that half of the tests take.
#[derive(Clone, Copy)]
pub(crate) enum Half {
    KeptConnections = 0,
    DefaultSegments = 1,
}

impl Half {
    /// Whether the running test is in this half. The name of its function decides, so a failure can be repeated,
    /// and moving a test changes nothing.
    pub(crate) fn has_this_test(self) -> bool {
        let test = thread::current();
        let function = test.name().and_then(|path| path.rsplit("::").next()).unwrap_or_default();
        let mut hash = flate2::Crc::new();
        hash.update(function.as_bytes());
        (hash.sum() >> self as u32) & 1 == 1
    }
}
