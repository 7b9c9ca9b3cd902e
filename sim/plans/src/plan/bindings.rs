//! The tables `[bindings.NAME]`: an AMQP exchange that gets publishes at all nodes, while queues are bound to it at any.

/// One such table.
#[derive(Debug, Clone)]
pub struct Bindings {
    pub exchange: String,
    pub kind: ExchangeKind,
    /// The publishes of all nodes together.
    pub per_second: f64,
    /// How many lasting queues are bound during the plan.
    pub queues: u64,
    /// How many clients have an exclusive queue.
    pub exclusive: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExchangeKind {
    Fanout,
    Direct,
    Topic,
}

impl ExchangeKind {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Fanout => "fanout",
            Self::Direct => "direct",
            Self::Topic => "topic",
        }
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let known = [Self::Fanout, Self::Direct, Self::Topic].into_iter().find(|it| it.name() == text);
        known.ok_or_else(|| "write \"fanout\", \"direct\" or \"topic\"".to_owned())
    }
}
