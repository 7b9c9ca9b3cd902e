//! Adds declarations, changes of policies, promotions and single broken links to a wide or combined plan.
//!
//! They have dice of their own, so they leave the rest of a seed's plan as it is.

use bruit_machine::dice::Dice;

use crate::draft::Fault;

/// In how many of a thousand plans each is drawn.
const USUAL: u64 = 250;

/// What a plan offers to them.
pub(crate) struct Changes<'a> {
    pub(crate) length_ms: u64,
    pub(crate) nodes: Vec<String>,
    /// A `topic/channel` that exists from the start.
    pub(crate) channel: &'a str,
    /// One of its producers.
    pub(crate) producer: &'a str,
    /// The key of its topic's `dedupe`.
    pub(crate) dedupe_key: Option<&'a str>,
    /// Whether a link may break. That would end the calm of a plan that has no other such fault.
    pub(crate) is_rough: bool,
}

impl Changes<'_> {
    pub(crate) fn draw(&self, mut dice: Dice) -> Vec<Fault> {
        let Self { channel, producer, .. } = *self;
        let topic = channel.split('/').next().unwrap_or_default();
        let strict = |verb| format!("{verb} {channel} with only=json:/producer = {producer}");
        let wide = |verb| format!("{verb} {channel} with only=json:/producer ~ *");

        let mut stories = vec![
            vec![strict("set"), wide("set")],
            vec![strict("declare"), wide("declare"), strict("declare")],
            vec![format!("promote {}", if dice.chance(500) { topic } else { channel })],
        ];
        // A FIFO queue has its own window.
        if let Some(key) = self.dedupe_key.filter(|_| !topic.ends_with(".fifo")) {
            stories.push(vec![format!("set {topic} with dedupe=50s by {key}")]);
        }
        if self.is_rough && self.nodes.len() > 2 {
            let first = dice.index(self.nodes.len());
            let [one, other] = [first, first + 1].map(|index| &self.nodes[index % self.nodes.len()]);
            stories.push(vec![format!("partition {one} from {other} for {}ms", dice.between(1000, 60_000))]);
        }
        stories.retain(|_| dice.chance(USUAL));

        // A strict filter excuses what came before its end, so these leave the last part of a plan alone.
        let mut faults = Vec::new();
        for story in stories {
            let (mut at, longest_pause) = (0, self.length_ms / 2 / story.len() as u64);
            for fault in story {
                at += dice.between(100, longest_pause);
                faults.push(Fault::new(at, fault));
            }
        }
        faults
    }
}
