//! bruit nodes as hosts of a [turmoil] simulation.

mod datagram;
mod ether;
mod machine;
mod net;
mod stream;

/// What `bruit-sim` builds its hosts from. This may change with any release.
#[doc(hidden)]
pub mod world {
    pub use crate::{
        ether::{Ether, Host, Weather},
        machine::{HTTP_PORT, Machine, TCP_PORT, epoch},
    };
}
