//! What an operator has asked the mesh to do with its topics and channels. Pure.

/// How long a node may take to answer. It waits for the others.
pub(crate) const ANSWER_TIMEOUT_MS: u64 = 30_000;

/// One request to a node, for the whole mesh. Times are milliseconds since the plan began.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Operation {
    pub(crate) verb: Verb,
    pub(crate) topic: String,
    /// `None` if the request is about the topic itself.
    pub(crate) channel: Option<String>,
    /// The position of the node that was asked.
    pub(crate) node: usize,
    /// The position of the fault that made the request.
    pub(crate) fault: usize,
    pub(crate) sent: u64,
    /// `None` if no success was seen. The request may have taken effect all the same.
    pub(crate) answered: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Create,
    Delete,
    Empty,
    Replay,
}

impl Operation {
    /// When it was answered, or given up.
    pub(crate) fn ended(&self) -> u64 {
        self.answered.unwrap_or(self.sent + ANSWER_TIMEOUT_MS)
    }

    /// Whether it names a `topic/channel`, or its topic.
    pub(crate) fn is_about(&self, queue: &str) -> bool {
        let (topic, channel) = queue.split_once('/').unwrap_or_default();
        self.topic == topic && self.channel.as_ref().is_none_or(|named| named == channel)
    }
}
