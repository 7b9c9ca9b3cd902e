//! Nodes that are well, and that this client cannot use all the same: they do not serve its host, or may not get its token.
//!
//! A mesh whose programs use their own host's node needs neither `--trust` nor TLS. Its other nodes are still discovered.
//!
//! **Invariant:** only the first seed's refusal of this host fails a call. Any other node is set aside, since the first may only
//! be restarting.

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode};

use super::{Node, Shared};
use crate::error::{Error, ErrorKind, Result};

impl Shared {
    /// The header that shows `token` to a node, if it may go there.
    pub(super) fn authorization(&self, node: &Node, token: &str) -> Result<HeaderValue> {
        let server = node.server();
        if let Err(why) = self.http.dialer().check_token_for(&server)
            && !token.is_empty()
        {
            let error = Error::withheld(&server.endpoint, why);
            return Err(if node.is_seed { error } else { Error::new(ErrorKind::Unreachable, error) });
        }
        HeaderValue::from_bytes(format!("Bearer {token}").as_bytes())
            .map_err(|_| Error::new(ErrorKind::Invalid, "a token is one line of text"))
    }

    /// Set a node aside if `answer` says that it does not serve this host, and return why. One that has tokens only asks for the
    /// missing one. If that is a seed, the user has to hear it.
    pub(super) fn check_answer(&self, node: &Node, answer: &Response<Bytes>, has_token: bool) -> Result<()> {
        let is_refused = match answer.status() {
            StatusCode::UNAUTHORIZED => !has_token && !node.is_seed,
            StatusCode::FORBIDDEN => Error::of_answer(answer).is_about_host(),
            _ => false,
        };
        if is_refused && !self.is_first(node) {
            Err(self.set_aside(node, &Error::of_answer(answer)))
        } else {
            Ok(())
        }
    }

    /// Leave a node alone for a while, and return an error that lets the call go on.
    pub(super) fn set_aside(&self, node: &Node, why: &Error) -> Error {
        let text = format!("the node at {} does not serve this host: {why}", node.server());
        if !node.is_out_of_reach() {
            tracing::info!("{text}");
        }
        node.set_aside();
        Error::new(ErrorKind::Unreachable, text)
    }

    pub(super) fn is_first(&self, node: &Node) -> bool {
        self.choice.lock().nodes.first().is_some_and(|first| std::ptr::eq(&**first, node))
    }
}
