//! The permission `manage`: which names of a request have to be a team's own. Pure.

use bruit_access::auth::lacks;
use bruit_wire::auth::Grant;

use super::query::Query;

/// Where a request names what it is about. Its handler must take the names from the same parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Own {
    /// `topic`, with all its channels, whatever `channel` says.
    Topic,
    /// `channel` of `topic`, and the channel `out_of` if there is one.
    Channel,
    /// All names that the pattern in this parameter stands for.
    Pattern(&'static str),
    /// Some channel of `topic`. That is enough to see the topic's figures.
    Part,
    /// The same if there is a `topic`. Otherwise the handler has to leave out the names of others.
    Listed,
    /// As `Listed`, and any token may ask for the topics in which it may consume a `channel`.
    Consumed,
}

impl Own {
    /// Fail with what the token lacks.
    pub(crate) fn check(self, grant: &Grant, query: &Query) -> Result<(), String> {
        let (topic, channel) = (query.text("topic"), query.text("channel"));
        let named = topic.as_deref().unwrap_or("*");
        let manages = |topic: &str, channel: Option<&str>| {
            grant.manages(topic, channel).then_some(()).ok_or_else(|| lacks("manage", topic, channel))
        };
        match self {
            Self::Topic => manages(named, None),
            Self::Channel => {
                manages(named, channel.as_deref())?;
                query.text("out_of").map_or(Ok(()), |source| manages(named, Some(&source)))
            }
            Self::Pattern(parameter) => {
                let pattern = query.text(parameter).unwrap_or_else(|| "*".to_owned());
                let (topics, channels) = pattern.split_once('/').unzip();
                manages(topics.unwrap_or(&pattern), channels)
            }
            // What nodes ask each other is not filtered.
            _ if ["nodes", "waiting"].iter().any(|it| query.first(it).is_some()) => {
                Err("the token lacks the scope read".to_owned())
            }
            Self::Consumed if channel.is_some() => Ok(()),
            Self::Listed | Self::Consumed if topic.is_none() && grant.is_manager() => Ok(()),
            Self::Part | Self::Listed | Self::Consumed => (topic.is_some() && grant.manages_part_of(named))
                .then_some(())
                .ok_or_else(|| lacks("manage", named, None)),
        }
    }
}
