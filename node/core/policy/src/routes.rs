//! Routes, which copy what is published to one topic into another, and the policies `store` and `dead-to`. Pure.
//!
//! A route is kept as a policy, and so is spread, saved and exported with no code of its own:
//!
//! | pattern | key | value |
//! |---|---|---|
//! | `shop.*` | `route:audit` | `all` |
//! | `events` | `route:billing:6d0c1e52aa01` | `only header:type ~ invoice.* && json:/country = de` |
//! | `events` | `route:strays:otherwise` | `otherwise` |
//! | `amq.x.logs` | `route:errors:5eb1ded2f3b98c9d4ce5` | `bound key=error` |
//!
//! The end of a key only tells routes between the same two topics apart. [`table`] finds the routes that a message takes.

mod bound;
mod globs;
mod junction;
mod paths;
mod table;

use std::fmt;

use bruit_wire::{TopicName, amqp::Kind};
use siphasher::sip::SipHasher13;

use super::{
    ERRORS, EVENTS, Only, Policies, Policy, Value,
    amqp::{BOUND, Binding},
    doubts,
    patterns::Channels,
};

pub(super) use self::table::Table;
pub use self::table::{MESSAGE_OVERHEAD, Reached, TARGETS_MAX, TooWide};

/// Begins the key of a policy that is a route.
const PREFIX: &str = "route:";
/// Stands between conditions that all have to hold.
pub const AND: &str = " && ";
/// Begins the names of topics that no pattern of a route matches.
const OWN_TOPICS: &str = "bruit.";
/// The keys of the two policies.
pub const STORE: &str = "store";
pub const DEAD_TO: &str = "dead-to";
/// The header of a moved dead letter that has its id from before the move.
pub const DEAD_ID: &str = "bruit.dead-id";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// A topic, with `*` for any characters.
    pub source: String,
    pub target: TopicName,
    pub when: When,
    /// The end of a binding's key. Two bindings may take the same messages, and are removed one by one.
    id: String,
}

/// Which messages take a route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum When {
    Always,
    /// Those that meet these conditions, each written like the policy `only`, with [`AND`] between them.
    Only(String),
    /// Those that take none of their topic's routes with conditions.
    Otherwise,
    /// Those that fit a binding of AMQP. This counts as a condition.
    Bound(Binding),
}

/// Whether a policy with this key is a route.
pub fn is_route(key: &str) -> bool {
    key.starts_with(PREFIX)
}

impl Route {
    /// Read a route as people write it.
    ///
    /// # Errors
    /// It is malformed, or no message could ever take it. The error says what to write.
    pub fn new(source: &str, target: &str, when: When) -> Result<Self, String> {
        check_source(source)?;
        let target = target_of(target)?;
        // AMQP lets an exchange be bound to itself.
        if source == target.as_str() && !matches!(when, When::Bound(_)) {
            return Err(format!(
                "a route from {source} to itself would never be taken: name another topic as its target"
            ));
        }
        let when = match when {
            When::Only(text) => When::Only(written(&text)?),
            other => other,
        };
        Ok(Self { source: source.to_owned(), target, when, id: String::new() })
    }

    fn bound(source: &str, target: &str, binding: Binding, id: &str) -> Result<Self, String> {
        Ok(Self { id: id.to_owned(), ..Self::new(source, target, When::Bound(binding))? })
    }

    /// The route that a policy stands for.
    ///
    /// # Errors
    /// As [`new`](Self::new), or the policy is no route.
    pub fn of(Policy { pattern, key, value }: &Policy) -> Result<Self, String> {
        let named = key.strip_prefix(PREFIX).ok_or_else(|| format!("{key} is no route"))?;
        let (target, id) = named.split_once(':').unwrap_or((named, ""));
        let when = match value.trim().split_once(' ').unwrap_or((value.trim(), "")) {
            ("all", "") => When::Always,
            ("otherwise", "") => When::Otherwise,
            ("only", conditions) => When::Only(conditions.to_owned()),
            (BOUND, text) => {
                let wrong =
                    || format!("{key} cannot be {value:?}: write a binding such as \"bound key=paid\"");
                return Self::bound(pattern, target, Binding::parse(text).ok_or_else(wrong)?, id);
            }
            _ => {
                return Err(format!(
                    "{key} cannot be {value:?}: write all, otherwise, or a condition such as \"only header:type = paid\""
                ));
            }
        };
        Self::new(pattern, target, when)
    }

