//! Where a change of policies comes from, which decides how it is read and signed. Pure.

use bruit_cluster::{
    defaults::{BY_MAX, Declaring},
    policies::{Setting, Unset},
};
use bruit_gossip::POLICY_MAX;
use bruit_pull::Queue;

use crate::{audit::Author, error::Error};

const _: () = assert!(bruit_policy::amqp::POLICY_MAX == POLICY_MAX);

#[derive(Debug, Clone, Copy)]
pub enum Source<'a> {
    /// Somebody has typed it. What is valid but looks like a mistake is refused unless it `is_forced`.
    Operator { is_forced: bool },
    /// An application says so at each start, so only what differs is checked and audited.
    Declaration(Declaring),
    /// A protocol keeps the attributes of a queue in policies. They are audited as one event, as what the client `did`.
    Attributes { queue: &'a Queue, did: &'a str, unset: Unset },
}

impl Source<'_> {
    /// The setting as the catalogue will have it.
    pub(super) fn read(self, setting: &Setting) -> Result<Setting, Error> {
        let Some(policy) = setting.policy() else { return Ok(setting.clone()) };
        let read = match self {
            Self::Operator { is_forced: false } | Self::Declaration(_) => policy.typed(),
            Self::Operator { is_forced: true } => policy.written(),
            // The protocol recognises its own values by their text.
            Self::Attributes { .. } => policy.check().map(|()| policy),
        };
        let read = Setting { value: Some(read.map_err(Error::InvalidPolicy)?.value), ..setting.clone() };

        // Whether an application can start must not depend on who runs it.
        if matches!(self, Self::Declaration(_)) && read.size() + BY_MAX > POLICY_MAX {
            return Err(Error::PolicyTooLong(read.size() + BY_MAX));
        }
        Ok(read)
    }

    /// The author's name as it is stored with each of the settings, if they fit.
    pub(super) fn signature(self, settings: &[Setting], author: &Author) -> Result<String, Error> {
        if matches!(self, Self::Attributes { .. }) {
            return shortened_name(settings, author);
        }
        // A binding may fill its policy, and has to be imported all the same.
        let is_of_amqp = settings.iter().all(|it| it.policy().is_some_and(|policy| policy.is_of_amqp()));
        let room = if is_of_amqp { POLICY_MAX.saturating_sub(longest(settings)).min(BY_MAX) } else { BY_MAX };
        let by: String = author.shown().chars().filter(char::is_ascii_graphic).take(room).collect();
        let size = longest(settings) + by.len();
        if size > POLICY_MAX { Err(Error::PolicyTooLong(size)) } else { Ok(by) }
    }

    pub(super) const fn unset(self) -> Unset {
        if let Self::Attributes { unset, .. } = self { unset } else { Unset::Remembered }
    }
}

/// As much of the author's name as the settings leave room for.
fn shortened_name(settings: &[Setting], author: &Author) -> Result<String, Error> {
    let longest = longest(settings);
    let room = POLICY_MAX.checked_sub(longest).ok_or(Error::PolicyTooLong(longest))?;
    let fitting = author.name.char_indices().take_while(|(at, c)| at + c.len_utf8() <= room);
    Ok(fitting.map(|(_, c)| c).collect())
}

fn longest(settings: &[Setting]) -> usize {
    settings.iter().map(Setting::size).max().unwrap_or(0)
}
