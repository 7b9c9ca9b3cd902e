//! What an authorisation server allows the owner of a secret.
//!
//! The server may be wrong, broken or an impostor. A reply is refused as a whole unless all of it is valid, and
//! the memory it can claim is bounded.

mod cover;
mod overlap;
mod pattern;
mod reply;

pub use self::{
    overlap::overlap,
    pattern::{InvalidPattern, Pattern},
    reply::GrantError,
};

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Longest reply that is read, bytes. nsqd has no limit.
pub const REPLY_MAX: usize = 256 * 1024;

/// The topic in which nodes keep what applications have said about the dead letters of all channels.
pub const ERRORS: &str = "bruit.errors";
/// The topic in which nodes keep their events.
pub const EVENTS: &str = "bruit.events";
/// Ends the name of the channel that has another one's dead letters.
pub const DEAD_SUFFIX: &str = ".dead";
/// How much of a channel's name is kept in that of its dead letters, if there is no room for all of it.
const SHORTENED_START: usize = 50;

/// What the owner of a secret may do with the messages of some topics.
#[derive(Clone, Debug)]
pub struct Authorization {
    topic: Pattern,
    channels: Vec<Pattern>,
    publish: bool,
    subscribe: bool,
    manage: bool,
    narrowed: Option<Box<Narrowed>>,
}

/// How an authorization allows less than was written.
#[derive(Clone, Debug)]
struct Narrowed {
    /// The topics that it leaves out although its pattern matches them.
    without: Vec<&'static str>,
    why: &'static str,
}

/// A permission that NSQ knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Permission {
    /// Publish to a topic.
    Publish,
    /// Consume a channel.
    Subscribe,
}

/// What the owner of a secret may do over HTTP besides publishing. This is bruit's own addition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// Read statistics, lookups and settings.
    Read,
    /// Change topics, channels, settings and the mesh. Includes reading.
    Admin,
}

#[derive(Clone, Debug, Default)]
pub struct Grant {
    /// The owner's name, for people.
    pub identity: String,
    /// A link to more about the owner, for people.
    pub identity_url: String,
    /// How long the grant holds. [`Grant::parse`] returns at least a second.
    pub ttl: Duration,
    /// Permissions on messages.
    pub authorizations: Vec<Authorization>,
    /// Permissions over HTTP.
    pub scopes: Vec<Scope>,
}

/// The answer to a successful AUTH, with its keys in nsqd's order.
#[derive(Serialize)]
struct Answer<'a> {
    identity: &'a str,
    identity_url: &'a str,
    permission_count: usize,
}

impl Authorization {
    /// Allow `permissions` on the topics and channels that match.
    pub fn new(topic: Pattern, channels: Vec<Pattern>, permissions: &[Permission]) -> Self {
        let has = |permission| permissions.contains(&permission);
        let (publish, subscribe) = (has(Permission::Publish), has(Permission::Subscribe));
        Self { topic, channels, publish, subscribe, manage: false, narrowed: None }
    }

    /// The same from the names of the permissions: `publish`, `subscribe`, and bruit's own `manage`.
    ///
    /// # Errors
    /// The first name that is none of these.
    pub fn named(topic: Pattern, channels: Vec<Pattern>, permissions: &[String]) -> Result<Self, String> {
        let mut allowed = Self::new(topic, channels, &[]);
        for permission in permissions {
            *match permission.as_str() {
                "publish" => &mut allowed.publish,
                "subscribe" => &mut allowed.subscribe,
                "manage" => &mut allowed.manage,
                _ => return Err(permission.clone()),
            } = true;
        }
        Ok(allowed)
    }

    /// The same `without` some topics. Refusals quote `why` it allows less than was written.
    #[must_use]
    pub fn narrowed(self, without: Vec<&'static str>, why: &'static str) -> Self {
        Self { narrowed: Some(Box::new(Narrowed { without, why })), ..self }
    }

    /// Whether it is for all topics that a name, or a pattern with `*`, stands for.
    fn has_topics(&self, topics: &str) -> bool {
        self.topic.covers(topics) && !self.leaves_out(topics)
    }

    fn leaves_out(&self, topic: &str) -> bool {
        self.narrowed.as_ref().is_some_and(|it| it.without.contains(&topic))
    }

    fn allows(&self, topic: &str, channel: &str) -> bool {
        self.topic.matches(topic)
            && !self.leaves_out(topic)
            && self.channels.iter().any(|pattern| pattern.matches(channel))
    }

    /// Whether it is for all channels that a name, or a pattern with `*`, stands for. A manager's channels include their dead letters.
    fn has_channels(&self, channels: &str) -> bool {
        let source = channels.strip_suffix(DEAD_SUFFIX).filter(|_| self.manage);
        self.channels.iter().any(|it| it.covers(channels) || source.is_some_and(|source| it.covers(source)))
    }

    /// Whether it allows to consume some channel of all topics that a name, or a pattern with `*`, stands for.
    fn reads(&self, topics: &str) -> bool {
        // That topic quotes the applications of every team, so a pattern must not match it by chance.
        let is_meant = || {
            self.topic.expression().contains("bruit") || (self.topic.covers("*") && self.has_channels("*"))
        };
        self.subscribe && self.has_topics(topics) && (topics != ERRORS || is_meant())
    }
}

