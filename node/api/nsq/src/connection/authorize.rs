//! What a connection may do: its AUTH, and the check of each command that needs it (protocol.md, "AUTH").

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bruit_access::auth::{self, Asker, Auth, Caller, Decision, Presence, Source, Undecided, Via};
use bruit_access::{gate::Credentials, places::Holder};
use bruit_delivery::client::Identity;
use bruit_policy::Dedupe;
use bruit_wire::{
    auth::{Grant, Scope},
    nsq::{ClientError, Command, Content, Decoder, FrameType, HeaderBlock, Need},
    trust::ClientAddress,
};
use tokio::sync::oneshot;

use super::Connection;
use crate::session::ServerFacts;

/// The start of an MPUB.
const MULTI_PUBLISH: &[u8] = b"MPUB ";

/// A connection's secret, and what it allows.
pub(super) struct Authorization {
    address: ClientAddress,
    /// Whether the client is served without a valid token.
    is_trusted: bool,
    /// `None` if the node has no tokens.
    auth: Option<Arc<Auth>>,
    secret: Arc<[u8]>,
    /// The secret of a REAUTH, for as long as this node lacks its entry or its key.
    next_secret: Option<Arc<[u8]>>,
    /// The last decision; `None` before a successful AUTH.
    decision: Option<Decision>,
    /// The question in progress. No commands are taken until it is answered.
    asking: Option<Asking>,
    /// The question whether the subscription may go on. Commands do not wait for it.
    recheck: Option<Answer>,
    /// The last topic that the client was allowed to publish to; most connections need no other.
    topic: String,
    /// Set while the client is served only because of `--trust`. It is listed once, and not checked further.
    tolerated: Option<Presence>,
}

type Answer = oneshot::Receiver<Result<Decision, Undecided>>;

struct Asking {
    answer: Answer,
    /// Whether the client is waiting for the answer to its AUTH.
    first: bool,
}

/// What to do with a command.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// Execute it.
    Go,
    /// Let it wait: the last decision is no longer valid.
    AskAgain,
    /// Refuse it, unless `--trust` excuses the client.
    Refuse(Offence),
}

/// What a client may not do.
#[derive(Debug, PartialEq, Eq)]
struct Offence {
    error: ClientError,
    /// The command, without its body.
    request: String,
    why: String,
    /// Whether the client has shown a valid token.
    has_token: bool,
}

impl Offence {
    /// A command of a client that has shown no token, or one that does not allow it.
    fn of(name: &'static str, topic: &str, channel: Option<&str>, grant: Option<&Grant>) -> Self {
        let request = Vec::from_iter([name, topic].into_iter().chain(channel)).join(" ");
        let Some(grant) = grant else {
            return Self {
                error: ClientError::auth_first(name),
                request,
                why: auth::NO_TOKEN.to_owned(),
                has_token: false,
            };
        };
        let why = auth::lacks(if channel.is_some() { "subscribe" } else { "publish" }, topic, channel);
        let mut error = ClientError::unauthorized(name, topic, channel.unwrap_or_default());
        // A hint follows nsqd's words, and only for a kind of grant that nsqd does not have.
        error.text = grant.explained(error.text.into_owned()).into();
        Self { error, request, why, has_token: !grant.authorizations.is_empty() }
    }
}

impl Authorization {
    pub(super) fn new(facts: &ServerFacts, address: ClientAddress) -> Self {
        Self {
            address,
            is_trusted: facts.gate.admits(address, false),
            auth: facts.auth.clone(),
            secret: Arc::default(),
            next_secret: None,
            decision: None,
            asking: None,
            recheck: None,
            topic: String::new(),
            tolerated: None,
        }
    }

    pub(super) const fn is_trusted(&self) -> bool {
        self.is_trusted
    }

    /// Whether commands have to wait for an answer.
    pub(super) const fn is_asking(&self) -> bool {
        self.asking.is_some()
    }

    /// Switch to the secret of the last REAUTH, unless that is known to allow nothing. A client may get a token before its node.
    fn rotate_secret(&mut self) {
        let Some(auth) = &self.auth else { return };
        let is_usable = |decision: Decision| !decision.grant.authorizations.is_empty();
        let may_be_valid = |next: &mut Arc<[u8]>| match auth.look_up(next) {
            Ok(decision) => is_usable(decision),
            Err(Source::Server) => true,
            // The issuer may be down, so the old token serves for as long as it can.
            Err(Source::Issuer) => !auth.look_up(&self.secret).is_ok_and(is_usable),
        };
        if let Some(next) = self.next_secret.take_if(may_be_valid) {
            self.secret = next;
        }
    }

