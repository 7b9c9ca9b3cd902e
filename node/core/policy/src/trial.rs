//! What a policy looks for in messages, so that it can be tried on recent ones. Pure.

use bruit_wire::nsq::Content;

use super::{Key, Only, Policy, doubts, is_route, routes, sort::number};

pub enum Trial {
    /// Of a route, or of the policy `only`.
    Conditions(Vec<Only>),
    Key(Key),
    Priority(Key),
}

impl Trial {
    /// `None` for a policy that does not look into messages. It has to be [`written`](Policy::written).
    pub fn of(policy: &Policy) -> Option<Self> {
        match policy.key.as_str() {
            "only" => Some(Self::Conditions(vec![Only::parse_filter(&policy.value)?])),
            key if is_route(key) => {
                Some(Self::Conditions(routes::conditions(policy.value.strip_prefix("only ")?)))
            }
            "priority" => policy.message_key().map(Self::Priority),
            _ => policy.message_key().map(Self::Key),
        }
    }

    pub fn fits(&self, content: Content<'_>) -> bool {
        match self {
            Self::Conditions(all) => all.iter().all(|one| one.fits(content)),
            Self::Key(key) => key.read(content).is_some(),
            Self::Priority(key) => key.read(content).is_some_and(|key| number(&key).is_some()),
        }
    }

    /// What was probably meant, should nothing fit.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Conditions(all) => all.iter().find_map(Only::hint),
            Self::Key(key) | Self::Priority(key) => doubts::hint_on_key(key),
        }
    }
}
