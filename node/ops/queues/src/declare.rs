//! What an application does at each start: make sure that its queue exists, with the policies that it expects by default.

use std::collections::BTreeMap;

use bruit_broker::{ARRANGEMENTS, default_key, plain_key};
use bruit_cluster::{Creation, ask::Missing, policies::Setting};
use bruit_gossip::Name;
use serde::Serialize;

use crate::{audit::Author, error::Error, policies::source::Source, queues::Queues};

#[derive(Debug, Default, Serialize)]
pub struct Declared {
    /// Whether the queue or any default is new.
    pub changed: bool,
    /// The operators' policies that apply in place of declared ones.
    pub overridden: BTreeMap<String, String>,
    /// The live nodes that do not follow yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// By policy: its default, or `None` to remove that.
type Defaults<'a> = BTreeMap<&'a str, Option<&'a str>>;

impl Queues {
    /// Create a topic, or a topic and a channel, and store default policies for it. An empty value removes one, and those that are
    /// not named stay. Only what differs is changed and audited.
    ///
    /// # Errors
    /// A policy is refused, and nothing was done. Or there is no room for a name.
    #[bruit_env::compiled_once]
    pub async fn declare(
        &self,
        name: &Name,
        typed: &[(&str, String)],
        author: &Author,
    ) -> Result<Declared, Error> {
        let mesh = &self.node.mesh;
        let pattern =
            name.channel.as_ref().map_or_else(|| name.topic.to_string(), |it| format!("{}/{it}", name.topic));
        let mut wanted = defaults(name, typed)?;
        replace_other_arrangements(&mut wanted)?;
        let settings = Vec::from_iter(
            wanted.iter().map(|(key, value)| Setting::new(&pattern, &default_key(key), *value)),
        );

        // Policies first: `start` and `only` have to apply from the channel's first message on.
        let applied = self.change_policies(&settings, Source::Declaration, author).await?;
        let mut declared =
            Declared { changed: applied.has_changed, missing: applied.missing, ..Declared::default() };
        if !mesh.is_established(name) {
            mesh.establish(&Name::topic(name.topic.clone()), Creation::Queue).await?;
            declared.missing = self.create(name, author).await?;
            declared.changed = true;
        }
        Ok(Declared { overridden: self.overriding(name, &settings), ..declared })
    }

    fn overriding(&self, name: &Name, settings: &[Setting]) -> BTreeMap<String, String> {
        let (view, policies) = (self.node.mesh.view(), self.node.broker.policies());
        let topic = name.topic.as_str();
        let about = policies.about(topic, name.channel.as_ref().map(|it| it.as_str()));
        let instead = |setting: &Setting| {
            let (key, default) = (plain_key(&setting.key), view.policy(&setting.pattern, &setting.key)?);
            let competes =
                |other: &str| other == key || [other, key].iter().all(|it| ARRANGEMENTS.contains(it));
            let policy = about.iter().find(|it| competes(&it.key) && !policies.is_declared(topic, it))?;
            (policy.value != default.value || policy.key != key)
                .then(|| (policy.key.clone(), policy.value.clone()))
        };
        settings.iter().filter_map(instead).collect()
    }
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