    pub fn to_policy(&self) -> Policy {
        let (suffix, value) = match &self.when {
            When::Always => (String::new(), "all".to_owned()),
            When::Only(text) => {
                (format!(":{:012x}", SipHasher13::new().hash(text.as_bytes()) >> 16), format!("only {text}"))
            }
            When::Otherwise => (":otherwise".to_owned(), "otherwise".to_owned()),
            When::Bound(binding) if self.id.is_empty() => (String::new(), binding.value()),
            When::Bound(binding) => (format!(":{}", self.id), binding.value()),
        };
        Policy { pattern: self.source.clone(), key: format!("{PREFIX}{}{suffix}", self.target), value }
    }

    /// Whether it leads away from a topic.
    pub fn leaves(&self, topic: &str) -> bool {
        is_source(&self.source, topic)
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "from {} to {}", self.source, self.target)?;
        match &self.when {
            When::Always => Ok(()),
            When::Only(text) => write!(f, ", only {text}"),
            When::Otherwise => f.write_str(", otherwise"),
            When::Bound(binding) => write!(f, ", {}", binding.value()),
        }
    }
}

impl When {
    /// Why a condition, as it was typed, was probably meant otherwise than it is read.
    pub fn doubt(&self) -> Option<String> {
        let Self::Only(text) = self else { return None };
        text.split(AND).find_map(|condition| {
            let is_amqp = condition.split_once(" ~ ").is_some_and(|(_, patterns)| patterns.contains('#'));
            let amqp = is_amqp.then(|| {
                format!("{condition} would look for a #: write * for any characters, dots included")
            });
            let has_star = filter(condition).written().is_ok_and(|it| it.value.split_once(" = ").is_some_and(|(_, values)| values.contains('*')));
            let star = has_star.then(|| format!("{condition} would look for a *: write ~ in place of = to have it stand for any characters"));
            amqp.or(star).or_else(|| filter(condition).doubt())
        })
    }
}

/// Whether a topic has a name, or one that matches a pattern. No pattern matches the topics that nodes write themselves.
pub fn is_source(pattern: &str, topic: &str) -> bool {
    pattern == topic || (!topic.starts_with(OWN_TOPICS) && bruit_journal::matches(pattern, topic))
}

fn check_source(source: &str) -> Result<(), String> {
    if source.contains('/') {
        return Err(format!(
            "a route begins at a topic, and {source} names a channel: write its topic alone"
        ));
    }
    if source.trim_end_matches("#ephemeral").contains('#') {
        return Err(format!(
            "no topic can match {source}: write * for any characters, dots included, as in {}",
            source.replace('#', "*")
        ));
    }
    if [EVENTS, ERRORS].contains(&source) || (source.starts_with(OWN_TOPICS) && source.contains('*')) {
        return Err(format!(
            "what nodes write to {OWN_TOPICS}* takes no route: consume it and publish it again"
        ));
    }
    let shortest = TopicName::new(&source.replace('*', "x"));
    shortest.map(drop).map_err(|_| format!("no topic can match {source:?}: write the name of a topic, with * for any characters, such as shop.*"))
}

/// Read the topic that a route or `dead-to` leads to.
pub(super) fn target_of(text: &str) -> Result<TopicName, String> {
    if [EVENTS, ERRORS].contains(&text) {
        return Err(format!("only nodes write to {text}: name another topic"));
    }
    TopicName::new(text).map_err(|_| {
        format!("{text:?} is not the name of a topic: write one, without * or a channel, such as audit")
    })
}

/// The policy `only` with this condition.
fn filter(condition: &str) -> Policy {
    Policy { pattern: "*/*".to_owned(), key: "only".to_owned(), value: condition.to_owned() }
}

