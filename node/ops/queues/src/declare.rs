//! What an application does at each start: make sure that its queue exists, with the policies that it expects by default.

use std::collections::BTreeMap;

use bruit_cluster::{Creation, ask::Missing, defaults::Declaring, policies::Setting};
use bruit_gossip::Name;
use bruit_policy::{ARRANGEMENTS, Dedupe, default_key, plain_key};
use serde::Serialize;

use crate::{
    audit::Author,
    error::Error,
    policies::{Applied, source::Source},
    queues::Queues,
};

/// The answer to a declaration.
#[derive(Debug, Default, Serialize)]
pub struct Declaration {
    /// Whether the queue or any default is new.
    pub changed: bool,
    /// The operators' policies that apply in place of declared ones.
    pub overridden: BTreeMap<String, String>,
    /// The live nodes that do not follow yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
    /// The defaults that apply although it has not named them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub inherited: BTreeMap<String, String>,
    /// The defaults that apply in place of stricter earlier ones. An empty value stands for none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub kept: BTreeMap<String, String>,
    /// A sentence for each of those, and for each default that has become stricter.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// By policy: its default, or `None` to remove that.
type Defaults<'a> = BTreeMap<&'a str, Option<&'a str>>;

impl Queues {
    /// Create a topic, or a topic and a channel, and store default policies for it. An empty value removes one, and those that are
    /// not named stay. Only what differs is changed and audited. A default goes back to a stricter earlier value only if
    /// that `is_forced`.
    ///
    /// # Errors
    /// A policy is refused, and nothing was done. Or there is no room for a name.
    #[bruit_env::compiled_once]
    pub async fn declare(
        &self,
        name: &Name,
        typed: &[(&str, String)],
        is_forced: bool,
        author: &Author,
    ) -> Result<Declaration, Error> {
        let mesh = &self.node.mesh;
        let pattern =
            name.channel.as_ref().map_or_else(|| name.topic.to_string(), |it| format!("{}/{it}", name.topic));
        let mut wanted = defaults(name, typed)?;
        replace_other_arrangements(&mut wanted)?;
        let settings = Vec::from_iter(
            wanted.iter().map(|(key, value)| Setting::new(&pattern, &default_key(key), *value)),
        );

        if name.is_ephemeral() {
            return Ok(Declaration::default());
        }

        let how = Declaring { is_forced, is_known_everywhere: mesh.names().consult(name).await };
        let before = mesh.current_view().await;
        let mut applied = self.store_and_create(name, &settings, how, author).await?;
        if mesh.current_view().await.last_deletion(name) != before.last_deletion(name) {
            // It may have come between the two steps, and left the queue without its defaults.
            let again = Declaring { is_known_everywhere: false, ..how };
            applied =
                Applied { has_changed: true, ..self.store_and_create(name, &settings, again, author).await? };
        }

        let Applied { has_changed: changed, missing, withheld, tightened, .. } = applied;
        let mut answer = Declaration {
            changed,
            overridden: self.overriding(name, &settings),
            missing,
            inherited: self.defaults_in_force(name),
            ..Declaration::default()
        };
        answer.inherited.retain(|key, _| !wanted.contains_key(key.as_str()));
        if wanted.is_empty() {
            // Cron workers ask in this way, and stop at any `dedupe` but their own. An old instance that has added its key to theirs
            // must not stop them.
            answer.inherited.retain(|key, value| !has_several_keys(key, value));
        }
        for setting in &withheld {
            let kept = mesh.view().policy(&pattern, &setting.key).map(|it| it.value.clone());
            let was = before.policy(&pattern, &setting.key).map(|it| it.value.as_str());
            let warning = warning(setting, was, kept.as_deref());
            tracing::warn!("{pattern}: {warning}");
            answer.warnings.push(warning);
            answer.kept.insert(plain_key(&setting.key).to_owned(), kept.unwrap_or_default());
        }
        // It may come from an old instance, if the new version was the first to declare the queue.
        for Setting { key, .. } in &tightened {
            let key = plain_key(key);
            let warning =
                format!("the default for {key} is stricter now, also for other versions that use the queue");
            tracing::warn!("{pattern}: {warning}");
            answer.warnings.push(warning);
        }
        Ok(answer)
    }

