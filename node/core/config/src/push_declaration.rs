//! The policies in an entry of `--push`.

use std::collections::BTreeMap;

/// What an entry declares for each channel that it pushes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PushDeclaration {
    /// By their names in `/declare`. An empty value removes a default.
    pub policies: BTreeMap<&'static str, String>,
    /// Whether a default may go back to a stricter earlier value.
    pub is_forced: bool,
}
