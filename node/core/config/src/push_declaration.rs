//! The policies in an entry of `--push`.

use std::collections::BTreeMap;

use bruit_wire::ChannelName;

/// What an entry declares for each channel that it pushes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PushDeclaration {
    /// The topic or pattern, and the channel, of its entry.
    pub topic: String,
    pub channel: ChannelName,
    /// By their names in `/declare`. An empty value removes a default.
    pub policies: BTreeMap<&'static str, String>,
    /// Whether a default may go back to a stricter earlier value.
    pub is_forced: bool,
}

impl PushDeclaration {
    pub fn belongs_to(&self, target: &crate::PushTarget) -> bool {
        self.topic == target.topic && self.channel == target.channel
    }
}