    const fn is_authorized(&self) -> bool {
        self.decision.is_some()
    }

    /// Whether the client still has to show a token, or a certificate where there are no tokens.
    const fn is_due(&self) -> bool {
        !self.is_trusted && !self.is_authorized()
    }

    fn check(&mut self, command: &Command<'_>) -> Verdict {
        if self.auth.is_none() && self.is_trusted {
            return Verdict::Go;
        }
        let (name, topic, channel) = match *command {
            Command::Publish { topic, .. } => ("PUB", topic, None),
            Command::MultiPublish { topic, .. } => ("MPUB", topic, None),
            Command::DeferredPublish { topic, .. } => ("DPUB", topic, None),
            Command::Subscribe { topic, channel } => ("SUB", topic, Some(channel)),
            _ => return Verdict::Go,
        };
        let Some((auth, decision)) = self.auth.as_ref().zip(self.decision.as_ref()) else {
            return match self.tolerated {
                Some(_) => Verdict::Go,
                None => Verdict::Refuse(Offence::of(name, topic, channel, None)),
            };
        };
        if !auth.is_current(decision) {
            return Verdict::AskAgain;
        }
        if self.tolerated.is_some() {
            return Verdict::Go;
        }
        let grant = &decision.grant;
        let allowed = match channel {
            Some(channel) => grant.may_subscribe(topic, channel),
            None if self.topic == topic => true,
            None => {
                let allowed = grant.may_publish(topic);
                if allowed {
                    topic.clone_into(&mut self.topic);
                }
                allowed
            }
        };
        if allowed {
            return Verdict::Go;
        }
        Verdict::Refuse(Offence::of(name, topic, channel, Some(grant)))
    }
}

impl Connection {
    /// Whether `command` may be executed now. If not, it was refused, or must be checked again later.
    pub(super) fn may(&mut self, command: &Command<'_>) -> bool {
        match self.authorization.check(command) {
            Verdict::Go => true,
            Verdict::AskAgain => {
                self.ask(false);
                // The decision may not have needed an answer from a server.
                !self.authorization.is_asking() && !self.ending && self.may(command)
            }
            Verdict::Refuse(offence) => self.judge(offence).inspect(|error| self.fail(error)).is_none(),
        }
    }

    /// Whether nothing that the client could show would let it in. It is told so at once, which frees its place.
    pub(super) fn is_shut_out(&self) -> bool {
        let gate = &self.facts.gate;
        gate.is_closed() || (!self.authorization.is_trusted && gate.credentials() == Credentials::None)
    }

    /// End the connection of a client that a node without tokens does not trust.
    pub(super) fn refuse_stranger(&mut self) {
        self.fail(&self.untrusted());
    }

    /// Ask the gate again, now that a TLS handshake has succeeded.
    pub(super) fn trust_certificate(&mut self) {
        if self.facts.gate.admits(self.authorization.address, true) {
            self.authorization.is_trusted = true;
            self.session.trust();
        }
    }

    fn untrusted(&self) -> ClientError {
        let text = self.facts.gate.refuse(self.authorization.address).into();
        ClientError { code: "E_UNAUTHORIZED", text, fatal: true }
    }

    /// The error for a client without a valid token. What to do follows nsqd's words for that `error`.
    fn with_remedy(&self, error: ClientError) -> ClientError {
        if self.authorization.auth.is_none() {
            return self.untrusted();
        }
        let text = format!("{}. {}", error.text, self.facts.gate.refuse(self.authorization.address));
        ClientError { text: text.into(), ..error }
    }

