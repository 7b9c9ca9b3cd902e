//! What runs in nsqadmin's place. It stores nothing and joins nothing.
//!
//! [`server`] routes requests. nsqadmin's JSON [`api`] works with any nsqd and nsqlookupd: it asks them through
//! [`upstream`] and adds up their [`stats`]. A small [`page`] shows that API. Everything else goes to a bruit node by
//! way of the [`proxy`], which is how the web UI gets here.

mod api;
mod page;
mod proxy;
mod server;
mod stats;
mod upstream;

pub use self::{
    server::{Nsqadmin, serve},
    upstream::Upstreams,
};
