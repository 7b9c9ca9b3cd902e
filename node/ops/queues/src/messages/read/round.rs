//! Asks the nodes once, and moves the position behind what the reader gets.
//!
//! That no node has offered an owner's messages does not prove that there are none: gossip may be late, or a failover under way.
//! So before the reader goes on to a later term, or is told that an owner's messages are gone, the search is [`Search::Thorough`].

use std::collections::{BTreeMap, BTreeSet};

use bruit_cluster::ask::{Answers, At, Missing, NORMAL, NodeName, Request, Who};
use bruit_fetch::escaped;
use bruit_gossip::{NodeId, View};
use serde::{Deserialize, Serialize};

use super::{
    offer::{Offer, Read, Search, offer},
    position::Part,
};
use crate::{
    error::Error,
    messages::{message::Message, reach::Reach},
    queues::Queues,
};

/// Longest position that is sent in a URL, which has less than 64 KiB. A longer one goes into the body.
const POSITION_IN_URL_MAX: usize = 65_000;

const GONE: &str = "had messages that went unread: they were emptied or deleted, are beyond the policy keep, or are not at its replica";
const UNCOPIED: &str =
    "is away, and its replica lacks some unread messages: they come late, or are reported as gone";
const SET_BACK: &str = "was set back to before this position, so what it has taken since was passed: read that again from a time";

#[derive(Default, Serialize, Deserialize)]
pub struct Reading {
    pub messages: Vec<Message>,
    pub position: String,
    /// The nodes whose messages come later.
    #[serde(default)]
    pub missing: Vec<Missing>,
    /// The owners of which messages have been passed that are not there any more.
    #[serde(default)]
    pub gone: Vec<Missing>,
}

struct OfferRequest<'a> {
    wanted: &'a Read,
    search: Search,
}

impl Request for OfferRequest<'_> {
    type Response = Offer;
    const METHOD: &'static str = "POST";

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        let Self { wanted, search } = *self;
        let position = wanted.position.to_text();
        let wait = if search == Search::Thorough { "1s" } else { "0" };
        let from = if position.len() > POSITION_IN_URL_MAX { "\n" } else { "&from=" };
        (
            "/read",
            format!(
                "topic={}&n={}&wait={wait}{from}{position}",
                escaped(wanted.topic.as_str()),
                wanted.count
            ),
        )
    }
}

/// The offers of all nodes together.
struct Found {
    parts: BTreeMap<NodeId, Part<Message>>,
    missing: Vec<Missing>,
}

pub(super) async fn round(queues: &Queues, reach: Reach, wanted: &mut Read) -> Result<Reading, Error> {
    let node = &queues.node;
    let mesh = &node.mesh;
    let knows_mesh = mesh.members().has_settled() && reach == Reach::Mesh;
    let mut found = ask(queues, reach, wanted, Search::Quick).await;
    if found.parts.is_empty()
        && found.missing.is_empty()
        && mesh.members().has_settled()
        && !mesh.current_view().await.knows(wanted.topic.as_str())
    {
        return Err(Error::NoTopic);
    }

    let log_ends = mesh.notes().log_ends(&wanted.topic);
    let unoffered = log_ends.iter().filter(|(owner, _)| !found.parts.contains_key(owner));
    let vanished =
        Vec::from_iter(unoffered.filter_map(|(owner, end)| wanted.position.unread_of_vanished(*owner, end)));
    let later_term = wanted.position.later_term(found.parts.values(), wanted.count);
    let mut open_term = 0;
    if knows_mesh && found.missing.is_empty() && (later_term.is_some() || !vanished.is_empty()) {
        drop(found);
        found = ask(queues, reach, wanted, Search::Thorough).await;
        if found.missing.is_empty() {
            // Only for a term that had begun before the search is it certain that the earlier ones were over.
            open_term = later_term.unwrap_or(0);
            for part in vanished {
                found.parts.entry(part.owner).or_insert(part);
            }
        }
    }

    let Found { parts, mut missing } = found;
    let view = mesh.view();
    let is_absent = |owner| {
        knows_mesh && missing.is_empty() && !parts.contains_key(&owner) && view.member(owner).is_none()
    };
    let given_up = wanted.position.give_up_uncopied(is_absent);
    wanted.position.forget(is_absent, &log_ends, node.env.wall_ms());
    wanted.position.expect_from(node.broker.clock().wall());

    let mut gone = Vec::from_iter(
        parts.values().filter(|part| part.is_set_back).map(|part| named(&view, part.owner, SET_BACK)),
    );
    let taken = wanted.position.take(parts.into_values().collect(), wanted.count, open_term);
    gone.extend(taken.gone.into_iter().chain(given_up).map(|owner| named(&view, owner, GONE)));
    for owner in taken.uncopied {
        if missing.iter().all(|it| it.at.node != owner) {
            missing.push(named(&view, owner, UNCOPIED));
        }
    }
    Ok(Reading { messages: taken.messages, position: wanted.position.to_text(), missing, gone })
}

async fn ask(queues: &Queues, reach: Reach, wanted: &Read, search: Search) -> Found {
    let topic = wanted.topic.as_str();
    let node = &queues.node;
    let request = OfferRequest { wanted, search };
    let mine = Some(offer(queues, wanted, search).await);
    let view = node.mesh.view();
    let Answers { nodes, mut missing } = match search {
        Search::Quick => reach.ask(node, Who::Messages(topic, None), &request, NORMAL, mine).await,
        Search::Thorough => {
            let live = view.members().iter().filter(|member| member.is_live()).map(|member| member.peer.id);
            let live = Vec::from_iter(live);
            let away = node.mesh.questions().away(Who::Messages(topic, None));
            let mut answers = reach.ask(node, Who::Only(&live), &request, NORMAL, mine).await;
            answers.missing.extend(away);
            answers
        }
    };

    // Without `keep`, the gaps of a copy are finished messages, which the owner need not have either.
    let has_history = node.broker.policies().keep(topic).is_some();
    let may_return = |owner| view.member(owner).is_some() && !node.mesh.departures().was_written_off(owner);

    let mut parts = BTreeMap::new();
    let mut copied = BTreeSet::new();
    let mut accounted_for = BTreeSet::from_iter(missing.iter().map(|it| it.at.node));
    for At { at, value: offer } in nodes {
        for mut part in offer.parts {
            part.may_fill = has_history && part.owner != at.node && may_return(part.owner);
            // An owner that is just back knows best.
            if part.owner == at.node || !parts.contains_key(&part.owner) {
                parts.insert(part.owner, part);
            }
        }
        copied.extend(offer.copied);
        accounted_for.extend(offer.exhausted.into_iter().chain([at.node]));
        missing.extend(offer.trouble.map(|why| Missing { at, why }));
    }
    let unserved = copied.difference(&accounted_for).filter(|owner| !parts.contains_key(owner));
    missing.extend(unserved.map(|owner| named(&view, *owner, "has left messages that no node serves yet")));
    Found { parts, missing }
}

fn named(view: &View, node: NodeId, why: &str) -> Missing {
    let at = view.member(node).map_or(NodeName { node, host: String::new() }, NodeName::of);
    Missing { at, why: why.to_owned() }
}
