//! What a connection may do. Its password is its token, and the [gate](bruit_access::gate) decides about one without.

use std::{collections::BTreeSet, sync::Arc};

use bruit_access::auth::{self, Asker, Caller, Decision, Presence, Undecided, Via};
use bruit_parts::NodeParts;
use bruit_queues::Reader;
use bruit_wire::{
    TopicName,
    amqp::CHANNEL,
    auth::{Grant, Scope},
    trust::ClientAddress,
};
use parking_lot::Mutex;

use crate::codec::{Code, Result};

/// Most rights that a connection is remembered to rely on. With more, it ends at any change of its token.
const STANDING_MAX: usize = 10_000;

/// What a method needs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Right {
    /// To publish to a queue or exchange, or to get its messages.
    Use(TopicName),
    Publish(TopicName),
    /// To have an exclusive queue with a generated name, or to publish to one.
    Replies,
    /// To have dead letters go to whichever queue their routing keys name.
    PublishAnywhere,
    Consume(TopicName),
    /// To get all messages of an exchange.
    Read(TopicName),
    Admin,
}

/// A client as it has introduced itself.
pub(crate) struct Login {
    pub(crate) address: ClientAddress,
    pub(crate) asker: Asker,
    pub(crate) user: String,
    pub(crate) agent: String,
}

pub(crate) struct Access {
    node: NodeParts,
    pub(crate) login: Login,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    secret: Arc<[u8]>,
    /// One that the client has sent to replace it.
    next_secret: Option<Arc<[u8]>>,
    /// `None` if the node has no tokens, or no server could say.
    decision: Option<Decision>,
    /// The rights by which messages go on reaching the client without its asking.
    standing: BTreeSet<Right>,
    /// Set while it is served only because of `--trust`.
    tolerated: Option<Presence>,
}

impl State {
    /// That of a valid token.
    fn grant(&self) -> Option<&Arc<Grant>> {
        self.decision.as_ref().filter(|it| it.allows_something()).map(|it| &it.grant)
    }
}

impl Right {
    /// What a token lacks for it.
    fn check(&self, reader: Reader<'_>) -> Result<(), String> {
        let grant = reader.grant;
        let (is_granted, permission, topic, channel) = match self {
            Self::Use(topic) => {
                let topic = topic.as_str();
                (grant.may_publish(topic) || grant.may_consume(topic), "publish or subscribe", topic, None)
            }
            Self::Publish(topic) => (grant.may_publish(topic.as_str()), "publish", topic.as_str(), None),
            Self::PublishAnywhere => (grant.may_publish_anywhere(), "publish", "*", None),
            Self::Consume(topic) => {
                (grant.may_subscribe(topic.as_str(), CHANNEL), "subscribe", topic.as_str(), Some(CHANNEL))
            }
            Self::Read(topic) => return reader.check_topic(topic.as_str()),
            Self::Replies if grant.may_use_messages() => return Ok(()),
            Self::Replies => {
                return Err("the token has neither the permission publish nor subscribe".to_owned());
            }
            Self::Admin if grant.may(Scope::Admin) => return Ok(()),
            Self::Admin => return Err("the token lacks the scope admin".to_owned()),
        };
        if is_granted { Ok(()) } else { Err(grant.explained(auth::lacks(permission, topic, channel))) }
    }
}

impl Access {
    /// # Errors
    /// The client is not served.
    pub(crate) async fn open(node: &NodeParts, login: Login, secret: &[u8]) -> Result<Self> {
        let access = Self { node: node.clone(), login, state: Mutex::default() };
        access.decide(secret.into()).await?;
        Ok(access)
    }

