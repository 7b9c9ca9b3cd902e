//! A channel that belongs to one run of a worker, and the bookmark from which any node can make it again.

use std::{sync::Arc, time::Duration};

use bruit_env::BoxFut;
use http::HeaderValue;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::timeout;

use crate::{api::Api, failure::Failure};

/// With this, a name has at most 64 characters.
const HOST_MAX: usize = 24;
/// A channel that is not given up within this time goes a minute later.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The work in a batch. What has been pulled is beyond the reach of a pause, a removal or `expire`.
const BATCH_TIME: Duration = Duration::from_millis(100);

#[derive(Clone, derive_more::Debug)]
#[debug("OnReset")]
pub(super) struct OnReset(pub(super) Arc<dyn Fn() -> BoxFut<'static, Result<(), Failure>> + Send + Sync>);

pub(super) struct OwnChannel {
    /// The parameters that name it.
    pub(super) queue: String,
    on_reset: Option<OnReset>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    bookmark: Option<HeaderValue>,
    needs_reset: bool,
    has_warned: bool,
    /// A moving average. A handler counts as slow until it has proved quick.
    job_time: Duration,
}

impl OwnChannel {
    /// `topic` is the parameter that names the topic.
    pub(super) fn new(api: &Api, topic: &str, on_reset: Option<OnReset>) -> Self {
        let system = rustix::system::uname();
        let name = name(&system.nodename().to_string_lossy(), std::process::id(), api.nodes.random() as u32);
        let state = Mutex::new(State { needs_reset: true, job_time: BATCH_TIME, ..State::default() });
        Self { queue: format!("{topic}&channel={}", bruit_fetch::escaped(name)), on_reset, state }
    }

    /// The value of the header `Bruit-Bookmark`.
    pub(super) fn bookmark(&self) -> HeaderValue {
        self.state.lock().bookmark.clone().unwrap_or(HeaderValue::from_static("new"))
    }

    /// How many messages the handler gets through in [`BATCH_TIME`], and at least one for each of its places.
    pub(super) fn batch_size(&self, concurrency: usize) -> usize {
        let jobs_per_place = BATCH_TIME.div_duration_f64(self.state.lock().job_time).max(1.0);
        (concurrency as f64 * jobs_per_place) as usize
    }

    pub(super) fn note_job(&self, took: Duration) {
        let mut state = self.state.lock();
        state.job_time = (3 * state.job_time + took) / 4;
    }

    pub(super) fn note(&self, pulled: &Value) {
        let mut state = self.state.lock();
        if let Some(bookmark) = pulled["bookmark"].as_str().and_then(|text| text.parse().ok()) {
            state.bookmark = Some(bookmark);
        } else if !std::mem::replace(&mut state.has_warned, true) {
            tracing::warn!(
                "{} may miss messages without notice: let the header Bruit-Bookmark through the proxy",
                self.queue
            );
        }
        if let Some(missed @ 1..) = pulled["missed"].as_u64() {
            tracing::warn!("{} has missed {missed} messages", self.queue);
            state.needs_reset = true;
        }
    }

    pub(super) async fn reset_if_needed(&self) {
        let Some(OnReset(reset)) = self.on_reset.as_ref().filter(|_| self.state.lock().needs_reset) else {
            return;
        };
        match reset().await {
            Ok(()) => self.state.lock().needs_reset = false,
            Err(why) => tracing::error!("on_reset has failed, and will be called again: {}", why.text()),
        }
    }

    pub(super) async fn leave(&self, api: &Api) {
        if self.state.lock().bookmark.is_some() {
            let _ = timeout(LEAVE_TIMEOUT, api.post(&format!("/unsubscribe?{}", self.queue))).await;
        }
    }
}

fn name(host: &str, pid: u32, random: u32) -> String {
    let label = host.split('.').next().filter(|label| !label.is_empty()).unwrap_or("host");
    let plain = label.chars().map(|c| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' });
    format!("broadcast.{}.{pid}.{random:08x}#ephemeral", String::from_iter(plain.take(HOST_MAX)))
}

#[cfg(test)]
mod tests {
    use bruit_wire::ChannelName;

    use super::*;

    #[test]
    fn any_host_makes_a_valid_name() {
        assert_eq!(name("web-1.example.com", 7, 10), "broadcast.web-1.7.0000000a#ephemeral");
        for host in ["", ".", "Zoë's laptop", &"x".repeat(64)] {
            assert!(ChannelName::new(&name(host, u32::MAX, 0)).is_ok(), "{host}");
        }
    }
}
