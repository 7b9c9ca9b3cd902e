//! What a command says about itself when it connects in NSQ's protocol.

use std::{future::pending, time::Duration};

use anyhow::anyhow;
use bruit_client::{
    ErrorKind,
    connection::{self, Connection, Tls},
};
use bruit_fetch::TokenRule;
use serde_json::{Map, Value};
use tokio::time::{Instant, sleep_until};

use super::{Access, TcpAddress, Unusable, node, options::Options};
use crate::system::hostname;

/// How often the token's file is read for an open connection.
const REREAD_EVERY: Duration = Duration::from_secs(1);

/// Keeps an open connection's token current, since the node ends a connection whose token has expired.
pub struct Renewal {
    access: Access,
    due: Instant,
}

impl Renewal {
    /// Wait until it is time to read the token's file, and return the token for [`Connection::renew_token`]. May be dropped.
    pub(crate) async fn next(&mut self) -> Option<String> {
        if self.access.token_file.is_none() {
            return pending().await;
        }
        sleep_until(self.due).await;
        self.due = Instant::now() + REREAD_EVERY;
        self.access.current_token()
    }
}

/// What a client says about itself, and what it asks for.
#[derive(Debug, Clone)]
pub struct Introduction {
    fields: Map<String, Value>,
    access: Access,
    /// Whether the node was found through an address with `https://`.
    follows_https: bool,
}

impl Introduction {
    /// Introduce the client as `user_agent`, with the access that the command line asks for.
    pub fn new(user_agent: &str) -> Self {
        let hostname = hostname();
        let fields = [("client_id", hostname.as_str()), ("hostname", &hostname), ("user_agent", user_agent)];
        let fields = fields.map(|(name, value)| (name.to_owned(), value.into())).into_iter().collect();
        Self { fields, access: Access::chosen(), follows_https: false }
    }

    /// If the node was found through `https://`, use TLS where it has that, and never send the token without. A node behind a
    /// proxy for HTTPS may have none.
    pub(crate) const fn following_https(mut self, follows: bool) -> Self {
        self.follows_https = follows;
        self
    }

    /// Add what `options` say.
    ///
    /// # Errors
    /// An option has an invalid value.
    pub(crate) fn with(mut self, options: &Options) -> anyhow::Result<Self> {
        self.follows_https &= options.text("tls_v1").is_none();
        self.fields.extend(options.fields()?);
        self.access = options.access(self.access)?;
        Ok(self)
    }

    /// Ask for the messages that the node holds itself, without those of the other nodes of its mesh.
    pub(crate) fn without_relay(mut self) -> Self {
        self.fields.insert("relay".to_owned(), false.into());
        self
    }

    /// Ask to send and receive headers. [`Connection::has_headers`] says whether the node can do that.
    pub(crate) fn with_headers(mut self) -> Self {
        self.fields.insert("headers".to_owned(), true.into());
        self
    }

    pub(crate) fn wants_headers(&self) -> bool {
        self.fields.contains_key("headers")
    }

