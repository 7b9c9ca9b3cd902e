//! What an application does at each start: make sure that its queue exists, with the policies that it expects by default.

use std::collections::BTreeMap;

use bruit_broker::{ARRANGEMENTS, Policy, default_key};
use bruit_cluster::{Creation, ask::Missing};
use bruit_gossip::{Name, POLICY_MAX};
use serde::Serialize;

use crate::{audit::Author, error::Error, policies::BY_MAX, queues::Queues};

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
type Defaults<'a> = BTreeMap<&'a str, Option<String>>;

impl Queues {
    /// Create a topic, or a topic and a channel, and store default policies for it. An empty value removes one, and those that are
    /// not named stay. Only what differs is changed and audited.
    ///
    /// # Errors
    /// A policy is invalid, and nothing was done. Or there is no room for a policy or a name.
    pub async fn declare(
        &self,
        name: &Name,
        typed: &[(&str, String)],
        author: &Author,
    ) -> Result<Declared, Error> {
        let mesh = &self.node.mesh;
        let pattern =
            name.channel.as_ref().map_or_else(|| name.topic.to_string(), |it| format!("{}/{it}", name.topic));
        let mut wanted = parse(name, &pattern, typed)?;
        replace_other_arrangements(&mut wanted)?;

        // Policies first: `start` and `only` have to apply from the channel's first message on.
        let mut declared = Declared::default();
        for (key, value) in &wanted {
            let key = default_key(key);
            if mesh.current_view().await.policy(&pattern, &key).map(|it| &it.value) != value.as_ref() {
                declared.missing =
                    self.set_policy(&pattern, &key, value.as_deref(), true, author).await?.missing;
                declared.changed = true;
            }
        }
        if !mesh.is_established(name) {
            mesh.establish(&Name::topic(name.topic.clone()), Creation::Queue).await?;
            declared.missing = self.create(name, author).await?;
            declared.changed = true;
        }
        Ok(Declared { overridden: self.overriding(name, &wanted), ..declared })
    }

    fn overriding(&self, name: &Name, wanted: &Defaults<'_>) -> BTreeMap<String, String> {
        let policies = self.node.broker.policies();
        let topic = name.topic.as_str();
        let about = policies.about(topic, name.channel.as_ref().map(|it| it.as_str()));
        let instead = |(key, value): (&&str, &Option<String>)| {
            let competes =
                |other: &str| other == *key || [other, key].iter().all(|it| ARRANGEMENTS.contains(it));
            let policy = about.iter().find(|it| competes(&it.key) && !policies.is_declared(topic, it))?;
            (policy.value != *value.as_ref()? || policy.key != *key)
                .then(|| (policy.key.clone(), policy.value.clone()))
        };
        wanted.iter().filter_map(instead).collect()
    }
}

fn parse<'a>(name: &Name, pattern: &str, typed: &[(&'a str, String)]) -> Result<Defaults<'a>, Error> {
    // Such names come and go, and their policies would stay.
    if name.is_ephemeral() && !typed.is_empty() {
        return Err(Error::InvalidPolicy(
            "an #ephemeral name has no defaults: match it with `bruit policy set`".to_owned(),
        ));
    }
    let mut defaults = Defaults::new();
    for (key, value) in typed {
        let policy = Policy { pattern: pattern.to_owned(), key: default_key(key), value: value.clone() };
        let policy = (!value.is_empty()).then(|| policy.typed()).transpose().map_err(Error::InvalidPolicy)?;
        let size = policy.as_ref().map_or(0, |it| pattern.len() + it.key.len() + it.value.len() + BY_MAX);
        if size > POLICY_MAX {
            return Err(Error::PolicyTooLong(size));
        }
        defaults.insert(key, policy.map(|it| it.value));
    }
    Ok(defaults)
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
