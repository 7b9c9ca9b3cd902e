//! The connections to one application.
//!
//! A request is never sent twice: one that was written may have ended the application, and the [`breaker`](crate::breaker) has to
//! hear of that. A connection is opened only in place of an idle one, so there are never more than there have been requests at a
//! time.

use std::{sync::Arc, time::Duration};

use bruit_fetch::{Bounds, Connection, HttpClient, HttpServer, RequestError};
use bytes::Bytes;
use http::{Request, Response};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

/// How long a connection takes further requests. A server that shuts down waits for its connections to end, and a backlog would
/// keep them busy for good. It is also less than common servers let one be idle: gunicorn allows two seconds.
const REUSE_FOR: Duration = Duration::from_millis(1_500);

pub(crate) struct Connections {
    client: Arc<HttpClient>,
    server: HttpServer,
    /// Each with the end of its reuse.
    idle: Mutex<Vec<(Instant, Connection)>>,
    has_idle: Notify,
}

impl Connections {
    pub(crate) fn new(client: &Arc<HttpClient>, server: &HttpServer) -> Self {
        let (client, server) = (Arc::clone(client), server.clone());
        Self { client, server, idle: Mutex::default(), has_idle: Notify::new() }
    }

    /// Send a request once, and return the beginning of the answer.
    pub(crate) async fn ask(
        &self,
        request: Request<Bytes>,
        bounds: Bounds,
        needs_new: bool,
    ) -> Result<Response<Bytes>, RequestError> {
        let (until, mut connection) = match self.take().filter(|_| !needs_new) {
            Some(idle) => idle,
            None => (Instant::now() + REUSE_FOR, self.client.connect(&self.server, bounds).await?),
        };
        let (answer, is_whole) = connection.ask(&self.server, request, bounds).await?;
        if is_whole && Instant::now() < until {
            let mut idle = self.idle.lock();
            if idle.is_empty() {
                self.has_idle.notify_one();
            }
            idle.push((until, connection));
        }
        Ok(answer)
    }

    fn take(&self) -> Option<(Instant, Connection)> {
        let (now, mut idle) = (Instant::now(), self.idle.lock());
        std::iter::from_fn(|| idle.pop()).find(|(until, connection)| now < *until && !connection.is_closed())
    }

    /// Close idle connections whose time is over, for good.
    pub(crate) async fn close_old(&self) {
        loop {
            self.has_idle.notified().await;
            while let Some(next) = self.close_until(Instant::now()) {
                sleep_until(next).await;
            }
        }
    }

    /// Return when the next one's time is over.
    fn close_until(&self, now: Instant) -> Option<Instant> {
        let mut idle = self.idle.lock();
        idle.retain(|(until, _)| now < *until);
        idle.iter().map(|(until, _)| *until).min()
    }
}