    /// Connect to the node at `address`.
    ///
    /// # Errors
    /// A sentence for the user, if nothing answers there, the answer is not NSQ's protocol, or the node refuses.
    pub async fn connect(&self, address: &TcpAddress) -> anyhow::Result<Connection> {
        let TcpAddress { endpoint: address, token_rule } = address;
        let mut introduction = connection::Introduction { token_rule: *token_rule, ..self.in_full() };
        introduction.fields.extend(node::expected_at(address).map(|id| ("mesh_of".to_owned(), id.into())));
        introduction
            .fields
            .extend(self.access.token_file.is_some().then(|| ("reauth".to_owned(), true.into())));
        let opened = Connection::open(self.access.dialer(), address, &introduction).await;
        let elsewhere = match &opened {
            Err(error) if error.is_connection_refused() => node::way_to_local_node(address).await,
            _ => None,
        };
        opened.inspect(|_| node::note_connected(address)).map_err(|error| {
            let text = error.to_string();
            let remedy = match error.kind() {
                ErrorKind::Invalid => {
                    let flags = match token_rule {
                        TokenRule::Certified => {
                            "The flags are --nsqd-tcp-address, or --tls with --tls-ca-file"
                        }
                        _ => "For a port for clients, add --tls, or write tcp://HOST:4150",
                    };
                    return Unusable::Token(format!("{text}. {flags}")).into();
                }
                ErrorKind::Unreachable if error.is_connection_refused() => {
                    elsewhere.as_deref().unwrap_or("is one running? start it with `bruit serve`")
                }
                ErrorKind::NoTls if self.access.tls => "give it --tls-cert and --tls-key, or leave out --tls",
                ErrorKind::NoTls => &format!(
                    "give it --tls-cert and --tls-key, or accept that with --nsqd-tcp-address tcp://{address}"
                ),
                ErrorKind::NoToken => "name a file that contains it with --token-file, or set BRUIT_TOKEN",
                _ if error.answer().is_some_and(|it| it.starts_with("E_OTHER_MESH")) => {
                    "if the node's ports are forwarded, name that one with --nsqd-tcp-address"
                }
                _ if text.contains("UnknownIssuer") => {
                    "name the CA that its certificate comes from with --tls-ca-file"
                }
                _ => return Unusable::or_refusal(text),
            };
            anyhow!("{text}: {remedy}")
        })
    }

    pub(crate) fn renewal(&self) -> Renewal {
        Renewal { access: self.access.clone(), due: Instant::now() + REREAD_EVERY }
    }

    fn in_full(&self) -> connection::Introduction {
        let tls = match (self.access.tls, self.follows_https) {
            (true, _) => Tls::Required,
            (false, true) => Tls::ForToken,
            (false, false) => Tls::Off,
        };
        let (token, compression) = (self.access.current_token(), self.access.compression);
        connection::Introduction {
            fields: self.fields.clone(),
            token,
            tls,
            compression,
            ..Default::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn told(options: &[&str]) -> Value {
        let options: Vec<String> = options.iter().map(|option| (*option).to_owned()).collect();
        let options = Options::parse(&options).unwrap();
        Introduction::new("a/1").with(&options).unwrap().in_full().identify()
    }

    #[test]
    fn options_say_what_is_asked_for() {
        let plain = told(&[]);
        assert_eq!((&plain["user_agent"], &plain["tls_v1"]), (&json!("a/1"), &json!(false)));
        assert_eq!((&plain["snappy"], &plain["msg_timeout"]), (&Value::Null, &Value::Null));
        let asked =
            told(&["user_agent,b/2", "tls_v1,true", "deflate,true", "deflate_level,3", "msg_timeout,90s"]);
        assert_eq!((&asked["user_agent"], &asked["tls_v1"]), (&json!("b/2"), &json!(true)));
        assert_eq!((&asked["deflate"], &asked["deflate_level"]), (&json!(true), &json!(3)));
        assert_eq!(asked["msg_timeout"], 90_000);
        assert_eq!(told(&["snappy"])["snappy"], true);
    }

    #[test]
    fn other_nodes_messages_come_too_unless_they_are_declined() {
        let identify = |introduction: Introduction| introduction.in_full().identify();
        assert_eq!(identify(Introduction::new("a/1")).get("relay"), None);
        assert_eq!(identify(Introduction::new("a/1").without_relay())["relay"], false);
    }

    #[tokio::test]
    async fn nobody_there_is_said_with_what_to_do() {
        let address = crate::fake_node::FakeNode::start().await.address;
        let error =
            Introduction::new("test/1").connect(&address.clone().into()).await.unwrap_err().to_string();
        let remedy = "is one running? start it with `bruit serve`";
        assert_eq!(error, format!("cannot reach a node at {address} (connection refused): {remedy}"));
    }
}
