//! Consumers with the key `broadcast`: each of their processes has an ephemeral channel of its own.

use super::{Consumer, Plan, Protocol, topic_of};

/// With the longest numbers and `#ephemeral`, such a name still fits into that of a channel.
const NAME_MAX: usize = 40;

/// The `topic/channel` that stands for all channels of a group.
pub(super) fn pattern(topic: &str, group: &str) -> String {
    format!("{topic}/{group}.*#ephemeral")
}

impl Consumer {
    /// Why it cannot have `broadcast`.
    pub(super) fn broadcast_problem(&self, plan: &Plan) -> Option<String> {
        if !plan.topics.iter().any(|it| it == topic_of(&self.queue)) {
            Some("write a topic that the plan has under [topics]".to_owned())
        } else if !matches!(self.protocol, Protocol::Nsq | Protocol::Http) {
            Some("it needs the protocol \"nsq\" or \"http\"".to_owned())
        } else if self.has_sidecar || self.replaced_after.is_some() {
            Some("it excludes sidecar and replaced_after".to_owned())
        } else if self.name.len() > NAME_MAX || self.name.contains('#') {
            Some(format!(
                "channels are named after the group, so give that up to {NAME_MAX} characters and no #"
            ))
        } else {
            None
        }
    }

    /// The consumer with this `number` in the plan, after so many `starts`.
    pub fn process(&self, number: usize, starts: u64) -> Self {
        let mut process = self.clone();
        if self.is_broadcast {
            process.queue = self.queue.replace('*', &format!("{}-{starts}", number + 1));
        }
        process
    }
}

impl Plan {
    /// How many channels of a topic such consumers have at a time.
    pub(crate) fn broadcast_channels(&self, topic: &str) -> usize {
        let groups = self.consumers.iter().filter(|it| it.is_broadcast && topic_of(&it.queue) == topic);
        groups.map(|it| it.count as usize).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Mode;

    fn parse(keys: &str) -> Result<Plan, String> {
        let text =
            format!("faults = '1s kill cache'\ntopics.t.channels = ['c']\nconsumers.cache = {{ {keys} }}");
        Plan::parse(&text, "plan".as_ref(), Mode::Test).map_err(|problems| problems.0.concat())
    }

    #[test]
    fn each_process_has_a_channel_that_faults_of_its_group_hit() {
        let plan = parse("broadcast = 't'").unwrap();
        assert_eq!(plan.consumers[0].process(0, 2).queue, "t/cache.1-2#ephemeral");
        let queues = ["t/cache.1-2#ephemeral", "t/cache.far.1-2#ephemeral", "t/c"];
        assert_eq!(queues.map(|it| plan.faults[0].hits_consumers_of(it)), [true, false, false]);
    }

    #[test]
    fn what_does_not_go_with_broadcast_is_named() {
        for (keys, word) in [
            ("broadcast = true", "write a topic"),
            ("broadcast = 't', channel = 't/c'", "not both"),
            ("broadcast = 't', protocol = 'sqs'", "needs the protocol"),
            ("broadcast = 't', sidecar = true", "excludes sidecar"),
        ] {
            assert!(parse(keys).unwrap_err().contains(word), "{keys}");
        }
    }
}
