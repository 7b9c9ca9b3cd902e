//! Publish to and consume from a bruit mesh, with tokio.
//!
//! Given any one node, a [`Client`] finds the others, prefers those in its zone, and moves on when one stops or dies.
//!
//! ```no_run
//! use bruit_client::{Client, Message};
//!
//! # async fn example() -> Result<(), bruit_client::Error> {
//! let client = Client::connect("127.0.0.1").await?;
//! let mut orders = client.subscribe("orders", "billing").await?;
//! client.publish("orders", Message::new("order 4711").header("tenant", "north")).await?;
//!
//! while let Some(order) = orders.next().await {
//!     let order = order?;
//!     println!("{:?}, attempt {}", order.body(), order.attempts());
//!     order.ack();
//! }
//! # Ok(()) }
//! ```
//!
//! A [`Worker`] runs a handler for each message instead, with confirmed acks and a graceful stop.
//!
//! Every message is delivered at least once, so handlers have to cope with repeats. `bruit help rust` has the rest, and how to test
//! with a node inside the test.
//!
//! Inside, [`nodes`] decides which node to use, and a [`connection`] speaks NSQ's protocol with it. A [`publisher`] and each
//! [`subscription`] keep one connection. bruit's own commands and its sidecar use the first two directly.

mod api;
mod builder;
mod client;
#[doc(hidden)]
pub mod connection;
mod declared;
mod delivery;
mod error;
mod failure;
mod isolation;
mod job;
mod message;
#[doc(hidden)]
pub mod nodes;
mod publisher;
#[doc(hidden)]
pub mod response;
mod subscription;
mod turns;
mod worker;

pub use self::{
    builder::Builder,
    client::Client,
    declared::{Declared, MissingNode},
    delivery::Delivery,
    error::{Error, ErrorKind},
    failure::{Failure, with_causes},
    job::Job,
    message::Message,
    subscription::Subscription,
    worker::Worker,
};
