//! Requests to the nodes' HTTP API.

use std::sync::Arc;

use bruit_fetch::escaped;
use bruit_wire::{ChannelName, InvalidName, TopicName};
use bytes::Bytes;
use http::{HeaderValue, Request};
use serde_json::Value;

use crate::{
    error::{Error, ErrorKind, Result},
    nodes::Nodes,
    turns::Turns,
};

#[derive(Debug, Clone)]
pub(crate) struct Api {
    pub(crate) nodes: Nodes,
    /// The client's name among the nodes' clients.
    pub(crate) name: Option<String>,
    pub(crate) turns: Arc<Turns>,
}

impl Api {
    /// Send a request to some node, and return its JSON.
    pub(crate) async fn call(&self, mut request: Request<Bytes>) -> Result<Value> {
        if let Some(name) = self.name.as_ref().and_then(|name| HeaderValue::from_bytes(name.as_bytes()).ok())
        {
            request.headers_mut().insert("bruit-client", name);
        }
        let response = Box::pin(self.nodes.ask(&request)).await?;
        if !response.status().is_success() {
            return Err(Error::of_answer(&response));
        }
        serde_json::from_slice(response.body())
            .map_err(|_| Error::new(ErrorKind::Foreign, "the response is not a node's JSON"))
    }

    pub(crate) async fn publish(&self, request: Request<Bytes>) -> Result<Value> {
        self.turns.run(self.nodes.patience(), Box::pin(self.call(request))).await
    }

    pub(crate) async fn post(&self, target: &str) -> Result<Value> {
        self.call(post(target, Bytes::new())?).await
    }
}

pub(crate) fn post(target: &str, body: Bytes) -> Result<Request<Bytes>> {
    Request::post(target).body(body).map_err(|why| Error::new(ErrorKind::Invalid, why))
}

pub(crate) fn named<T: std::str::FromStr<Err = InvalidName>>(name: &str) -> Result<T> {
    name.parse().map_err(|why| Error::new(ErrorKind::Invalid, why))
}

/// The parameters that name a topic, or one of its channels.
pub(crate) fn queue_query(topic: &str, channel: Option<&str>) -> Result<String> {
    let mut query = format!("topic={}", escaped(named::<TopicName>(topic)?.as_str()));
    if let Some(channel) = channel {
        query += &format!("&channel={}", escaped(named::<ChannelName>(channel)?.as_str()));
    }
    Ok(query)
}
