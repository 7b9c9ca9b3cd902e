//! bruit nodes as hosts of a [turmoil] simulation.
//!
//! [`Mesh`] adds real nodes to your [`turmoil::Sim`]. Your hosts reach them with [`turmoil::net`], at [`TCP_PORT`] and
//! [`HTTP_PORT`], and turmoil's faults apply to them as to any host. `bruit help simulating` has an example.
//!
//! Each node runs on a [`machine`], whose disk outlives its processes. Its sockets ([`net`], [`stream`], [`datagram`])
//! are turmoil's, and the [`ether`] knows what turmoil does not tell about the hosts. [`place`] gives it its addresses.
//!
//! **Invariant:** turmoil's seed and epoch, and the mesh's seed, decide everything that the nodes do.

mod datagram;
mod ether;
mod machine;
mod mesh;
mod net;
mod place;
mod stream;

pub use self::{
    machine::{HTTP_PORT, TCP_PORT},
    mesh::{Mesh, Nodes},
};

/// What `bruit-sim` builds its hosts from. This may change with any release.
pub mod world {
    pub use crate::{
        ether::{Ether, Host, Weather},
        machine::{GOSSIP_PORT, HTTP_PORT, MESH_PORT, Machine, TCP_PORT, epoch},
        place::placed,
    };
}