    /// The headers to store in place of those that claim what only nodes, administrators or buffers may, by the place of their message.
    pub(super) fn unforged(&self, messages: &[Content<'_>]) -> Vec<(usize, HeaderBlock)> {
        let grant = self.authorization.decision.as_ref().map(|decision| &decision.grant);
        let is_trusted = grant.is_none_or(|grant| grant.may(Scope::Admin));
        let unforged = |(place, message): (usize, &Content<'_>)| {
            let block = if is_trusted { None } else { message.headers.without_vouched() };
            let headers = block.as_ref().map_or(message.headers, HeaderBlock::headers);
            Some((place, Dedupe::without_time(headers).or(block)?))
        };
        messages.iter().enumerate().filter_map(unforged).collect()
    }

    /// The error for an offence. There is none if `--trust` excuses it, and the client is listed then.
    fn judge(&mut self, Offence { error, request, why, has_token }: Offence) -> Option<ClientError> {
        let is_excused =
            if has_token { self.facts.gate.trusted().is_any() } else { self.authorization.is_trusted };
        if !is_excused {
            // Only these two codes blame a token that is missing or unknown, and no outage.
            let lacks_token = !has_token && matches!(error.code, "E_AUTH_FIRST" | "E_UNAUTHORIZED");
            return Some(if lacks_token { self.with_remedy(error) } else { error });
        }

        let authorization = &mut self.authorization;
        let auth = authorization.auth.as_ref()?;
        let client = self.client.stats();
        authorization.tolerated = Some(auth.tolerate(Caller {
            ip: self.client.remote_ip(),
            via: Via::Tcp,
            host: client.hostname,
            user_agent: client.user_agent,
            identity: client.identity.map(|identity| identity.name).unwrap_or_default(),
            request,
            why,
        }));
        None
    }

    /// The error for bytes that are not a command under the current rules. A publish by a client without AUTH may
    /// be valid under the normal rules. Then missing AUTH is the better answer.
    pub(super) fn complaint(&self, bytes: &[u8], error: ClientError) -> ClientError {
        if !self.authorization.is_due() {
            return error;
        }
        if bytes.starts_with(MULTI_PUBLISH) && matches!(error.code, "E_BAD_BODY" | "E_BAD_MESSAGE") {
            return self.with_remedy(ClientError::auth_first("MPUB"));
        }
        let name = bytes.split(|byte| *byte == b' ').next().unwrap_or_default();
        let name = ["PUB", "MPUB", "DPUB"].into_iter().find(|publish| publish.as_bytes() == name);
        match (name, Decoder::new().decode(bytes, &self.session.trusting_rules())) {
            (Some(name), Ok(_)) => self.with_remedy(ClientError::auth_first(name)),
            _ => error,
        }
    }

    /// The error for an incomplete command, if there is one yet. For a client without AUTH, nsqd reads only the
    /// first line of an MPUB, but the whole of other commands.
    pub(super) fn premature(&self, bytes: &[u8], need: Need) -> Option<ClientError> {
        let is_multi_publish = self.authorization.is_due() && bytes.starts_with(MULTI_PUBLISH);
        let has_line = is_multi_publish && need.interrupted().is_some();
        has_line.then(|| self.with_remedy(ClientError::auth_first("MPUB")))
    }

    /// Handle AUTH. The answer follows once it is known what the secret allows.
    ///
    /// # Errors
    /// The error for the client.
    pub(super) fn authenticate(&mut self, secret: &[u8]) -> Result<(), ClientError> {
        if self.authorization.is_authorized() {
            return Err(ClientError::auth_already_set());
        }
        if self.authorization.auth.is_none() {
            return Err(ClientError::auth_disabled());
        }
        self.authorization.secret = Arc::from(secret);
        self.ask(true);
        Ok(())
    }

    /// Handle REAUTH. It has no answer, so that a sidecar can put it between an application's commands.
    pub(super) fn reauthenticate(&mut self, secret: &[u8]) {
        if self.authorization.is_due() {
            return self.fail(&ClientError::auth_first("REAUTH"));
        }
        self.authorization.next_secret = Some(Arc::from(secret));
        self.ask(false);
    }

    fn ask(&mut self, first: bool) {
        self.authorization.recheck = None;
        self.authorization.rotate_secret();
        let asker = self.asker();
        let authorization = &mut self.authorization;
        let Some(auth) = &authorization.auth else { return };
        match auth.decide_alone(&authorization.secret) {
            Some(decision) => self.decided(first, Ok(decision)),
            None => {
                let answer = auth.ask(asker, Arc::clone(&authorization.secret));
                authorization.asking = Some(Asking { answer, first });
            }
        }
    }

    /// Handle the answer to the question in progress. Return whether it has arrived.
    pub(super) fn hear(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(asking) = &mut self.authorization.asking else { return self.hear_recheck(cx) };
        let Poll::Ready(answer) = Pin::new(&mut asking.answer).poll(cx) else { return false };
        let first = asking.first;
        self.authorization.asking = None;
        // The task that asked has died: there will be no answer.
        self.decided(first, answer.unwrap_or(Err(Undecided)));
        true
    }

    fn hear_recheck(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(recheck) = &mut self.authorization.recheck else { return false };
        let Poll::Ready(answer) = Pin::new(recheck).poll(cx) else { return false };
        self.authorization.recheck = None;
        // A server that does not respond has revoked nothing.
        if let Ok(Ok(decision)) = answer
            && !self.ending
        {
            self.decided(false, Ok(decision));
        }
        true
    }

    fn decided(&mut self, first: bool, outcome: Result<Decision, Undecided>) {
        let Some(auth) = self.authorization.auth.clone() else { return };
        if let Some(why) = outcome.as_ref().ok().and_then(Decision::refusal) {
            let error = ClientError {
                text: format!("AUTH failed: {why}").into(),
                ..ClientError::no_authorizations()
            };
            return self.not_authorized(first, error, &why);
        }
        let decision = match outcome {
            Ok(decision) if !first || !decision.grant.authorizations.is_empty() => decision,
            Ok(_) => {
                return self.not_authorized(first, ClientError::no_authorizations(), auth::UNKNOWN_TOKEN);
            }
            Err(Undecided) => {
                let why = auth.why_undecided(&self.authorization.secret);
                return self.not_authorized(first, ClientError::auth_failed(), why);
            }
        };
        let grant = Arc::clone(&decision.grant);
        if !self.place.claim(&Holder::of(Some(&grant))) {
            let text = "too many connections on this node, try again later".into();
            // With any other code, clients take their token for wrong and give up.
            return self.fail(&ClientError { text, ..ClientError::auth_failed() });
        }
        self.authorization.topic.clear();
        self.authorization.tolerated = None;
        let was_of_file = self.authorization.decision.replace(decision).is_some_and(|it| it.is_of_tokens());
        self.session.trust();
        let (name, url) = (grant.identity.clone(), grant.identity_url.clone());
        self.client.set_identity(Identity { name, url });
        if first {
            self.reply(FrameType::Response, &grant.to_json());
        }
        // Its subscription is not requested again. It has to stay listed, and must neither outlast its entry in the file of
        // tokens nor pass to a token that does not allow it.
        let is_checked = was_of_file
            || self.authorization.is_trusted
            || self.session.has_reauth
            || auth.rechecks_subscriptions();
        if let Some(offence) = self.forbidden_subscription().filter(|_| is_checked)
            && let Some(error) = self.judge(offence)
        {
            self.fail(&error);
        }
    }

    /// End the connection, or go on as with a client that has no token. The `first` decision answers an AUTH.
    fn not_authorized(&mut self, first: bool, error: ClientError, why: &str) {
        if let Some(error) =
            self.judge(Offence { error, request: "AUTH".to_owned(), why: why.to_owned(), has_token: false })
        {
            return self.fail(&error);
        }
        self.authorization.decision = None;
        if first {
            self.reply(FrameType::Response, &Grant::default().to_json());
        }
    }

    /// Decide anew about a subscription whose decision is stale, as after a change of the file of tokens or the expiry of a JWT.
    /// Return whether it is.
    ///
    /// A token that has left the file then needs a server's consent. What a server has allowed is by default not asked again, as
    /// in nsqd.
    pub(super) fn review_subscription(&mut self) -> bool {
        let Authorization {
            auth: Some(auth),
            decision: Some(decision),
            asking: None,
            recheck: None,
            secret,
            ..
        } = &self.authorization
        else {
            return false;
        };
        if self.subscription.is_none() || auth.is_current(decision) {
            return false;
        }
        if decision.is_of_tokens() {
            self.ask(false);
        } else if auth.rechecks_subscriptions() {
            self.authorization.recheck = Some(auth.ask(self.asker(), Arc::clone(secret)));
        } else {
            return false;
        }
        true
    }

    fn forbidden_subscription(&self) -> Option<Offence> {
        let (subscription, decision) = (self.subscription.as_ref()?, self.authorization.decision.as_ref()?);
        let (topic, channel) = (subscription.topic().as_str(), subscription.channel().as_str());
        (!decision.grant.may_subscribe(topic, channel))
            .then(|| Offence::of("SUB", topic, Some(channel), Some(&decision.grant)))
    }

    fn asker(&self) -> Asker {
        let session = self.client.session();
        let tls = session.is_some();
        let common_name = session.map(|session| session.common_name).unwrap_or_default();
        Asker { ip: self.client.remote_ip(), tls, common_name }
    }
}
