//! The one entrance for changes of policies, whichever protocol asks. That has checked the client's rights.
//!
//! A change is read as its [`source`] writes it, and passes the [`checks`]. Only then is any of it stored, audited and spread.
//! A [`preview`] reads and checks in the same way, and says what a change would cost.

pub(crate) mod checks;
mod notes;
pub(crate) mod preview;
pub(crate) mod route_effects;
pub(crate) mod sifting;
pub(crate) mod source;
mod unattended;

use bruit_cluster::{ask::Missing, defaults::Stored, policies::Setting};
use bruit_policy::{HOME, Policy, plain_key};
use bruit_wire::TopicName;

use self::source::Source;
use crate::{
    audit::{Author, VALUE_MAX},
    error::Error,
    queues::Queues,
};

/// How far a change of policies has got. It applies in any case.
#[derive(Debug, Default)]
pub struct Applied {
    /// Whether any policy has another value.
    pub has_changed: bool,
    /// Whether it is on this node's disk. A policy may be what frees a full disk, so that is no reason to refuse it.
    pub is_saved: bool,
    /// The live nodes that do not follow yet.
    pub missing: Vec<Missing>,
    /// What a declaration has left out or widened, since it goes back to a stricter value.
    pub withheld: Vec<Setting>,
    /// What it has made stricter.
    pub tightened: Vec<Setting>,
}

impl Queues {
    /// Set and unset policies in the whole mesh, with one stamp, one save and one round of the barrier. Each setting is checked against
    /// the policies in force, and not against the others.
    ///
    /// # Errors
    /// One is invalid, there is no room, or an operator unsets one that is not set. Nothing has changed then.
    pub async fn change_policies(
        &self,
        typed: &[Setting],
        source: Source<'_>,
        author: &Author,
    ) -> Result<Applied, Error> {
        let mesh = &self.node.mesh;
        let view = mesh.view();
        let (mut settings, mut audited) = (Vec::new(), Vec::new());
        for typed in typed {
            let typed = checks::meant(&view, typed, source);
            let setting = source.read(&typed)?;
            let has_effect = checks::has_effect(&view, &setting, source)?;
            if has_effect {
                self.check_setting(&setting, source)?;
                audited.push(typed);
            }
            if has_effect || matches!(source, Source::Declaration(_)) {
                settings.push(setting);
            }
        }
        if settings.is_empty() {
            return Ok(Applied { is_saved: true, ..Applied::default() });
        }
        let by = source.signature(&settings, author)?;
        checks::check_room(&view, &settings, source)?;

        // Of two settings for one policy, the one with a value counts.
        settings.sort_by_key(|it| it.value.is_some());
        for setting in settings.iter().filter(|it| matches!(checks::has_effect(&view, it, source), Ok(true)))
        {
            self.resume_homes(setting).await;
        }
        let Stored { written, changed, tightened, withheld, is_saved } =
            if let Source::Declaration(how) = source {
                let stored = mesh.policies().store_defaults(&settings, &by, how).await;
                audited.clone_from(&stored.changed);
                stored
            } else {
                let is_saved = mesh.policies().store_policies(&settings, &by, source.unset()).await;
                Stored { written: settings.clone(), changed: settings, is_saved, ..Stored::default() }
            };

        if let Source::Attributes { queue, did, .. } = source {
            self.audit.record_other(author, queue, "policies set", did);
        } else {
            for Setting { pattern, key, value } in &changed {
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
        let missing = self.spread_settings(&written).await;
        Ok(Applied { has_changed: !changed.is_empty(), is_saved, missing, withheld, tightened })
    }

    /// Begin a new term for the topics that may get a home again.
    async fn resume_homes(&self, setting: &Setting) {
        let is_implied = match (plain_key(&setting.key), setting.value.as_deref()) {
            (HOME, Some("one") | None) => false,
            ("order" | "dedupe", Some(_)) => true,
            _ => return,
        };
        let policy = Policy { pattern: setting.pattern.clone(), key: String::new(), value: String::new() };
        let before = self.node.broker.policies();
        let gets_one = |topic: &TopicName| {
            let topic = topic.as_str();
            policy.matches_topic(topic)
                && !before.has_home(topic)
                && (!is_implied || before.may_imply_home(topic))
        };
        self.node.homes.resume(gets_one).await;
    }

    async fn spread_settings(&self, settings: &[Setting]) -> Vec<Missing> {
        let names = Vec::from_iter(settings.iter().map(|it| (it.pattern.as_str(), it.key.as_str())));
        self.node.mesh.policies().spread_policies(&names).await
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
