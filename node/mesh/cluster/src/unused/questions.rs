//! What nodes ask each other about the use of channels. One answer covers all channels.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use bruit_gossip::{Member, MemberState, Name, NodeId};
use bruit_wire::peer::Purpose;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::Instant;

use super::{
    Unused,
    idleness::IdleTime,
    usage::{Hindrance, look, voters},
};
use crate::{
    changes::barrier_messages::{Request, UsageQuestion, encode, receive},
    core::Core,
    membership::ask::{NORMAL, NodeName},
    transport::{fan_out::FanOut, pacing::Delay, quic::PeerStream},
};

/// Most channels in an answer, so that it fits with the longest names. Leaving one out deletes nothing.
const CHANNELS_MAX: usize = 25_000;
/// How many peers are asked what they have watched. One may be new itself.
const WITNESSES: usize = 2;

/// How long ago channels were used at one node.
type OwnUses = Vec<(Name, Duration)>;

/// What a node has watched.
#[derive(Serialize, Deserialize)]
struct Record {
    channels: Vec<IdleTime>,
    /// The absent members that it does not miss.
    outlived: Vec<NodeId>,
}

/// Have every live node say what it has used.
pub(crate) async fn collect_uses(unused: &Arc<Unused>) -> Result<(), Hindrance> {
    let core = &unused.core;
    let view = core.view();
    let peers = Vec::from_iter(view.members().iter().filter(|it| it.is_live() && it.peer.id != core.id()));
    let mut answers = ask::<OwnUses>(core, &peers, UsageQuestion::OwnUses).await;
    answers.insert(core.id(), own_uses(unused));

    look(unused)?;
    if let Some(idleness) = &mut unused.known.lock().idleness {
        answers.values().flatten().for_each(|(name, ago)| idleness.note_use(name, *ago));
    }
    let silent = peers.into_iter().find(|it| !answers.contains_key(&it.peer.id));
    silent.map_or(Ok(()), |member| Err(Hindrance::Unconfirmed(NodeName::of(member))))
}

/// Take over what some peers have watched, or nodes that live shorter than a limit would never reach it. Each `turn` asks others.
pub(crate) async fn inherit(unused: &Arc<Unused>, turn: usize) {
    let core = &unused.core;
    let (view, asked) = (core.view(), Instant::now());
    let is_peer = |it: &&Member| it.state == MemberState::Alive && it.peer.id != core.id();
    let mut peers = Vec::from_iter(view.members().iter().filter(is_peer));
    peers.sort_by_key(|it| it.peer.id < core.id());
    let Some(witnesses) = peers.chunks(WITNESSES).nth(turn % peers.len().div_ceil(WITNESSES).max(1)) else {
        return;
    };

    let records = ask::<Option<Record>>(core, witnesses, UsageQuestion::Watched).await;
    let waited = asked.elapsed();
    for Record { channels, outlived } in records.into_values().flatten() {
        unused.known.lock().quorum.outlive(&outlived);
        let _ = look(unused);
        if let Some(idleness) = unused.known.lock().idleness.as_mut().filter(|it| it.watched_for() > waited) {
            idleness.inherit(channels);
        }
    }
}

async fn ask<T>(core: &Arc<Core>, members: &[&Member], question: UsageQuestion) -> BTreeMap<NodeId, T>
where
    T: DeserializeOwned + Send + 'static,
{
    let jobs = members.iter().map(|member| {
        let (core, peer, request) = (Arc::clone(core), member.peer, encode(&Request::Usage(question)));
        async move {
            let mut stream = core.pool()?.open_with(&peer, Purpose::Barrier, Some(&request)).await?;
            io::Result::Ok((peer.id, receive::<T>(&mut stream).await?))
        }
    });
    let running = FanOut::start(|job| core.env.background.spawn(job), jobs);
    running.before(core.pacing.wait(Delay::of(NORMAL))).await.into_iter().flatten().collect()
}

/// # Errors
/// The stream broke.
pub(crate) async fn answer(
    unused: &Unused,
    mut stream: PeerStream,
    question: UsageQuestion,
) -> io::Result<()> {
    let answer = match question {
        UsageQuestion::OwnUses => encode(&own_uses(unused)),
        UsageQuestion::Watched => encode(&record(unused)),
    };
    stream.send(&answer).await?;
    stream.finish().await;
    Ok(())
}

fn own_uses(unused: &Unused) -> OwnUses {
    let known = unused.known.lock();
    let ages = known.uses.iter().flat_map(|uses| uses.ages(unused.core.now().elapsed));
    ages.take(CHANNELS_MAX).map(|(name, age)| (name.clone(), age)).collect()
}

/// `None` unless this node is watching.
fn record(unused: &Unused) -> Option<Record> {
    unused.known.lock().uses.as_ref()?;
    look(unused).ok()?;

    let view = unused.core.view();
    let missing = voters(unused, &view).missing;
    let absent = view.members().iter().filter(|it| !it.is_live()).map(|it| it.peer.id);
    let channels = unused.known.lock().idleness.as_ref()?.to_hand_on().take(CHANNELS_MAX).collect();
    Some(Record { channels, outlived: absent.filter(|id| !missing.contains(id)).collect() })
}
