//! What every API over HTTP needs. It knows no path but those of the probes.
//!
//! [`listen`] binds an address, and [`serve`] runs its connections within [`timeouts`]. A request is checked by the [`gate`], [`origin`] and
//! the [`guard`], read by [`query`] and [`body`], and answered with a [`reply`]. The APIs of a node share one [`front`].
//!
//! **Invariant:** nothing a client sends makes this crate hold more than its named limits: connections and header sizes in
//! [`serve`] and [`overflow`], bodies in [`body`], and long answers in [`expensive`].

pub mod body;
pub mod buffer_report;
pub mod cookie;
pub mod expensive;
pub mod extension;
pub mod front;
pub mod gate;
pub mod guard;
mod header_text;
pub mod listen;
pub mod local;
pub mod origin;
mod overflow;
pub mod own;
pub mod page;
pub mod publish_check;
pub mod query;
pub mod reply;
pub mod rights;
pub mod serve;
pub mod sidecar;
pub mod timeouts;
