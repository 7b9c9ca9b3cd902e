//! Which channels the nodes push by a pattern.

use std::sync::Arc;

use super::View;
use crate::{PushPattern, catalogue::Pushers};

impl View {
    pub(crate) fn with_pushers(self, pushers: &Arc<Pushers>) -> Self {
        Self { pushers: Arc::clone(pushers), ..self }
    }

    /// The patterns of all nodes, also of those that are away.
    pub fn push_patterns(&self) -> impl Iterator<Item = &PushPattern> {
        self.pushers.keys()
    }
}