impl Grant {
    /// What it allows, as a text to compare. Nodes of different releases compare it, so it must not change.
    #[must_use]
    pub fn permissions_text(&self) -> String {
        let mut text = format!("{} {}", self.may(Scope::Read), self.may(Scope::Admin));
        for Authorization { topic, channels, publish, subscribe, manage, .. } in &self.authorizations {
            text.push_str(&format!("\n{publish} {subscribe} {manage} {topic}"));
            text.extend(channels.iter().map(|channel| format!("\t{channel}")));
        }
        text
    }

    /// Read the reply of an authorisation server.
    ///
    /// # Errors
    /// The reply is damaged or contradicts itself. Nothing in such a reply may be used.
    pub fn parse(body: &[u8]) -> Result<Self, GrantError> {
        reply::parse(body)
    }

    /// Why the grant allows less than was written, if it does.
    #[must_use]
    pub fn why_narrowed(&self) -> Option<&'static str> {
        self.authorizations.iter().find_map(|it| Some(it.narrowed.as_ref()?.why))
    }

    /// Add that to a refusal.
    #[must_use]
    pub fn explained(&self, refusal: String) -> String {
        match self.why_narrowed() {
            Some(why) => format!("{refusal}. {why}"),
            None => refusal,
        }
    }

    /// Whether the owner may publish to `topic`. By nsqd's rule, a channel pattern must then match the empty name.
    pub fn may_publish(&self, topic: &str) -> bool {
        self.authorizations.iter().any(|allowed| allowed.publish && allowed.allows(topic, ""))
    }

    /// Whether the owner may publish to every topic.
    pub fn may_publish_anywhere(&self) -> bool {
        self.authorizations.iter().any(|it| it.publish && it.has_topics("*") && it.allows("*", ""))
    }

    /// Whether the owner may publish to any topic or consume any, and not only look.
    pub fn may_use_messages(&self) -> bool {
        self.authorizations.iter().any(|it| it.publish || it.subscribe)
    }

    /// Whether the owner may consume `channel` of `topic`.
    pub fn may_subscribe(&self, topic: &str, channel: &str) -> bool {
        self.authorizations.iter().any(|allowed| allowed.reads(topic) && allowed.has_channels(channel))
    }

    /// Whether the owner may consume some channel of `topic`. A pattern with `*` stands for all its names, also future ones.
    pub fn may_consume(&self, topic: &str) -> bool {
        self.authorizations.iter().any(|allowed| allowed.reads(topic))
    }

    /// Whether the owner may consume any of the channels that a pattern with `*` stands for, or their dead letters.
    pub fn may_subscribe_to_any(&self, topic: &str, channels: &str) -> bool {
        let dead = format!("{channels}{DEAD_SUFFIX}");
        // The dead letters of a long name have only its beginning, and a hash of the rest.
        let shortened = channels.split_once('*').map(|(start, _)| {
            let start = start.get(..SHORTENED_START).unwrap_or(start);
            let rest = SHORTENED_START.saturating_sub(start.len());
            format!("^{}.{{{rest}}}-[0-9a-f]{{8}}{}$", regex::escape(start), regex::escape(DEAD_SUFFIX))
        });
        let mut own = self.authorizations.iter().filter(|it| it.reads(topic)).flat_map(|it| &it.channels);
        own.any(|pattern| {
            pattern.meets(channels)
                || pattern.meets(&dead)
                || shortened.as_ref().is_some_and(|names| pattern.meets_expression(names))
        })
    }

    /// Whether the owner has the permission `manage` for a channel, or else for a topic with all its channels. Both may be patterns
    /// with `*`. The scope `admin` does not count here.
    pub fn manages(&self, topic: &str, channel: Option<&str>) -> bool {
        self.managed(topic).any(|allowed| allowed.has_channels(channel.unwrap_or("*")))
    }

    /// Whether the owner manages `topic`, or some of its channels.
    pub fn manages_part_of(&self, topic: &str) -> bool {
        self.managed(topic).next().is_some()
    }

    /// Whether the owner manages any name.
    pub fn is_manager(&self) -> bool {
        self.authorizations.iter().any(|allowed| allowed.manage)
    }

    /// The identity and the permission `manage` alone, as a reply that [`Grant::parse`] reads.
    pub fn managed_as_reply(&self) -> String {
        let entry = |it: &Authorization| {
            let channels = Vec::from_iter(it.channels.iter().map(Pattern::expression));
            serde_json::json!({ "topic": it.topic.expression(), "channels": channels, "permissions": ["manage"] })
        };
        let entries = Vec::from_iter(self.authorizations.iter().filter(|it| it.manage).map(entry));
        serde_json::json!({ "ttl": 1, "identity": self.identity, "authorizations": entries }).to_string()
    }

    /// The nodes' own topics belong to no team.
    fn managed(&self, topics: &str) -> impl Iterator<Item = &Authorization> {
        let is_of_nodes = [ERRORS, EVENTS].contains(&topics);
        self.authorizations.iter().filter(move |it| it.manage && !is_of_nodes && it.topic.covers(topics))
    }

    /// Whether the owner may look up the producers of `topic`: those who may consume it, or look at everything.
    pub fn may_look_up(&self, topic: &str) -> bool {
        self.may(Scope::Read) || self.may_consume(topic)
    }

    pub fn may(&self, scope: Scope) -> bool {
        self.scopes.contains(&scope) || self.scopes.contains(&Scope::Admin)
    }

    /// The body of the frame that answers a successful AUTH.
    pub fn to_json(&self) -> Vec<u8> {
        let answer = Answer {
            identity: &self.identity,
            identity_url: &self.identity_url,
            permission_count: self.authorizations.len(),
        };
        // Strings and a number cannot fail to serialise.
        serde_json::to_vec(&answer).unwrap_or_default()
    }
}