    async fn store_and_create(
        &self,
        name: &Name,
        settings: &[Setting],
        how: Declaring,
        author: &Author,
    ) -> Result<Applied, Error> {
        let mesh = &self.node.mesh;
        // Policies first: `start` and `only` have to apply from the channel's first message on.
        let mut applied = self.change_policies(settings, Source::Declaration(how), author).await?;
        if !mesh.names().is_established(name) {
            mesh.names().establish(&Name::topic(name.topic.clone()), Creation::Queue).await?;
            applied.missing.extend(self.create(name, author).await?);
            applied.has_changed = true;
        } else if !how.is_known_everywhere {
            applied.missing.extend(self.confirm(name).await);
        }
        applied.missing.sort_by_key(|it| it.at.node);
        applied.missing.dedup_by_key(|it| it.at.node);
        Ok(applied)
    }

    /// The defaults of a topic or channel that no operator's policy overrides.
    pub fn defaults_in_force(&self, name: &Name) -> BTreeMap<String, String> {
        let (policies, topic) = (self.node.broker.policies(), name.topic.as_str());
        let about = policies.about(topic, name.channel.as_ref().map(|it| it.as_str()));
        let (mut defaults, others): (Vec<_>, Vec<_>) =
            about.into_iter().partition(|it| policies.is_declared(topic, it));
        defaults.retain(|it| {
            it.pattern.contains('/') == name.channel.is_some()
                && !others.iter().any(|other| compete(&it.key, &other.key))
        });
        defaults.into_iter().map(|it| (it.key.clone(), it.value.clone())).collect()
    }

    fn overriding(&self, name: &Name, settings: &[Setting]) -> BTreeMap<String, String> {
        let (view, policies) = (self.node.mesh.view(), self.node.broker.policies());
        let topic = name.topic.as_str();
        let about = policies.about(topic, name.channel.as_ref().map(|it| it.as_str()));
        let instead = |setting: &Setting| {
            let (key, default) = (plain_key(&setting.key), view.policy(&setting.pattern, &setting.key)?);
            let policy = about.iter().find(|it| compete(&it.key, key) && !policies.is_declared(topic, it))?;
            (policy.value != default.value || policy.key != key)
                .then(|| (policy.key.clone(), policy.value.clone()))
        };
        settings.iter().filter_map(instead).collect()
    }
}

/// Whether only one of two policies can apply to a queue.
fn compete(key: &str, other: &str) -> bool {
    key == other || [key, other].iter().all(|it| ARRANGEMENTS.contains(it))
}

fn warning(withheld: &Setting, was: Option<&str>, kept: Option<&str>) -> String {
    let verb = if was == kept { "stays" } else { "is now" };
    let shown = |value: Option<&str>| value.map_or_else(|| "unset".to_owned(), |it| format!("'{it}'"));
    let key = plain_key(&withheld.key);
    let meanwhile = match kept.is_some_and(|kept| has_several_keys(key, kept)) {
        true => ". Until then, a message that lacks one of these keys is never a duplicate",
        false => "",
    };
    format!(
        "the default for {key} {verb} {}: {} may be an earlier value, and could lose what another version wants. To apply it, \
         declare it once with force{meanwhile}",
        shown(kept),
        shown(withheld.value.as_deref())
    )
}

/// Whether this is a `dedupe` with the keys of several versions.
fn has_several_keys(key: &str, value: &str) -> bool {
    key == "dedupe" && Dedupe::parse(value).is_some_and(|it| it.single_key().is_none())
}

fn defaults<'a>(name: &Name, typed: &'a [(&str, String)]) -> Result<Defaults<'a>, Error> {
    // Such names come and go, and their policies would stay.
    if name.is_ephemeral() && !typed.is_empty() {
        return Err(Error::InvalidPolicy(
            "an #ephemeral name has no defaults: match it with `bruit policy set`".to_owned(),
        ));
    }
    Ok(typed.iter().map(|(key, value)| (*key, Some(value.as_str()).filter(|it| !it.is_empty()))).collect())
}

/// A channel follows one of the [`ARRANGEMENTS`], so declaring one removes the others.
fn replace_other_arrangements(wanted: &mut Defaults<'_>) -> Result<(), Error> {
    match ARRANGEMENTS.iter().filter(|key| wanted.get(*key).is_some_and(Option::is_some)).count() {
        0 => {}
        1 => ARRANGEMENTS.into_iter().for_each(|key| _ = wanted.entry(key).or_default()),
        _ => {
            return Err(Error::InvalidPolicy(
                "a channel can have only one of order, priority and fair".to_owned(),
            ));
        }
    }
    Ok(())
}
