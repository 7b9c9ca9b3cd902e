//! Cancels or promotes the copies that routes have made of scheduled messages.
//!
//! A target has other messages too, which the same selection must not take. So the copies are told by their [`ORIGIN`].

use std::{collections::BTreeSet, sync::Arc};

use bruit_broker::Delays;
use bruit_cluster::ask::{Missing, SCAN, Who};
use bruit_parts::NodeParts;
use bruit_policy::{AND, Conditions};

use super::{Change, Outcome, change_everywhere};
use crate::{
    error::Error,
    messages::{
        message::MESSAGES_MAX,
        peek::{Peek, peek_here},
        reach::{MessagesError, Reach, add_missing},
        selection::Selection,
        target::Target,
    },
    queues::Queues,
    router::ORIGIN,
};

/// Change messages in their topic, and in all to which routes lead from there.
pub(super) async fn change_with_copies(
    queues: &Queues,
    reach: Reach,
    change: &Change,
) -> Result<Outcome, MessagesError> {
    let policies = queues.node.broker.policies();
    let downstream = policies.downstream_of(&change.target.topic);

    // The copies go first: once the originals have gone, a second try could not find them by id.
    let mut copies = Outcome::default();
    if !downstream.is_empty() {
        let of_copies = select_copies(&queues.node, &change.target, &mut copies.report.missing).await?;
        for topic in downstream {
            let mut count = 0;
            if let Some(selection) = of_copies.clone() {
                let target = Target { topic: topic.clone(), channel: None, selection };
                count = change_in(queues, reach, Change { target, ..change.clone() }, &mut copies).await?;
            }
            copies.routed.insert(topic.to_string(), count);
        }
    }

    let mut outcome = match change_everywhere(queues, reach, change, Delays::All).await {
        // A topic that only routes goes with the nodes that took its publishes.
        Err(MessagesError::Queue(Error::NoTopic)) if copies.routed.values().any(|it| *it > 0) => {
            Outcome::default()
        }
        outcome => outcome?,
    };
    outcome.routed = copies.routed;
    outcome.unreached += copies.unreached;
    outcome.retries += copies.retries;
    outcome.scheduled += copies.scheduled;
    outcome.next_ms = outcome.next_ms.into_iter().chain(copies.next_ms).min();
    add_missing(&mut outcome.report.missing, copies.report.missing);
    Ok(outcome)
}

/// What selects the copies in any target. `None` if the messages have none.
async fn select_copies(
    node: &NodeParts,
    wanted: &Target,
    missing: &mut Vec<Missing>,
) -> Result<Option<Selection>, MessagesError> {
    let (rest, conditions) = if wanted.selection.ids.is_some() {
        let origins = Vec::from_iter(origins(node, wanted, missing).await?);
        if origins.is_empty() {
            return Ok(None);
        }
        (Selection::default(), format!("header:{ORIGIN} = {}", origins.join(",")))
    } else {
        let given = wanted.selection.only.as_ref().map(|only| format!("{AND}{only}")).unwrap_or_default();
        // A `#` in a pattern is taken for a mistake.
        let topic = wanted.topic.as_str().replace('#', "*");
        (wanted.selection.clone(), format!("header:{ORIGIN} ~ {topic}/*{given}"))
    };
    let only = Conditions::typed(&conditions).map_err(MessagesError::Invalid)?;
    Ok(Some(Selection { only: Some(Arc::new(only)), ..rest }))
}

/// The origins of the messages that are wanted by id. A response holds only so many bytes, so this asks until no more come.
async fn origins(
    node: &NodeParts,
    wanted: &Target,
    missing: &mut Vec<Missing>,
) -> Result<BTreeSet<String>, MessagesError> {
    let mut origins = BTreeSet::new();
    let topic = wanted.topic.as_str();
    let mut peek = Peek { target: wanted.clone(), state: None, count: MESSAGES_MAX, filter: None };
    loop {
        let others = node.mesh.questions().request_widely(Who::Messages(topic, None), &peek, SCAN).await;
        let mine = peek_here(node, &peek).await?;
        add_missing(missing, others.missing);

        let mut found = BTreeSet::new();
        let parts = others.nodes.into_iter().map(|node| node.value).chain(mine);
        for message in parts.flat_map(|part| part.messages).map(|it| it.value) {
            let marked = message.headers.and_then(|mut all| all.remove(ORIGIN)).filter(|it| is_plain(it));
            // Without one it was published before this topic had a route, and late copies go by its id.
            origins.insert(marked.unwrap_or_else(|| format!("{topic}/{}", message.id)));
            found.insert(message.id);
        }
        let ids = peek.target.selection.ids.get_or_insert_default();
        let before = ids.len();
        ids.retain(|id| !found.contains(&id.to_string()));
        if ids.is_empty() || ids.len() == before {
            return Ok(origins);
        }
    }
}

/// A client may have written the header, and it becomes part of a condition.
fn is_plain(origin: &str) -> bool {
    !origin.is_empty() && origin.chars().all(|c| c.is_ascii_alphanumeric() || "._-#/".contains(c))
}

/// Change the copies in one target, and count them. What is left out is added to `all`.
async fn change_in(
    queues: &Queues,
    reach: Reach,
    mut rest: Change,
    all: &mut Outcome,
) -> Result<u64, MessagesError> {
    let mut count = 0;
    loop {
        let part = match change_everywhere(queues, reach, &rest, Delays::All).await {
            Err(MessagesError::Queue(Error::NoTopic)) => return Ok(count),
            part => part?,
        };
        count += part.report.messages();
        all.unreached += part.unreached;
        all.retries += part.retries;
        all.scheduled += part.scheduled;
        add_missing(&mut all.report.missing, part.report.missing);

        // Nodes look through a part of their messages at a time.
        if part.next_ms <= rest.target.selection.from_ms {
            all.next_ms = all.next_ms.into_iter().chain(part.next_ms).min();
            return Ok(count);
        }
        rest.target.selection.from_ms = part.next_ms;
    }
}
