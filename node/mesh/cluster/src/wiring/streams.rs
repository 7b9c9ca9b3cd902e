//! Hands each stream that a peer opens to the module for its purpose.

use bruit_wire::peer::{MEMBERS_SPEAK, Purpose};

use crate::{
    changes::{deletion_news, tombstone},
    core::Core,
    handle::MeshHandle,
    membership::{ask, exchange, invitations, keys, outdated},
    tasks::{barriers, standing},
    transport::{quic::Incoming, trunk},
};

/// Serve a stream that a peer opened.
pub(super) async fn serve(mesh: MeshHandle, incoming: Incoming) {
    let MeshHandle { core, membership, changes, unused, .. } = &mesh;
    if !core.talks_to(incoming.from) {
        return;
    }
    if let Some(node) = core.outdated(incoming.from) {
        return drop(outdated::refuse(core, &node, incoming).await);
    }
    let Incoming { from, purpose, stream } = incoming;
    // Such a node is about to be turned away, and would misread what follows.
    if purpose != Purpose::Exchange && stream.connection.version < MEMBERS_SPEAK {
        return;
    }
    let outcome = match purpose {
        Purpose::Exchange => exchange::follow(membership, from, stream).await,
        Purpose::Keys => keys::serve(membership, from, stream).await,
        Purpose::Hide => tombstone::serve(changes, stream).await,
        Purpose::Barrier => barriers::serve(unused, from, stream).await,
        Purpose::News => deletion_news::serve(changes, from, stream).await,
        Purpose::Ask => ask::serve(membership, stream).await,
        Purpose::Clock => standing::serve(membership, stream).await,
        Purpose::Invite => invitations::serve(membership, from, stream).await,
        Purpose::Ping => Ok(()),
        Purpose::Trunk => trunk::grant(&mesh.trunks, own_tcp_port(core), from, stream).await,
        Purpose::Relay | Purpose::Copy | Purpose::Home | Purpose::Throttle => {
            mesh.handlers.dispatch_quic(from, purpose, stream);
            Ok(())
        }
    };
    if let Err(error) = outcome {
        tracing::debug!("a stream from {} broke off: {error}", core.hosts.label(from));
    }
}

/// The port for clients, if peers reach it at this node's gossip address.
fn own_tcp_port(core: &Core) -> Option<u16> {
    let about = core.view().member(core.id())?.about.clone()?;
    about.tcp_at_gossip.then_some(about.tcp_port)
}
