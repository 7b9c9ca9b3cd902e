//! Amazon SQS's API, on the HTTP ports of every node. The queue `orders` is the channel `sqs` of the topic `orders`.
//!
//! [`dispatch`] takes a request, has [`access`] tell who sent it, and hands a [`call`] to its action. [`protocol`] reads both of
//! Amazon's protocols into the same [`requests`], and writes the answers. The actions are in [`queues`], [`attributes`], [`tags`],
//! [`send`], [`receive`], [`receipts`] and [`move_tasks`].
//!
//! Nothing is stored here, and the work is done by [`bruit_queues`].
//! The [`catalogue`] says which queues exist, their [`settings`] are policies, a message's attributes are headers ([`content`]), and a receive is
//! a pull. A FIFO queue is a topic with a home, which [`store`]s all its messages. The
//! [`mover`] says which queue gets dead letters, and marks them.
//!
//! **Invariants:** only CreateQueue creates a queue. No message blocks a queue, whoever has published it.

mod access;
mod api;
mod attributes;
pub mod buffered;
mod call;
mod catalogue;
mod checksum;
mod content;
mod dispatch;
mod error;
mod move_tasks;
mod mover;
mod name;
mod peers;
mod protocol;
mod queues;
mod receipts;
mod receive;
mod recent;
mod requests;
mod sees;
mod send;
mod settings;
mod signature;
mod store;
mod tags;
mod task_list;

use std::sync::Arc;

use bruit_env::exit::Exiting;
use bruit_http::{extension::Extension, front::Front};

use self::api::Api;

/// Start the API's tasks, and return what answers its requests.
pub fn start(front: &impl AsRef<Front>, exit: &Exiting) -> Arc<dyn Extension> {
    let api = Arc::new(Api::new(front.as_ref().clone(), exit.clone()));
    api.node()
        .env
        .spawn_until(exit, Arc::clone(&front.as_ref().queues).move_dead_letters(Arc::clone(&api) as _));
    api
}
