//! How programs that were written against 0.4.0 set policies.

use bruit_broker::Policy;
use bruit_cluster::{
    ask::Missing,
    policies::{Setting, Unset},
};

use super::source::{Source, shortened_name};
use crate::{audit::Author, error::Error, queues::Queues};

/// How far a change of policies has got. It applies in any case.
#[derive(Debug)]
pub struct PolicyChange {
    /// Whether it is on this node's disk. A policy may be what frees a full disk, so that is no reason to refuse it.
    pub is_saved: bool,
    /// The live nodes that do not follow yet.
    pub missing: Vec<Missing>,
}

impl Queues {
    /// Set a policy to what a user has `typed`, or unset it. One that is valid but looks like a mistake is refused unless it
    /// `is_forced`.
    ///
    /// # Errors
    /// It is invalid, there is no room for it, or there is none to unset.
    pub async fn set_policy(
        &self,
        pattern: &str,
        key: &str,
        typed: Option<&str>,
        is_forced: bool,
        author: &Author,
    ) -> Result<PolicyChange, Error> {
        let settings = [Setting::new(pattern, key, typed)];
        let applied = self.change_policies(&settings, Source::Operator { is_forced }, author).await?;
        Ok(PolicyChange { is_saved: applied.is_saved, missing: applied.missing })
    }

    /// Set the policies in which a protocol keeps the settings of one queue. An empty value unsets one. The protocol has checked
    /// them and their number, and audits the change in its own words.
    ///
    /// # Errors
    /// One of them is too long.
    pub async fn set_policies(&self, policies: &[Policy], author: &Author) -> Result<PolicyChange, Error> {
        let settings = Vec::from_iter(policies.iter().map(Setting::of));
        let by = shortened_name(&settings, author)?;
        let is_saved = self.node.mesh.store_policies(&settings, &by, Unset::Forgotten).await;
        Ok(PolicyChange { is_saved, missing: self.spread_settings(&settings).await })
    }
}
