//! The one entrance for changes of policies, whichever protocol asks. That has checked the client's rights.
//!
//! A change is read as its [`source`] writes it, and passes the [`checks`]. Only then is any of it stored, audited and spread.
//! A [`preview`] reads and checks in the same way, and says what a change would cost.

pub(crate) mod checks;
mod notes;
pub(crate) mod preview;
pub(crate) mod released;
pub(crate) mod route_effects;
pub(crate) mod sifting;
pub(crate) mod source;

use bruit_broker::{HOME, plain_key};
use bruit_cluster::{ask::Missing, policies::Setting};
use bruit_wire::TopicName;

use self::source::Source;
use crate::{
    audit::{Author, VALUE_MAX},
    error::Error,
    queues::Queues,
};

/// How far a change of policies has got. It applies in any case.
#[derive(Debug)]
#[doc(hidden)]
pub struct Applied {
    /// Whether anything had to be stored.
    pub has_changed: bool,
    /// Whether it is on this node's disk. A policy may be what frees a full disk, so that is no reason to refuse it.
    pub is_saved: bool,
    /// The live nodes that do not follow yet.
    pub missing: Vec<Missing>,
}

impl Queues {
    /// Set and unset policies in the whole mesh, with one save and one round of the barrier. Each setting is checked against
    /// the policies in force, and not against the others.
    ///
    /// # Errors
    /// One is invalid, there is no room, or an operator unsets one that is not set. Nothing has changed then.
    #[doc(hidden)]
    pub async fn change_policies(
        &self,
        typed: &[Setting],
        source: Source<'_>,
        author: &Author,
    ) -> Result<Applied, Error> {
        let mesh = &self.node.mesh;
        // A declaration is left out if it seems to be in force, so it must not go by an outdated view.
        let view =
            if matches!(source, Source::Declaration) { mesh.current_view().await } else { mesh.view() };
        let (mut settings, mut audited) = (Vec::new(), Vec::new());
        for typed in typed {
            let setting = source.read(typed)?;
            if checks::has_effect(&view, &setting, source)? {
                self.check_setting(&setting, source)?;
                audited
                    .push(if matches!(source, Source::Operator { .. }) { typed } else { &setting }.clone());
                settings.push(setting);
            }
        }
        if settings.is_empty() {
            return Ok(Applied { has_changed: false, is_saved: true, missing: Vec::new() });
        }
        let by = source.signature(&settings, author)?;
        checks::check_room(&view, &settings, source)?;

        // What is unset makes room for the rest.
        settings.sort_by_key(|it| it.value.is_some());
        for setting in &settings {
            self.resume_homes(setting).await;
        }
        let is_saved = mesh.store_policies(&settings, &by, source.unset()).await;

        if let Source::Attributes { queue, did } = source {
            self.audit.record_other(author, queue, "policies set", did);
        } else {
            for Setting { pattern, key, value } in &settings {
                tracing::info!(
                    pattern,
                    key,
                    value = value.as_deref().unwrap_or("unset"),
                    by,
                    "a policy was changed"
                );
            }
            audited.iter().for_each(|setting| self.record_setting(setting, author));
        }
        Ok(Applied { has_changed: true, is_saved, missing: self.spread_settings(&settings).await })
    }

    /// Begin a new term for the topics that get a home again.
    async fn resume_homes(&self, setting: &Setting) {
        let Some(policy) = setting.policy().filter(|it| plain_key(&it.key) == HOME && it.value == "one")
        else {
            return;
        };
        let before = self.node.broker.policies();
        let gets_one =
            |topic: &TopicName| policy.matches_topic(topic.as_str()) && !before.has_home(topic.as_str());
        self.node.homes.resume(gets_one).await;
    }

    async fn spread_settings(&self, settings: &[Setting]) -> Vec<Missing> {
        let names = Vec::from_iter(settings.iter().map(|it| (it.pattern.as_str(), it.key.as_str())));
        self.node.mesh.spread_policies(&names).await
    }

    fn record_setting(&self, Setting { pattern, key, value }: &Setting, author: &Author) {
        let cut = |text: &str| text.chars().take(VALUE_MAX).collect::<String>();
        let on = cut(pattern);
        let (what, did) = match value {
            Some(value) => ("policies set", format!("set the policy {on}: {key}={}", cut(value))),
            None => ("policies unset", format!("unset the policy {on}: {key}")),
        };
        self.audit.record(author, self.audit.event(author, what, &on, &did));
    }
}
