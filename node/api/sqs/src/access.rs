//! Who has sent a request, and what they may do. Without tokens, whoever gets here may do everything.

use std::sync::Arc;

use bruit_access::auth::lacks;
use bruit_http::serve::has_tls;
use bruit_policy::Policies;
use bruit_queues::Reader;
use bruit_wire::auth::{Grant, Scope};
use http::request::Parts;

use crate::{
    api::Api,
    error::{Error, Kind, Result},
    name::QueueName,
    signature::Signature,
};

/// A client whose token is known.
pub(crate) struct Identity {
    pub(crate) grant: Arc<Grant>,
    /// `None` if it has shown the token itself.
    pub(crate) access_key: Option<String>,
    /// The token with which it has signed.
    pub(crate) signed_with: Option<Arc<str>>,
}

/// What an action needs.
#[derive(Clone, Copy)]
pub(crate) enum Right<'a> {
    Send(&'a QueueName),
    Receive(&'a QueueName),
    /// Either of those, or the scope for reading.
    Look(&'a QueueName),
    /// Any valid token.
    Token,
    /// The scope for reading, or the permission `manage` for the queue's topic.
    Inspect(&'a QueueName),
    /// The scope `admin`, or that permission.
    Manage(&'a QueueName),
    /// To have messages of the first queue moved to the second.
    PassOn(&'a QueueName, &'a QueueName),
    Admin,
}

/// What a request claims before its body is read. Only a known client may send a large one.
pub(crate) enum Claim {
    Bearer(Arc<Grant>),
    /// With one of these tokens.
    Signed(Signature, Vec<bruit_access::auth::Signer>),
}

impl Claim {
    /// `None` if the node has no tokens.
    pub(crate) async fn of(api: &Api, request: &Parts) -> Option<Result<Self>> {
        let guard = api.front.guard()?;
        if let Some(grant) = guard.grant_of_bearer(request).await {
            return Some(grant.map(Self::Bearer).map_err(Into::into));
        }
        let unsigned = || {
            Err(Kind::MissingAuthenticationToken.because("The request is not signed, and shows no token."))
        };
        Some(Signature::of(request).unwrap_or_else(unsigned).and_then(|signature| {
            let signers = api.node().auth.as_ref().map(|auth| auth.signers(&signature.access_key));
            Ok(Self::Signed(signature, signers.filter(|all| !all.is_empty()).ok_or_else(unknown_key)?))
        }))
    }

    pub(crate) fn verify(self, api: &Api, request: &Parts, body: &[u8]) -> Result<Identity> {
        match self {
            Self::Bearer(grant) => Ok(Identity { grant, access_key: None, signed_with: None }),
            Self::Signed(signature, signers) => {
                let now = (api.node().env.wall_ms() / 1000) as i64;
                let verdicts = signers.into_iter().map(|signer| {
                    signature.verify(request, body, has_tls(request), &signer.secret, now).map(|()| signer)
                });
                let signer = verdicts.reduce(Result::or).unwrap_or_else(|| Err(unknown_key()))?;
                Ok(Identity {
                    grant: signer.grant,
                    access_key: Some(signature.access_key),
                    signed_with: Some(signer.secret),
                })
            }
        }
    }
}

fn unknown_key() -> Error {
    Kind::InvalidClientTokenId.because("No token has this access key (bruit help sqs).")
}

impl Right<'_> {
    pub(crate) const fn only_reads(self) -> bool {
        matches!(self, Self::Look(_) | Self::Token | Self::Inspect(_))
    }

    /// Fail unless a token allows it.
    pub(crate) fn check(self, grant: &Grant, policies: &Policies) -> Result<()> {
        let may_receive = |name: &QueueName| grant.may_subscribe(name.topic(), name.channel());
        let manages = |name: &QueueName| grant.manages(name.topic(), None);
        let lacks_both = |scope, name: &QueueName| match grant.is_manager() {
            true => lacks("manage", name.topic(), None),
            false => format!("the token lacks the scope {scope}"),
        };
        let why = match self {
            Self::Send(name) if !grant.may_publish(name.topic()) => lacks("publish", name.topic(), None),
            Self::Receive(name) if !may_receive(name) => {
                lacks("subscribe", name.topic(), Some(name.channel()))
            }
            Self::Look(name)
                if !grant.may_publish(name.topic())
                    && !may_receive(name)
                    && !grant.may(Scope::Read)
                    && !manages(name) =>
            {
                lacks("publish or subscribe", name.topic(), Some(name.channel()))
            }
            Self::Inspect(name) if !grant.may(Scope::Read) && !manages(name) => lacks_both("read", name),
            Self::Manage(name) if !grant.may(Scope::Admin) && !manages(name) => lacks_both("admin", name),
            Self::PassOn(source, target) => {
                let checked = Reader { grant, policies }.check_passing_on(
                    source.topic(),
                    Some(source.channel()),
                    target.topic(),
                );
                return checked.map_err(|why| Kind::AccessDenied.because(why));
            }
            Self::Admin if !grant.may(Scope::Admin) => "the token lacks the scope admin".to_owned(),
            _ => return Ok(()),
        };
        let why = grant.explained(why);
        Err(Kind::AccessDenied.because(why))
    }
}
