//! Cancels the copies that routes have made of scheduled messages.
//!
//! A target has other messages too, which the same selection must not take. So the copies are told by their [`ORIGIN`].

use std::{collections::BTreeSet, sync::Arc};

use bruit_broker::{AND, Conditions};
use bruit_cluster::ask::{Missing, Question, SCAN, Who};
use bruit_http::reply::ApiError;
use bruit_queues::ORIGIN;
use bruit_wire::TopicName;
use http::StatusCode;

use super::{MESSAGES_MAX, Messages, Outcome, Verb, Wanted, change_everywhere, peek_here};
use crate::selection::Selection;

/// Stands for the topics whose names a team may not see.
const OTHERS: &str = "other topics";

/// Cancel what is `wanted` in its topic, and in all to which routes lead from there.
pub(super) async fn cancel_with_copies(wanted: &mut Wanted) -> Result<Outcome, ApiError> {
    let policies = wanted.call.state.broker.policies();
    let source = wanted.topic.clone();
    let selection = wanted.selection.clone();
    let targets = policies.downstream_of(&source);

    // The copies go first: once the originals have gone, a second try could not find them by id.
    let mut copies = Outcome::default();
    if !targets.is_empty() {
        let of_copies = select_copies(wanted, &mut copies.report.missing).await?;
        for target in targets {
            let count = match &of_copies {
                Some(selection) => cancel_in(wanted, target, selection.clone(), &mut copies).await?,
                None => 0,
            };
            let is_shown = wanted.call.team().is_none_or(|team| team.manages_part_of(target.as_str()));
            let name = if is_shown { target.as_str() } else { OTHERS };
            *copies.routed.entry(name.to_owned()).or_default() += count;
        }
    }

    wanted.aim_at(&source, selection);
    let mut outcome = match change_everywhere(wanted, Verb::Cancel).await {
        // A topic that only routes goes with the nodes that took its publishes.
        Err(error) if error.status == StatusCode::NOT_FOUND && copies.routed.values().any(|it| *it > 0) => {
            Outcome::default()
        }
        outcome => outcome?,
    };
    outcome.routed = copies.routed;
    outcome.unreached += copies.unreached;
    outcome.next_ms = outcome.next_ms.into_iter().chain(copies.next_ms).min();
    add_missing(&mut outcome.report.missing, copies.report.missing);
    Ok(outcome)
}

/// What selects the copies in any target. `None` if the messages have none.
async fn select_copies(
    wanted: &mut Wanted,
    missing: &mut Vec<Missing>,
) -> Result<Option<Selection>, ApiError> {
    let (rest, conditions) = if wanted.selection.ids.is_some() {
        let origins = Vec::from_iter(origins(wanted, missing).await?);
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
    let only = Conditions::typed(&conditions).map_err(ApiError::invalid)?;
    Ok(Some(Selection { only: Some(Arc::new(only)), ..rest }))
}

/// The origins of the messages that are wanted by id. A response holds only so many bytes, so this asks until no more come.
async fn origins(wanted: &mut Wanted, missing: &mut Vec<Missing>) -> Result<BTreeSet<String>, ApiError> {
    let mut origins = BTreeSet::new();
    loop {
        let topic = wanted.topic.as_str();
        let query = format!("{}&n={MESSAGES_MAX}", wanted.selection_query());
        let question = Question { method: "GET", path: "/messages", query: &query, timeout: SCAN };
        let others =
            wanted.call.state.mesh.ask_widely::<Messages>(Who::Messages(topic, None), question).await;
        let mine = peek_here(wanted, None, MESSAGES_MAX).await?;
        add_missing(missing, others.missing);

        let mut found = BTreeSet::new();
        let parts = others.nodes.into_iter().map(|node| node.value).chain(mine);
        for message in parts.flat_map(|part| part.messages).map(|it| it.value) {
            let marked = message.headers.and_then(|mut all| all.remove(ORIGIN)).filter(|it| is_plain(it));
            // Without one it was published before this topic had a route, and late copies go by its id.
            origins.insert(marked.unwrap_or_else(|| format!("{topic}/{}", message.id)));
            found.insert(message.id);
        }
        let ids = wanted.selection.ids.get_or_insert_default();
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

/// Cancel the copies in one target, and count them. What is left out is added to `all`.
async fn cancel_in(
    wanted: &mut Wanted,
    target: &TopicName,
    mut rest: Selection,
    all: &mut Outcome,
) -> Result<u64, ApiError> {
    let mut count = 0;
    loop {
        wanted.aim_at(target, rest.clone());
        let part = match change_everywhere(wanted, Verb::Cancel).await {
            Err(error) if error.status == StatusCode::NOT_FOUND => return Ok(count),
            part => part?,
        };
        count += part.report.messages();
        all.unreached += part.unreached;
        add_missing(&mut all.report.missing, part.report.missing);

        // Nodes look through a part of their messages at a time.
        if part.next_ms <= rest.from_ms {
            all.next_ms = all.next_ms.into_iter().chain(part.next_ms).min();
            return Ok(count);
        }
        rest.from_ms = part.next_ms;
    }
}

fn add_missing(all: &mut Vec<Missing>, mut more: Vec<Missing>) {
    more.retain(|new| all.iter().all(|known| known.at.node != new.at.node));
    all.append(&mut more);
}

impl Wanted {
    fn aim_at(&mut self, topic: &TopicName, selection: Selection) {
        self.topic = topic.clone();
        self.selection = selection;
        self.write_peer_query();
    }
}
