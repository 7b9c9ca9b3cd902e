//! Which messages a token may read, given the filters of its channels. Pure.
//!
//! A channel without a filter gets every message, so whoever may consume one may read the whole topic. That ends once one of a
//! token's channels has the policy `only`: the token is then *confined* to its channels, unless it has all of them.
//!
//! A channel also holds what its filter will drop, since it looks at a message only before a delivery. So a confined token
//! [sees](Reader::filter_of) its channel through the filter, and may not [count](Reader::check_channel) by content in it.
//!
//! **Invariant:** the answers go by the patterns of tokens and policies, and not by the channels that exist or that a node has heard of.

use bruit_access::auth::lacks;
use bruit_delivery::dead_letters::{CHANNEL_NAME_MAX, dead_letter_name};
use bruit_policy::{Policies, Policy};
use bruit_wire::auth::{DEAD_SUFFIX, Grant, Scope};

/// A token, and the policies by which it is judged. A topic or channel may be a pattern with `*`. Errors say what the token lacks.
#[derive(Clone, Copy)]
pub struct Reader<'a> {
    pub grant: &'a Grant,
    pub policies: &'a Policies,
}

/// Which messages of a channel are meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Among {
    Unfinished,
    /// All others of the topic, also those that the channel never had.
    Done,
}

impl<'a> Reader<'a> {
    /// Fail unless it may read all messages of a topic.
    pub fn check_topic(self, topic: &str) -> Result<(), String> {
        if !self.grant.may_consume(topic) {
            return Err(self.grant.explained(lacks("subscribe", topic, None)));
        }
        self.confining(topic).map_or(Ok(()), |filter| Err(lacks_all(topic, filter)))
    }

    /// Fail unless it may read all these messages of a channel, whatever a filter says of them.
    pub fn check_channel(self, topic: &str, channel: &str, among: Among) -> Result<(), String> {
        if !self.grant.may_subscribe(topic, channel) {
            return self
                .check_topic(topic)
                .map_err(|_| self.grant.explained(lacks("subscribe", topic, Some(channel))));
        }
        self.filter_of(topic, channel, among).map_or(Ok(()), |filter| Err(lacks_all(topic, filter)))
    }

    /// The policy `only` that keeps some of these messages from it, in a channel that it may consume.
    pub fn filter_of(self, topic: &str, channel: &str, among: Among) -> Option<&'a Policy> {
        let confining = self.confining(topic)?;
        let filters = self.policies.filters(topic);
        let of = |channel| filters.iter().copied().find(|it| it.is_about(topic, Some(channel)));
        // A channel of dead letters is done with the whole topic, apart from those that it holds.
        let source = channel.strip_suffix(DEAD_SUFFIX).filter(|_| among == Among::Done);
        // The longest name may have lost the end of its source's, which a filter's pattern would match.
        let may_be_cut = channel.len() == CHANNEL_NAME_MAX;
        of(channel).or_else(|| of(source?).or(may_be_cut.then_some(confining)))
    }

    /// Fail if a replay or redrive into this channel could bring it what a filter withholds: dead letters pass none.
    pub fn check_redelivery(self, topic: &str, channel: &str) -> Result<(), String> {
        match channel.ends_with(DEAD_SUFFIX) && self.grant.may_subscribe(topic, channel) {
            true => self.check_channel(topic, channel, Among::Done),
            false => Ok(()),
        }
    }

    /// Fail unless it may read what a topic passes on to others, or what one of its channels does with dead letters.
    pub fn check_source(self, topic: &str, channel: Option<&str>) -> Result<(), String> {
        match channel {
            Some(channel) if self.grant.may_subscribe(topic, channel) => Ok(()),
            _ => self.check_topic(topic),
        }
    }

    /// Fail unless it may have those messages moved or copied to the topic `target`. An administrator may, unless that would let it
    /// read them. Others need the rights to do it by hand.
    pub fn check_passing_on(self, topic: &str, channel: Option<&str>, target: &str) -> Result<(), String> {
        if self.grant.may(Scope::Admin) {
            return if self.grant.may_consume(target) { self.check_source(topic, channel) } else { Ok(()) };
        }
        self.check_source(topic, channel)?;
        self.grant
            .may_publish(target)
            .then_some(())
            .ok_or_else(|| self.grant.explained(lacks("publish", target, None)))
    }

    /// A filter that confines it to its channels.
    fn confining(self, topic: &str) -> Option<&'a Policy> {
        let filters = self.policies.filters(topic);
        if filters.is_empty() || self.grant.may_subscribe(topic, "*") {
            return None;
        }
        filters.into_iter().find(|filter| {
            filter.pattern.split_once('/').is_some_and(|(_, channels)| {
                self.grant.may_subscribe_to_any(topic, channels)
                    || self.grant.may_subscribe(topic, &dead_letter_name(channels))
            })
        })
    }
}

fn lacks_all(topic: &str, filter: &Policy) -> String {
    format!(
        "{}, and may read only what the policy only of {} lets through",
        lacks("subscribe", topic, Some("*")),
        filter.pattern
    )
}
