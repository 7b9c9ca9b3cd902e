//! What `bruit-chaos` does without a running node, so that it compiles beside the node's crates.
//!
//! A [`plan`] lists [`fault`]s, and [`schedule`] generates more from a seed. A run fills the [`ledger`], from which
//! [`loss`] decides for each message whether it is lost, and [`audit`] whether the mesh kept its promises. [`judge`] turns
//! all that into a [`report`], with a timeline ([`story`]) for notable messages, and [`render`] writes it out.

mod aliases;
pub mod attempts;
pub mod audit;
pub mod bit_rate;
pub mod buffered;
pub mod conduct;
pub mod cpu_share;
pub mod evidence;
pub mod exchanges;
pub mod excuse;
pub mod fault;
mod figure;
pub mod holding;
pub mod id;
pub mod json;
pub mod judge;
mod late_ok;
mod late_receive;
pub mod ledger;
pub mod line;
pub mod loss;
pub mod lost_ack;
pub mod operations;
pub mod outside;
pub mod plan;
pub mod recording;
pub mod render;
pub mod report;
#[cfg(test)]
mod scene;
mod schedule;
pub mod story;
pub mod timing;
pub mod traffic;
pub mod trap;
pub mod uses;
mod waits;