/// Conditions in the words in which they are stored.
pub(super) fn written(text: &str) -> Result<String, String> {
    let each = text.split(AND).map(|condition| {
        let wrong = || format!("{condition:?} is no condition: write one such as \"json:/country = de,at\" or \"header:type ~ order.*\"");
        let written = filter(condition).written().ok().map(|policy| policy.value);
        // Only a channel's filter can have alternatives.
        written.filter(|it| Only::parse(it).is_some()).ok_or_else(|| doubts::of_unstorable(condition).unwrap_or_else(wrong))
    });
    let text = each.collect::<Result<Vec<_>, _>>()?.join(AND);
    let all = conditions(&text);
    if all.iter().any(|one| all.iter().any(|other| one.excludes(other))) {
        return Err(format!(
            "no message can meet all of {text}: for either of them, put commas between the values, or use each by itself"
        ));
    }
    Ok(text)
}

/// Parse what is [`written`].
pub(super) fn conditions(text: &str) -> Vec<Only> {
    text.split(AND).filter_map(Only::parse).collect()
}

impl Policies {
    /// Whether a publish to a topic may be stored elsewhere, or not at all.
    pub fn is_routed(&self, topic: &str) -> bool {
        self.index.routes.leave(topic) || !self.stores(topic)
    }

    /// The routes that name a topic as their source, without those whose source has a `*`.
    pub fn routes_from<'a>(&'a self, topic: &str) -> impl Iterator<Item = &'a Route> + use<'a> {
        self.index.routes.naming(topic)
    }

    /// Whether a topic without channels stores what is published to it. An exchange never does, also before its declaration is known.
    pub fn stores(&self, topic: &str) -> bool {
        if Kind::of(topic) == Some(Kind::Exchange) {
            return false;
        }
        let decided = self.index.candidates(topic, Channels::None).find_map(|(policy, value)| match value {
            Value::Store(stores) if is_source(&policy.pattern, topic) => Some(*stores),
            _ => None,
        });
        decided != Some(false)
    }

    /// The topic to which a channel's dead letters move. They never return to their own, where every channel would get them again.
    pub fn dead_to(&self, topic: &str, channel: &str) -> Option<&TopicName> {
        let target =
            self.index.candidates(topic, Channels::One(channel)).find_map(|(policy, value)| match value {
                Value::DeadTo(target) if policy.is_about(topic, Some(channel)) => Some(target),
                _ => None,
            });
        target.filter(|target| target.as_str() != topic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only(text: &str) -> When {
        When::Only(text.to_owned())
    }

    #[test]
    fn a_route_is_read_back_from_its_policy_and_equal_ones_have_one_key() {
        for when in [When::Always, When::Otherwise, only("header:a = b,c && json:/d ~ e*")] {
            let route = Route::new("shop.*", "audit", when).unwrap();
            assert_eq!(Route::of(&route.to_policy()), Ok(route));
        }
        let key = |text| Route::new("a", "b", only(text)).unwrap().to_policy().key;
        assert_eq!(key("json:/a == \"b\""), key("json:/a = b"));
        assert_ne!(key("json:/a = c"), key("json:/a = b"));
    }

    #[test]
    fn a_route_that_could_never_match_is_refused_with_what_to_write() {
        for (source, target, when, says) in [
            ("a", "a", When::Always, "another topic"),
            ("a/c", "b", When::Always, "its topic alone"),
            ("shop.#", "b", When::Always, "as in shop.*"),
            ("^shop", "b", When::Always, "such as shop.*"),
            ("bruit.*", "b", When::Always, "takes no route"),
            ("a", "b*", When::Always, "without *"),
            ("a", "bruit.events", When::Always, "only nodes write"),
            ("a", "b", only("type"), "json:/country = de"),
            ("a", "b", only("header:t = x && header:t = y"), "each by itself"),
            ("a", "b", only("header:t = x && header:t ~ y*"), "each by itself"),
        ] {
            let error = Route::new(source, target, when).unwrap_err();
            assert!(error.contains(says), "{source} {target}: {error}");
        }
        assert!(only("header:key ~ order.#").doubt().is_some_and(|doubt| doubt.contains("write *")));
        assert!(only("header:key = order.*").doubt().is_some_and(|doubt| doubt.contains("write ~")));
        assert_eq!(only("header:key ~ order.* && json:/a = b").doubt(), None);
    }
}
