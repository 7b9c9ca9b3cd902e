//! What `bruit-sqs` still names. No member needs any of it.

use std::io;

use bruit_gossip::NodeId;
use bruit_wire::TopicName;
use serde::{Deserialize, Serialize};

use crate::Homes;

#[derive(Clone, Serialize, Deserialize)]
pub struct Oldest;

impl Oldest {
    pub const PATH: &str = "/sqs/oldest";
}

#[derive(Serialize, Deserialize)]
pub struct OldestTerms;

impl Homes {
    pub fn older_home(&self, _: &TopicName) -> Option<NodeId> {
        None
    }

    /// # Errors
    /// Always.
    pub async fn oldest(&self, _: Oldest) -> io::Result<OldestTerms> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
