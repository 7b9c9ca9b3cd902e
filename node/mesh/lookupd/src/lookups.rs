//! The classic nsqlookupds that this node registers at, as its tasks and HTTP see them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

use bruit_broker::Topic;
use bruit_env::{Env, Rising};
use bruit_fetch::{HttpClient, HttpServer};
use bruit_layers::certificates::Trust;
use bruit_wire::Endpoint;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, mpsc},
    time::Instant,
};

/// Maximum number of nsqlookupds that a node registers at.
pub const LOOKUPDS_MAX: usize = 64;
/// Maximum number of questions that an nsqlookupd gets at a time.
const AT_A_TIME: usize = 16;

/// The nsqlookupds that this node registers at, and what is known of them.
#[derive(Default)]
pub struct Lookups {
    pub(super) wanted: Mutex<Vec<Endpoint>>,
    /// Rises with each change of the wanted nsqlookupds.
    pub(super) changes: Rising,
    /// The HTTP of each connected nsqlookupd, by TCP address.
    pub(super) http: Mutex<BTreeMap<Endpoint, Arc<LookupdHttp>>>,
    /// The nsqlookupds to which a connection has been tried, successfully or not.
    pub(super) tried: Mutex<BTreeSet<Endpoint>>,
    pub(super) tries: Rising,
    pub(super) asking: OnceLock<mpsc::UnboundedSender<New>>,
}

/// The HTTP of an nsqlookupd. Each has its own limit of questions, so one that hangs does not hold up the others.
pub(super) struct LookupdHttp {
    pub(super) server: HttpServer,
    pub(super) client: HttpClient,
    pub(super) places: Semaphore,
}

impl LookupdHttp {
    /// The nsqlookupd whose HTTP is at `endpoint`.
    pub(super) fn new(endpoint: Endpoint, env: &Env) -> Arc<Self> {
        let server = HttpServer::plain(endpoint);
        let client = HttpClient::new(env, Trust::default());
        Arc::new(Self { server, client, places: Semaphore::new(AT_A_TIME) })
    }
}

/// A new topic, and when it was created. Its channels get no messages until nsqlookupds have been asked.
pub(super) struct New {
    pub(super) topic: Arc<Topic>,
    pub(super) came: Instant,
}

impl Lookups {
    pub fn addresses(&self) -> Vec<Endpoint> {
        self.wanted.lock().clone()
    }

    /// Register at these nsqlookupds from now on, and at no others. Return `false` and change nothing if there are
    /// too many.
    pub fn set(&self, addresses: Vec<Endpoint>) -> bool {
        if addresses.len() > LOOKUPDS_MAX {
            return false;
        }
        *self.wanted.lock() = addresses;
        self.changes.raise(self.changes.now() + 1);
        true
    }

    /// The HTTP of all connected nsqlookupds.
    pub(super) fn http(&self) -> Vec<Arc<LookupdHttp>> {
        self.http.lock().values().cloned().collect()
    }

    /// Wait until a connection to each nsqlookupd has been tried.
    pub(super) async fn tried(&self) {
        loop {
            let seen = self.tries.now();
            let all = {
                let tried = self.tried.lock();
                self.wanted.lock().iter().all(|address| tried.contains(address))
            };
            if all {
                return;
            }
            self.tries.reaches(seen + 1).await;
        }
    }

    /// Whether nsqlookupds must first be asked for the channels of a new topic. If so, the topic is now queued for
    /// that.
    pub(super) fn queue_if_needed(&self, topic: &Arc<Topic>) -> bool {
        let asking = self.asking.get().filter(|_| !self.wanted.lock().is_empty());
        let new = New { topic: Arc::clone(topic), came: Instant::now() };
        asking.is_some_and(|asking| asking.send(new).is_ok())
    }

    pub(super) fn note_try(&self, address: &Endpoint) {
        if self.tried.lock().insert(address.clone()) {
            self.tries.raise(self.tries.now() + 1);
        }
    }
}
