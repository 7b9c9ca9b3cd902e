//! Talks to the nodes over HTTP, past their fault proxies: in the [`setup`] before a plan's faults, for [`sampling`] during them,
//! and for [`settling`] and a [`census`] after them.

mod census;
mod follow_ups;
mod leases;
mod policies;
mod sampling;
mod settling;
mod setup;
mod unused;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use bruit_fetch::{Bounds, HttpClient, HttpServer};
use bruit_plans::{fault::Kind, json::list};
use bytes::Bytes;
use http::{Method, Request, Response};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::{binary, board::Board};

/// How long the nodes may take to find each other.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const COPIES: &str = "/mesh/copies?nodes=here";
const DOCTOR: &str = "/ui/data?rows=10&sort=both&again=1&fresh=1";
const BOUNDS: Bounds = Bounds { connect: JOIN_TIMEOUT, answer: JOIN_TIMEOUT, body_max: 256 << 20 };

pub(crate) struct Observer {
    board: Arc<Board>,
    http: HttpClient,
}

impl Observer {
    pub(crate) fn new(board: &Arc<Board>) -> Self {
        Self { board: Arc::clone(board), http: HttpClient::new(&board.env, Default::default()) }
    }

    fn is_whole(&self, nodes: &Value) -> bool {
        list(&nodes["producers"]).len() + self.board.now.lock().absent.len() == self.board.plan.nodes.len()
    }

    /// The name and the HTTP address of each running node. One that stalls would not answer.
    fn running(&self) -> Vec<(&str, SocketAddr)> {
        let now = self.board.now.lock();
        let awake = now.running.iter().filter(|(node, _)| now.on_node(**node, Kind::Stall).is_none());
        awake.map(|(node, at)| (self.board.plan.nodes[*node].0.as_str(), at.http)).collect()
    }

    async fn until(&self, node: SocketAddr, target: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
        let poll = async {
            while !holds(&self.ask(Method::GET, node, target).await?) {
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        timeout(JOIN_TIMEOUT, poll).await.ok().context("gave up after a minute")?
    }

    pub(crate) async fn exchange(
        &self,
        method: Method,
        node: SocketAddr,
        target: &str,
    ) -> Result<Response<Bytes>> {
        let request = Request::builder().method(method).uri(target).body(Bytes::new())?;
        Ok(self.http.ask(&HttpServer::plain(node.into()), request, BOUNDS).await?)
    }

    pub(crate) async fn ask(&self, method: Method, node: SocketAddr, target: &str) -> Result<Value> {
        self.send(node, Request::builder().method(method).uri(target).body(Bytes::new())?).await
    }

    /// The same for a request with headers.
    pub(crate) async fn send(&self, node: SocketAddr, request: Request<Bytes>) -> Result<Value> {
        let target = request.uri().clone();
        let answer = self.http.ask(&HttpServer::plain(node.into()), request, BOUNDS).await?;
        ensure!(
            answer.status() == 200,
            "a node refuses {target}: {}",
            String::from_utf8_lossy(answer.body())
        );
        let mut answer = serde_json::from_slice(answer.body()).unwrap_or_default();
        binary::rename_hosts(&self.board, &mut answer);
        Ok(answer)
    }
}

fn complete_replicas(copies: &Value) -> usize {
    list(&copies["holders"]).iter().filter(|replica| replica["complete"] == true).count()
}
