//! Hands each [request](Request) on a barrier's stream to the module that it is for.

use std::{io, sync::Arc};

use bruit_gossip::{NodeId, Verb};
use tokio::time::timeout;

use crate::{
    changes::{
        barrier::{ages, participant::take_part},
        barrier_messages::{Followed, Reply, Request, receive},
        channel_ages,
    },
    transport::quic::{PeerStream, STEP},
    unused::{Unused, questions, usage::Consent},
};

/// Take part in another node's barrier.
///
/// # Errors
/// The stream broke, or the journal cannot be written.
pub(crate) async fn serve(unused: &Arc<Unused>, sender: NodeId, mut stream: PeerStream) -> io::Result<()> {
    let core = &unused.core;
    let reply = match receive(&mut stream).await? {
        Request::Prepare { name, verb } => {
            take_part(&unused.changes, sender, &mut stream, &name, verb).await?
        }
        Request::PrepareUnused(name) => {
            let _consent =
                Consent::give(unused, &name).ok_or_else(|| io::Error::other("the channel has to stay"))?;
            take_part(&unused.changes, sender, &mut stream, &name, Verb::Delete).await?
        }
        Request::Usage(question) => return questions::answer(unused, stream, question).await,
        Request::News(news) => {
            let is_accepted = core.with_mesh(|mesh, now| mesh.accept_excerpt(now, sender, &news));
            timeout(STEP, unused.changes.follow_policies()).await?;
            if is_accepted {
                let followed_ms = core.broker.clock().node_ms();
                stream.send(&Reply::Followed(Followed::default()).encode()).await?;
                ages::hear(&unused.changes, &mut stream, followed_ms).await;
                return Ok(());
            }
            Reply::Refused
        }
        Request::Ages(creations) => return channel_ages::answer(&unused.changes, stream, &creations).await,
        Request::Cancelled(cancelled) => {
            cancelled.note(core);
            Reply::Followed(Followed::default())
        }
        Request::Save => match core.saves.settled_at_first_try().await {
            true => Reply::Followed(Followed::default()),
            false => return Err(io::Error::other("the catalogue could not be saved")),
        },
    };
    stream.send(&reply.encode()).await?;
    stream.finish().await;
    Ok(())
}