    /// Go on with another secret, or with what the same one allows now.
    ///
    /// # Errors
    /// The connection has to be closed.
    async fn decide(&self, secret: Arc<[u8]>) -> Result {
        let Some(auth) = &self.node.auth else { return self.check_gate() };
        let outcome = match auth.decide_alone(&secret) {
            Some(decision) => Ok(decision),
            None => auth.ask(self.login.asker.clone(), Arc::clone(&secret)).await.unwrap_or(Err(Undecided)),
        };
        let why = match &outcome {
            Ok(decision) if decision.allows_something() => None,
            Ok(decision) => Some(decision.refusal().unwrap_or_else(|| auth::UNKNOWN_TOKEN.to_owned())),
            Err(Undecided) => Some(auth.why_undecided(&secret).to_owned()),
        };
        let is_trusted = self.node.gate.admits(self.login.address, self.login.asker.tls);
        let mut state = self.state.lock();
        if let Some(why) = why.as_ref().filter(|_| !is_trusted) {
            return Err(match outcome {
                // With 403, clients take their token for wrong and give up.
                Err(Undecided) => Code::ResourceError.because(why),
                Ok(_) => Code::AccessRefused.because(format!(
                    "{why}: it is the password. {}",
                    self.node.gate.refuse(self.login.address)
                )),
            });
        }

        (state.secret, state.decision) = (secret, outcome.ok());
        state.tolerated = why.map(|why| self.tolerate(auth, "connection.start-ok".to_owned(), why));
        let (standing, has_grant) = (state.standing.clone(), state.grant().is_some());
        drop(state);
        if standing.len() >= STANDING_MAX && has_grant {
            return Err(Code::ConnectionForced.because("the token may have changed: connect again"));
        }
        standing.into_iter().try_for_each(|right| self.require(right))
    }

    fn check_gate(&self) -> Result {
        match self.node.gate.admits(self.login.address, self.login.asker.tls) {
            true => Ok(()),
            false => Err(Code::AccessRefused.because(self.node.gate.refuse(self.login.address))),
        }
    }

    fn tolerate(&self, auth: &auth::Auth, request: String, why: String) -> Presence {
        let (ip, user_agent) = (self.login.asker.ip, self.login.agent.clone());
        auth.tolerate(Caller {
            ip,
            via: Via::Tcp,
            host: ip.to_string(),
            user_agent,
            identity: String::new(),
            request,
            why,
        })
    }

    /// Whether the client has to be [reviewed](Self::review) before its next method.
    pub(crate) fn is_outdated(&self) -> bool {
        match &self.node.auth {
            _ if self.is_renewed() => true,
            // A secret that is no valid JWT is never current, and its client would be judged at every read.
            Some(auth) => self
                .state
                .lock()
                .decision
                .as_ref()
                .is_some_and(|it| it.refusal().is_none() && !auth.is_current(it)),
            None => self.node.gate.is_closed(),
        }
    }

    /// # Errors
    /// The client is no longer served, or has lost a right on which it relies.
    pub(crate) async fn review(&self) -> Result {
        let secret = {
            let mut state = self.state.lock();
            state.next_secret.take().unwrap_or_else(|| Arc::clone(&state.secret))
        };
        self.decide(secret).await
    }

    /// Have the next review judge another secret.
    pub(crate) fn renew(&self, secret: &[u8]) {
        self.state.lock().next_secret = Some(secret.into());
    }

    pub(crate) fn is_renewed(&self) -> bool {
        self.state.lock().next_secret.is_some()
    }

    pub(crate) fn grant(&self) -> Option<Arc<Grant>> {
        self.state.lock().grant().cloned()
    }

    /// Whether it has a token without the scope `admin`.
    pub(crate) fn is_team(&self) -> bool {
        self.grant().is_some_and(|grant| !grant.may(Scope::Admin))
    }

    /// Fail unless the client has a right.
    pub(crate) fn require(&self, right: Right) -> Result {
        let Some(auth) = &self.node.auth else { return Ok(()) };
        let mut state = self.state.lock();
        let policies = self.node.broker.policies();
        match state.grant().map(|grant| right.check(Reader { grant, policies: &policies })) {
            Some(Err(why)) if !self.node.gate.trusted().is_any() => {
                return Err(Code::AccessRefused.because(why));
            }
            Some(Err(why)) if state.tolerated.is_none() => {
                state.tolerated = Some(self.tolerate(auth, "AMQP".to_owned(), why))
            }
            _ => {}
        }
        if matches!(right, Right::Consume(_) | Right::Read(_)) && state.standing.len() < STANDING_MAX {
            state.standing.insert(right);
        }
        Ok(())
    }

    /// Fail unless the client may say that a message is from this user. A token's login is not checked, so its identity counts.
    pub(crate) fn check_user_id(&self, claimed: &[u8]) -> Result {
        let grant = self.grant();
        let user = grant.as_ref().map_or(&self.login.user, |grant| &grant.identity);
        if claimed == user.as_bytes() {
            return Ok(());
        }
        let claimed = String::from_utf8_lossy(claimed);
        Err(Code::PreconditionFailed
            .because(format!("user_id property set to '{claimed}' but authenticated user was '{user}'")))
    }
}
