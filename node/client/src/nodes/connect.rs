//! Opens a connection in NSQ's protocol to one of the nodes.

use std::sync::Arc;

use bruit_wire::refusal::Code;
use tokio::time::Instant;

use super::{Node, Nodes, discovery, pacing::Urgency, round::Attempt, traffic::Traffic};
use crate::{
    connection::{Connection, Introduction, Tls},
    error::{ErrorKind, Result},
};

impl Nodes {
    /// Connect in NSQ's protocol, with the token and TLS, to the first node that takes the connection.
    ///
    /// # Errors
    /// A node refuses the client, or none has answered by the `deadline`.
    pub async fn connect(
        &self,
        introduction: &Introduction,
        deadline: Instant,
    ) -> Result<(Connection, Arc<Node>)> {
        let connected = self.connect_idle(introduction, deadline).await;
        connected.inspect(|_| self.shared.choice.lock().has_published = true)
    }

    /// The same for a connection that will not publish, and so does not tie the client to its node.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub async fn connect_idle(
        &self,
        introduction: &Introduction,
        deadline: Instant,
    ) -> Result<(Connection, Arc<Node>)> {
        self.insist(Traffic::Connection, deadline, Urgency::Awaited, |node| async move {
            match self.open(&node, introduction.clone()).await {
                Ok(connection) => Attempt::Final(Ok((connection, node))),
                Err(error)
                    if (error.is_about_host() && !self.shared.is_first(&node))
                        || (error.kind() == ErrorKind::NoToken && !node.is_seed) =>
                {
                    Attempt::Failed(Err(self.shared.set_aside(&node, &error)))
                }
                Err(error) if error.is_about_host() || error.kind() == ErrorKind::Invalid => {
                    Attempt::Final(Err(error))
                }
                Err(error) if error.has_code(Code::Busy) => Attempt::Full(Err(error)),
                Err(error) if error.kind() == ErrorKind::WrongToken && error.is_of_proxy() => {
                    Attempt::Foreign(Err(error.clone()), error)
                }
                Err(error) if error.kind() == ErrorKind::WrongToken => {
                    Attempt::TokenRefused(Err(error), Code::Unauthorized)
                }
                // Every node would refuse this IDENTIFY.
                Err(error) if error.answer().is_some_and(|it| it.starts_with("E_BAD_BODY")) => {
                    Attempt::Final(Err(error))
                }
                // Beyond its limit, a node closes connections without a word.
                Err(error) if error.kind() == ErrorKind::Lost && self.is_ready(&node).await => {
                    Attempt::Full(Err(error))
                }
                Err(error) => Attempt::Failed(Err(error)),
            }
        })
        .await
    }

    #[bruit_env::compiled_once]
    async fn open(&self, node: &Arc<Node>, mut introduction: Introduction) -> Result<Connection> {
        let (address, server) = (discovery::tcp_address(&self.shared, node).await?, node.server());
        (introduction.token, introduction.token_rule) = (self.token(), server.token_rule);
        introduction.fields.extend(introduction.token.is_some().then(|| ("reauth".to_owned(), true.into())));
        introduction.fields.extend(node.named_by().map(|id| ("mesh_of".to_owned(), id.into())));
        if server.secure {
            (introduction.tls, introduction.certified_as) =
                (Tls::ForToken, Some(server.certified_host().to_owned()));
        }
        let connection = Connection::open(self.shared.http.dialer(), &address, &introduction).await;
        // It may have come back with another port.
        connection.inspect_err(|_| node.forget_tcp_address())
    }
}
