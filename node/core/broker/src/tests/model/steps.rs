//! What can happen in a case. Any list of steps is valid: one whose topic or channel does not exist does nothing.

use std::collections::BTreeSet;

use bruit_machine::dice::Dice;

pub(super) type Name = &'static str;

/// The topic whose policy keeps finished messages.
pub(super) const KEPT: Name = "kept";
pub(super) const TOPICS: [Name; 2] = ["t", KEPT];
pub(super) const CHANNELS: [Name; 4] = ["a", "b", "a.dead", "b.dead"];

/// Where a channel's dead letters go.
pub(super) fn dead_letters(channel: &str) -> Option<Name> {
    CHANNELS.into_iter().find(|name| name.strip_suffix(".dead") == Some(channel))
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    CreateTopic(Name),
    CreateChannel(Name, Name),
    Topic(Name, TopicStep),
    Channel(Name, Name, ChannelStep),
    Wait {
        ms: u64,
    },
    /// Fill the segment with messages that nobody needs. The next one gets a checkpoint, and reclaim follows that.
    Checkpoint,
    /// Have the cleaner work on the `nth` newest segment in the background, whether or not that pays.
    Clean {
        nth: usize,
    },
    Regroup {
        nth: usize,
    },
    /// Stop in order, and start again.
    Restart,
    Crash(Crash),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum TopicStep {
    Publish {
        count: u64,
        size: usize,
    },
    /// Publish for the next multiple of `period` ms, so that neighbours often have the same due time.
    Schedule {
        count: u64,
        period: u64,
    },
    Cancel(Pick),
    Promote(Pick),
    Pause(bool),
    /// Drop the topic's messages from the cache.
    Evict,
    Empty,
    Delete,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum ChannelStep {
    Take(usize),
    Ack(Pick),
    Nack {
        pick: Pick,
        delay: u64,
    },
    /// Make dead letters at once.
    Reject(Pick),
    Redrive(Pick),
    Replay(Pick),
    Skip(Pick),
    Pause(bool),
    Empty,
    Delete,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Crash {
    /// Otherwise only the process dies, and the page cache stays.
    pub(super) loses_power: bool,
    /// The steps go on until the middle or the end of this disk operation, counted from now. With 0 it comes at once.
    pub(super) at_operation: u64,
    /// The same for a second crash, counted from the beginning of the recovery.
    pub(super) again_at: Option<u64>,
}

/// Which of the messages that a step could apply to are meant.
#[derive(Debug, Clone, Copy)]
pub(super) enum Pick {
    All,
    First,
    Last,
    EveryOther,
}

impl Pick {
    pub(super) fn among(self, numbers: impl Iterator<Item = u64>) -> BTreeSet<u64> {
        match self {
            Self::All => numbers.collect(),
            Self::First => numbers.take(1).collect(),
            Self::Last => numbers.last().into_iter().collect(),
            Self::EveryOther => numbers.skip(1).step_by(2).collect(),
        }
    }
}

/// The steps of a case.
pub(super) fn draw(seed: u64) -> Vec<Step> {
    let dice = &mut Dice::new(seed);
    let topics = one_of(dice, &[&TOPICS[..1], &TOPICS[1..], &TOPICS]);

    // Each case leaves out some kinds of steps and favours others. An even mix would seldom get far in any direction.
    let mut kinds = Vec::new();
    for (kind, (weight, _)) in one_of_each_kind(dice, topics).into_iter().enumerate() {
        kinds.extend(std::iter::repeat_n(
            kind,
            one_of(dice, &[0, 0, weight, weight, weight, 2 * weight + 10]),
        ));
    }

    let begin = |topic: &Name| [Step::CreateTopic(topic), Step::CreateChannel(topic, "a")];
    let mut steps = Vec::from_iter(topics.iter().flat_map(begin));
    for _ in 0..dice.between(10, 80) {
        steps.append(&mut one_of_each_kind(dice, topics)[one_of(dice, &kinds)].1);
    }
    steps
}

/// A step of each kind, and a few that do most when they come together. Each has its usual weight.
fn one_of_each_kind(dice: &mut Dice, topics: &[Name]) -> Vec<(usize, Vec<Step>)> {
    let topic = one_of(dice, topics);
    let channel = one_of(dice, &["a", "a", "a", "a", "b", "b", "a.dead"]);
    let on_topic = |step| Step::Topic(topic, step);
    let on_channel = |step| Step::Channel(topic, channel, step);
    let pick = one_of(dice, &[Pick::All, Pick::All, Pick::First, Pick::Last, Pick::EveryOther]);
    let count = dice.between(1, 5);
    let crash = Crash {
        loses_power: dice.chance(500),
        at_operation: dice.below(30).saturating_sub(5),
        again_at: dice.chance(300).then(|| dice.between(1, 50)),
    };
    let publish = on_topic(TopicStep::Publish { count, size: one_of(dice, &[20, 20, 200, 1_500]) });
    let schedule = on_topic(TopicStep::Schedule { count, period: one_of(dice, &[100, 3_000, 20_000]) });
    let write = one_of(dice, &[publish, schedule]);
    let take = on_channel(ChannelStep::Take(one_of(dice, &[1, 3, 50])));
    let ack = on_channel(ChannelStep::Ack(pick));
    let nack = on_channel(ChannelStep::Nack { pick, delay: one_of(dice, &[0, 0, 100, 5_000]) });
    let wait = Step::Wait { ms: one_of(dice, &[2, 20, 20, 200, 200, 2_000, 11_000]) };
    let nth = one_of(dice, &[0, 0, 0, 1, 2, 5]);
    let copy = one_of(dice, &[Step::Clean { nth }, Step::Regroup { nth }]);
    let crash_soon = Step::Crash(Crash { at_operation: dice.between(1, 10), ..crash });
    vec![
        (6, vec![Step::CreateTopic(topic), Step::CreateChannel(topic, channel)]),
        (14, vec![publish]),
        (6, vec![schedule]),
        (3, vec![on_topic(TopicStep::Cancel(pick))]),
        (2, vec![on_topic(TopicStep::Promote(pick))]),
        (4, vec![write, on_topic(TopicStep::Pause(true)), write]),
        (6, vec![on_topic(TopicStep::Pause(dice.chance(200)))]),
        (3, vec![on_topic(TopicStep::Evict)]),
        (1, vec![on_topic(TopicStep::Empty)]),
        (1, vec![on_topic(TopicStep::Delete), one_of(dice, &[wait, Step::CreateTopic(topic)])]),
        (6, vec![take]),
        (4, vec![one_of(dice, &[ack, nack])]),
        (8, vec![take, ack]),
        (6, vec![take, nack]),
        (4, vec![take, on_channel(ChannelStep::Reject(pick))]),
        (4, vec![on_channel(ChannelStep::Redrive(pick))]),
        (4, vec![on_channel(ChannelStep::Replay(pick))]),
        (2, vec![on_channel(ChannelStep::Skip(pick))]),
        (2, vec![on_channel(ChannelStep::Pause(dice.chance(300)))]),
        (1, vec![on_channel(ChannelStep::Empty)]),
        (
            1,
            vec![on_channel(ChannelStep::Delete), one_of(dice, &[wait, Step::CreateChannel(topic, channel)])],
        ),
        (4, vec![wait]),
        (5, vec![Step::Checkpoint]),
        (4, vec![copy]),
        (5, vec![Step::Checkpoint, copy, wait]),
        (4, vec![Step::Restart]),
        (6, vec![Step::Crash(crash)]),
        (5, vec![wait, crash_soon, Step::Checkpoint]),
    ]
}

pub(super) fn one_of<T: Copy>(dice: &mut Dice, choices: &[T]) -> T {
    choices[dice.index(choices.len())]
}
