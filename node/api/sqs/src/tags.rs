//! A queue's tags, which are policies like its attributes. So gossip, backups and `bruit export` carry them.
//!
//! A tag is written as `KEY=VALUE`, escaped as in a URL, under `sqs-tag-HASH` of its key. What does not fit into one policy goes on
//! in `sqs-tag-HASH-2` and so on.

use std::collections::BTreeMap;

use bruit_fetch::escaped;
use bruit_gossip::POLICY_MAX;
use bruit_policy::{Policies, Policy};
use serde_json::json;

use crate::{
    access::Right,
    call::{Answer, Call, Nothing},
    catalogue,
    checksum::of_body,
    error::{Error, Kind, Result},
    name::QueueName,
    protocol::{form, is_xml},
    requests::{Map, QueueRequest},
    settings::channel_policy,
};

const PREFIX: &str = "sqs-tag-";
const HASH_DIGITS: usize = 12;
/// Bytes that each part leaves for who sets it. That may be somebody else, with `bruit import`.
const AUTHOR_ROOM: usize = 40;
/// Most tags of a queue, and characters of a key and of a value.
pub(crate) const TAGS_MAX: usize = 50;
const KEY_MAX: usize = 128;
const VALUE_MAX: usize = 256;

/// TagQueue
pub(crate) async fn add(mut call: Call) -> Answer {
    let request: QueueRequest = call.read()?;
    let name = catalogue::named(&call, request.queue_url.as_deref(), |name| Right::Manage(name)).await?;
    if request.tags.0.count == 0 {
        return Err(Error::missing("Tags"));
    }
    let policies = policies_to_add(&call.api.node().broker.policies(), &name, request.tags)?;
    let missing = catalogue::change(&call, &name, policies, &format!("tagged the queue {name}")).await?;
    call.reply_naming(missing, &Nothing {})
}

/// UntagQueue
pub(crate) async fn remove(mut call: Call) -> Answer {
    let request: QueueRequest = call.read()?;
    let name = catalogue::named(&call, request.queue_url.as_deref(), |name| Right::Manage(name)).await?;
    let keys = request.tag_keys.all("tag keys")?;
    if keys.is_empty() {
        return Err(Error::missing("TagKeys"));
    }
    let followed = call.api.node().broker.policies();
    let policies = keys.iter().flat_map(|key| policies_of_tag(&followed, &name, key, "")).collect();
    let missing =
        catalogue::change(&call, &name, policies, &format!("removed tags of the queue {name}")).await?;
    call.reply_naming(missing, &Nothing {})
}

/// ListQueueTags
pub(crate) async fn list(mut call: Call) -> Answer {
    let request: QueueRequest = call.read()?;
    let name = catalogue::named(&call, request.queue_url.as_deref(), |name| Right::Inspect(name)).await?;
    let tags = tags_of(&call.api.node().broker.policies(), &name);
    if tags.is_empty() { call.reply(&Nothing {}) } else { call.reply(&json!({ "Tags": tags })) }
}

/// Check new tags, and return the changes to the policies that store them.
pub(crate) fn policies_to_add(
    followed: &Policies,
    name: &QueueName,
    tags: Map<String>,
) -> Result<Vec<Policy>> {
    let (mut all, mut policies) = (tags_of(followed, name), Vec::new());
    for (key, value) in BTreeMap::from_iter(tags.0.at_most(TAGS_MAX, "tags")?) {
        let fits = |text: &str, longest| text.chars().count() <= longest && text.chars().all(is_xml);
        if key.is_empty() || !fits(&key, KEY_MAX) || !fits(&value, VALUE_MAX) {
            let reason = format!("A key has 1 to {KEY_MAX} characters, and a value up to {VALUE_MAX}");
            return Err(Error::invalid("Tags", key, reason));
        }
        if all.get(&key) != Some(&value) {
            policies.extend(policies_of_tag(
                followed,
                name,
                &key,
                &format!("{}={}", escaped(&key), escaped(&value)),
            ));
            all.insert(key, value);
        }
    }
    if all.len() > TAGS_MAX {
        return Err(Kind::InvalidParameterValue
            .because(format_args!("Too many tags added for queue {name}. It may have {TAGS_MAX}.")));
    }
    Ok(policies)
}

/// The changes that store the `text` of a tag, and unset the parts that it no longer has.
fn policies_of_tag(followed: &Policies, name: &QueueName, key: &str, mut text: &str) -> Vec<Policy> {
    let (first, mut policies) = (format!("{PREFIX}{}", &of_body(key)[..HASH_DIGITS]), Vec::new());
    for part in (1..).map(|number| part_key(&first, number)) {
        if text.is_empty() && followed.text(name.topic(), name.channel(), &part).is_none() {
            break;
        }
        // The text is ASCII.
        let (piece, rest) = text
            .split_at(text.len().min(POLICY_MAX - AUTHOR_ROOM - name.queue.to_string().len() - part.len()));
        policies.push(channel_policy(name, &part, piece.to_owned()));
        text = rest;
    }
    policies
}

fn part_key(first: &str, number: usize) -> String {
    if number == 1 { first.to_owned() } else { format!("{first}-{number}") }
}

fn tags_of(followed: &Policies, name: &QueueName) -> BTreeMap<String, String> {
    let pattern = name.queue.to_string();
    let own = followed.naming(name.topic()).filter(|it| it.pattern == pattern && it.key.starts_with(PREFIX));
    let parts = BTreeMap::from_iter(own.map(|it| (it.key.as_str(), it.value.as_str())));
    let tag = |first: &&str| {
        let text =
            String::from_iter((1..).map_while(|number| parts.get(part_key(first, number).as_str()).copied()));
        let (key, value) = form::pairs(text.as_bytes()).next()?;
        Some([key, value].map(|part| String::from_utf8_lossy(&part).into_owned()).into())
    };
    parts.keys().filter(|key| key.len() == PREFIX.len() + HASH_DIGITS).filter_map(tag).collect()
}
