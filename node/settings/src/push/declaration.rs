//! The keys of `/declare` in a push entry: `max-attempts=3 only="json:/country = de,at"`. A value in quotes is a JSON string.

use bruit_config::{PushDeclaration, PushTarget};
use bruit_policy::{ARRANGEMENTS, DECLARABLE, Kind as PolicyKind, Policy, default_key};
use bruit_wire::TopicName;

/// The policy `concurrency`. Under its own name, that is the limit of one node or sidecar.
const CHANNEL_CONCURRENCY: &str = "channel-concurrency";
const FORCE: &str = "force";

/// An entry subscribes to a topic that others may share, so it does not declare these.
fn is_for_topics(policy: &str) -> bool {
    PolicyKind::of(policy).is_some_and(PolicyKind::is_for_topics)
}

fn key_of(policy: &'static str) -> &'static str {
    if policy == "concurrency" { CHANNEL_CONCURRENCY } else { policy }
}

fn policy_of(key: &str) -> Option<&'static str> {
    DECLARABLE.into_iter().find(|policy| key_of(policy) == key)
}

/// Whether [`set`] is responsible for a key.
pub(super) fn has_key(key: &str) -> bool {
    key == FORCE || policy_of(key).is_some()
}

/// The keys that an entry may have, for an error.
pub(super) fn keys() -> String {
    let policies = DECLARABLE.into_iter().filter(|policy| !is_for_topics(policy));
    Vec::from_iter(policies.map(key_of).chain([FORCE])).join(", ")
}

/// Take one `KEY=VALUE`. What every node would refuse stops the start.
pub(super) fn set(target: &mut PushTarget, key: &str, written: &str) -> Result<(), String> {
    let PushTarget { topic, channel, declaration, .. } = target;
    let value = match written.starts_with(['"', '\'']) {
        true => serde_json::from_str(written).map_err(|_| {
            format!(r#"needs {key}="VALUE" in double quotes, with \" and \\ inside as in JSON"#)
        })?,
        false => written.to_owned(),
    };
    let Some(policy) = policy_of(key) else {
        declaration.is_forced = value.parse().map_err(|_| "needs true or false for force")?;
        return Ok(());
    };

    if is_for_topics(policy) {
        return Err(format!("cannot have {key}, which is a topic's policy: have its publisher declare it"));
    }
    let topic = topic.replace('*', "x");
    if channel.is_ephemeral() || TopicName::new(&topic).is_ok_and(|it| it.is_ephemeral()) {
        return Err(format!("cannot have {key} for an #ephemeral name: match it with `bruit policy set`"));
    }
    if !value.is_empty() {
        let pattern = format!("{topic}/{channel}");
        let typed = Policy { pattern, key: default_key(policy), value: value.clone() }.typed();
        typed.map_err(|why| format!("has an invalid {key}: {why}"))?;
    }

    declaration.policies.insert(policy, value);
    let is_set = |key: &&str| declaration.policies.get(key).is_some_and(|value| !value.is_empty());
    if ARRANGEMENTS.into_iter().filter(is_set).count() > 1 {
        return Err("can have only one of order, priority and fair".to_owned());
    }
    Ok(())
}

/// What follows the other options of its entry. It has no comma, as [`super::show`] needs it.
pub(super) fn show(declaration: &PushDeclaration) -> String {
    let policies = declaration.policies.iter();
    let words =
        policies.map(|(policy, value)| format!(" {}={}", key_of(policy), quoted(value, |it| it == ',')));
    words.chain(declaration.is_forced.then(|| format!(" {FORCE}=true"))).collect()
}

/// A value in quotes, without any character by which entries and their words are told apart.
pub(super) fn as_word(value: &str) -> String {
    quoted(value, |it| it == ',' || it == '/' || it.is_whitespace())
}

/// A JSON string in which further characters are escaped.
fn quoted(value: &str, escapes: fn(char) -> bool) -> String {
    let json = serde_json::Value::from(value).to_string();
    json.chars().map(|it| if escapes(it) { format!("\\u{:04x}", u32::from(it)) } else { it.into() }).collect()
}

/// Rewrite each quoted value with [`as_word`]. Other quotes, as in a URL or a content type, mean nothing.
pub(super) fn with_values_as_words(mut text: &str) -> String {
    let mut rewritten = String::new();
    while let Some(sign) = text.find("=\"") {
        let follows_key = text[..sign].rsplit_once(char::is_whitespace).is_some_and(|(_, key)| has_key(key));
        rewritten += &text[..=sign];
        text = &text[sign + 1..];

        let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
        if follows_key && let Some(Ok(value)) = strings.next() {
            rewritten += &as_word(&value);
            text = &text[strings.byte_offset()..];
        }
    }
    rewritten + text
}
