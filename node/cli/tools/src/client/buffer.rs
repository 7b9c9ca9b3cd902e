//! `--buffer`: have a command act on a sidecar's buffer.

use clap::Args;

use super::{http::Http, node::NodeArgs};

const NOT_FOUND: u16 = 404;

#[derive(Debug, Args)]
pub(crate) struct BufferArgs {
    /// Use the buffer of the sidecar at --node, in which each topic has the channel `upstream`
    #[arg(long, global = true)]
    buffer: bool,
}

impl BufferArgs {
    /// # Errors
    /// A buffer is asked for, and there is none.
    pub(crate) async fn http(&self, node: &NodeArgs) -> anyhow::Result<Http> {
        let http = node.http();
        if !self.buffer {
            return Ok(http);
        }
        let has_buffer = http.get("/buffer").await?.status != NOT_FOUND;
        anyhow::ensure!(
            has_buffer,
            "{} has no buffer: name a sidecar that runs with --buffer",
            http.address()
        );
        Ok(http.below("/buffer"))
    }
}
