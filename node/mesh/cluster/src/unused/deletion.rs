//! The deletion of one channel, at the node that was chosen for that.

use std::{sync::Arc, time::Duration};

use bruit_gossip::{Member, Name, Verb};

use super::{
    Unused,
    usage::{self, Consent, Hindrance},
};
use crate::{
    changes::{
        barrier::commands::{Command, remove_everywhere},
        barrier_messages::Request,
    },
    membership::ask::NodeName,
};

/// For how long this node relies on the others' [`Consent`]. They wait longer than that for the decision.
const CONSENT_LASTS: Duration = Duration::from_secs(4);

/// Delete a channel if all live nodes agree that it is unused. Return how many messages went, or `None` if it is no longer due.
pub(super) async fn delete_unused(
    unused: &Arc<Unused>,
    name: &Name,
    asked_by: &str,
) -> Result<Option<u64>, Hindrance> {
    let Some(_consent) = Consent::give(unused, name) else { return Ok(None) };
    let command =
        Command::prepare_by(&unused.changes, name, Verb::Delete, Request::PrepareUnused(name.clone())).await;

    // Members may have come or gone meanwhile, and this process may have stood still.
    unused.changes.show();
    if !usage::is_due(unused, name)? {
        return Ok(None);
    }
    let has_not_agreed = |it: &&Member| it.is_live() && !command.has_prepared(it.peer.id);
    if let Some(member) = unused.core.view().members().iter().find(has_not_agreed) {
        return Err(Hindrance::Unconfirmed(NodeName::of(member)));
    }
    if command.began.elapsed() > CONSENT_LASTS {
        return Err(Hindrance::Slow);
    }

    let removal = remove_everywhere(&unused.changes, command, Verb::Delete, asked_by.to_owned()).await?;
    Ok(removal.map(|it| it.removed.done.iter().map(|part| part.value).fold(0, u64::saturating_add)))
}
