//! `bruit backup` and `bruit restore`.

use std::path::Path;

use crate::command::{Ended, bruit};

/// Run `backup` or `restore`.
pub fn run(command: &str, backup: &Path, data: &Path) -> Ended {
    bruit(&[command, backup.to_str().unwrap(), "--data-path", data.to_str().unwrap()])
}
