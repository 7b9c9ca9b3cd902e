//! Keeps a slow DNS server from holding up connections. A silent first server in resolv.conf costs each lookup five seconds.
//!
//! A lookup outlasts the caller that gives up on it. While one is slow, the addresses of the one before are used.

use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc, time::Duration};

use bruit_env::{Env, Rising};
use bruit_wire::Endpoint;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

/// A lookup that takes longer counts as slow.
const PROMPT: Duration = Duration::from_millis(250);
const NAMES_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct Resolver(Mutex<BTreeMap<Endpoint, Arc<Name>>>);

#[derive(Default)]
struct Name {
    state: Mutex<State>,
    /// How many lookups have ended.
    lookups: Rising,
}

#[derive(Default)]
struct State {
    running_since: Option<Instant>,
    addresses: Option<Vec<SocketAddr>>,
    last_error: String,
}

impl Resolver {
    pub(crate) async fn resolve(&self, env: &Env, endpoint: &Endpoint) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = endpoint.host().parse() {
            return Ok(vec![SocketAddr::new(ip, endpoint.port())]);
        }
        let name = self.name(endpoint);
        let ended = name.lookups.reaches(name.lookups.now() + 1);
        let began = *name.state.lock().running_since.get_or_insert_with(|| {
            env.background.spawn(Box::pin(Arc::clone(&name).look_up(env.clone(), endpoint.clone())));
            Instant::now()
        });
        if name.state.lock().addresses.is_some() {
            let _ = timeout_at(began + PROMPT, ended).await;
        } else {
            ended.await;
        }
        let state = name.state.lock();
        state.addresses.clone().ok_or_else(|| io::Error::other(state.last_error.clone()))
    }

    fn name(&self, endpoint: &Endpoint) -> Arc<Name> {
        let mut names = self.0.lock();
        if names.len() >= NAMES_MAX && !names.contains_key(endpoint) {
            names.pop_first();
        }
        Arc::clone(names.entry(endpoint.clone()).or_default())
    }
}

impl Name {
    async fn look_up(self: Arc<Self>, env: Env, endpoint: Endpoint) {
        let found = env.net.resolve(endpoint.host(), endpoint.port()).await;
        let mut state = self.state.lock();
        let was_prompt = state.running_since.take().is_some_and(|began| began.elapsed() < PROMPT);
        match found {
            Ok(addresses) => state.addresses = Some(addresses),
            Err(error) => {
                state.last_error = error.to_string();
                // A prompt error says that the name is gone. A late one only says that the servers are.
                if was_prompt {
                    state.addresses = None;
                }
            }
        }
        self.lookups.raise(self.lookups.now() + 1);
    }
}
