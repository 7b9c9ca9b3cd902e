//! Recognises the requests for this API, and hands each to its action.

use std::sync::Arc;

use axum::{
    body::Body,
    extract::Request,
    response::{IntoResponse, Response},
};
use bruit_cluster::ask::QUESTION_MAX;
use bruit_env::BoxFut;
use bruit_http::{
    body::Received,
    extension::{Extension, is_from_peer},
    reply::{self, ApiError},
    serve::claim_place,
};
use http::{HeaderMap, HeaderName, Method, StatusCode, header::AUTHORIZATION, request::Parts};
use tokio::sync::oneshot;

use crate::{
    access::{Claim, Identity, Right},
    api::Api,
    attributes,
    call::{Answer, Call, Writer},
    error::{Error, Kind, Result, quoted},
    move_tasks::{self, Cancel, TasksOf},
    name::is_account,
    peers::Question,
    protocol::{Parameters, Protocol, form},
    queues,
    receipts::{
        self,
        Action::{ChangeVisibility, Delete},
        Settle,
    },
    receive,
    sees::Sees,
    send,
    settings::no_permissions,
    signature::is_signed,
    tags,
};

const TARGET: HeaderName = HeaderName::from_static("x-amz-target");
const TARGET_PREFIX: &str = "AmazonSQS.";
/// Largest request, in bytes. JSON can spend six on one of a message's.
pub(crate) const REQUEST_MAX: usize = 7 * 1024 * 1024;
/// The same for a client that no token is known for.
const STRANGERS_MAX: usize = 64 << 10;

type Handler = fn(Call) -> BoxFut<'static, Answer>;

const ACTIONS: [(&str, Handler); 23] = [
    ("ReceiveMessage", |call| Box::pin(receive::receive(call))),
    ("SendMessage", |call| Box::pin(send::one(call))),
    ("SendMessageBatch", |call| Box::pin(send::batch(call))),
    ("DeleteMessage", |call| Box::pin(receipts::one(call, Delete))),
    ("DeleteMessageBatch", |call| Box::pin(receipts::batch(call, Delete))),
    ("ChangeMessageVisibility", |call| Box::pin(receipts::one(call, ChangeVisibility))),
    ("ChangeMessageVisibilityBatch", |call| Box::pin(receipts::batch(call, ChangeVisibility))),
    ("GetQueueUrl", |call| Box::pin(queues::url(call))),
    ("GetQueueAttributes", |call| Box::pin(attributes::read(call))),
    ("ListQueues", |call| expensive(call, queues::list)),
    ("ListQueueTags", |call| Box::pin(tags::list(call))),
    ("ListDeadLetterSourceQueues", |call| expensive(call, queues::list_sources)),
    ("ListMessageMoveTasks", |call| Box::pin(move_tasks::list(call))),
    ("CreateQueue", |call| to_the_end(call, queues::create)),
    ("DeleteQueue", |call| to_the_end(call, queues::delete)),
    ("PurgeQueue", |call| to_the_end(call, queues::purge)),
    ("SetQueueAttributes", |call| to_the_end(call, attributes::write)),
    ("TagQueue", |call| to_the_end(call, tags::add)),
    ("UntagQueue", |call| to_the_end(call, tags::remove)),
    ("StartMessageMoveTask", |call| to_the_end(call, move_tasks::start)),
    ("CancelMessageMoveTask", |call| to_the_end(call, move_tasks::cancel)),
    ("AddPermission", |call| {
        Box::pin(async move { call.require(Right::Token).and(Err(no_permissions("AddPermission"))) })
    }),
    ("RemovePermission", |call| {
        Box::pin(async move { call.require(Right::Token).and(Err(no_permissions("RemovePermission"))) })
    }),
];

/// Run an action even if its client hangs up, which must not leave a change half done.
fn to_the_end<F: Future<Output = Answer> + Send + 'static>(
    call: Call,
    action: fn(Call) -> F,
) -> BoxFut<'static, Answer> {
    let ((done, answer), background) = (oneshot::channel(), Arc::clone(&call.api.node().env.background));
    background.spawn(Box::pin(async move { drop(done.send(action(call).await)) }));
    Box::pin(async {
        answer.await.unwrap_or_else(|_| Err(Kind::ServiceUnavailable.because("The node is stopping.")))
    })
}

/// Run an action whose work grows with the number of topics, where it holds up no gossip.
fn expensive<F: Future<Output = Answer> + Send + 'static>(
    call: Call,
    action: fn(Call) -> F,
) -> BoxFut<'static, Answer> {
    let (api, writer) = (Arc::clone(&call.api), call.writer);
    let work = Box::pin(async move { action(call).await.unwrap_or_else(|error| writer.error(&error)) });
    Box::pin(async move { Ok(api.front.expensive.run(work).await) })
}

impl Extension for Api {
    fn claims(&self, request: &Request) -> bool {
        let (method, path) = (request.method(), request.uri().path());
        if is_from_peer(request) {
            return path.starts_with("/sqs/");
        }
        if json_action(request.headers()).is_some() {
            return method == Method::POST;
        }
        let query = request.uri().query().unwrap_or_default();
        let is_queue = path == "/" || path.split('/').nth(1).is_some_and(is_account);
        let may_have_action =
            method == Method::POST || (method == Method::GET && form::has_action(query.as_bytes()));
        may_have_action && (is_queue || is_signed(request.headers()) || query.contains("X-Amz-Signature="))
    }

    fn answer(self: Arc<Self>, request: Request) -> BoxFut<'static, Response> {
        if is_from_peer(&request) {
            return Box::pin(answer_peer(self, request));
        }
        let writer = writer_for(&self, &request);
        // In a box of its own, which is freed before a receive begins to wait.
        let begun = Box::pin(begin(self, request, writer));
        Box::pin(async move {
            let answer = match begun.await {
                Ok(Some(action)) => action.await,
                Ok(None) => Ok(reply::not_found()),
                Err(error) => Err(error),
            };
            answer.unwrap_or_else(|error| writer.error(&error))
        })
    }

    fn refuse(&self, request: &Request, error: ApiError) -> Response {
        writer_for(self, request).error(&Error::from(error))
    }
}

/// What writes the answer to a request, as long as its action is not known.
fn writer_for(api: &Api, request: &Request) -> Writer {
    let protocol = if json_action(request.headers()).is_some() { Protocol::Json } else { Protocol::Query };
    Writer { protocol, action: "", request_id: api.next_request_id() }
}

pub(crate) fn json_action(headers: &HeaderMap) -> Option<&str> {
    headers.get(TARGET)?.to_str().ok()?.strip_prefix(TARGET_PREFIX)
}

/// Read a request, and begin its action. `None` if it has no action, and so is not for this API after all.
async fn begin(api: Arc<Api>, request: Request, writer: Writer) -> Result<Option<BoxFut<'static, Answer>>> {
    let (mut request, body) = request.into_parts();
    let (body, identity) = read_body(&api, &request, body).await?;
    let (asked, parameters) = match json_action(&request.headers) {
        Some(action) => (action.to_owned(), Parameters::Json(body)),
        None => {
            let query = request.uri.query().unwrap_or_default().as_bytes();
            // Such a request has always got a 404, whatever else it contains.
            if !form::has_action(query) && !form::has_action(&body) {
                return Ok(None);
            }
            let shaped = form::read(query, &body)?;
            (shaped["Action"].as_str().unwrap_or_default().to_owned(), Parameters::Query(shaped))
        }
    };
    let Some((action, handler)) = ACTIONS.iter().find(|(name, _)| *name == asked) else {
        return Err(Kind::InvalidAction
            .because(format_args!("The action {} is not valid for this endpoint.", quoted(&asked))));
    };

    let known = identity.as_ref().and_then(|identity| identity.as_ref().ok());
    claim_place(&request, known.map(|known| &*known.grant))?;
    // Any web page can make a browser send a GET, but not one with this header.
    let only_reads = action.starts_with("Get") || action.starts_with("List");
    if request.method == Method::GET
        && !only_reads
        && known.is_none()
        && !request.headers.contains_key(AUTHORIZATION)
    {
        return Err(Kind::AccessDenied
            .because(format_args!("Send {action} as a POST, or with an Authorization header.")));
    }
    // The audit log looks for it there.
    known.into_iter().for_each(|known| drop(request.extensions.insert(Arc::clone(&known.grant))));
    Ok(Some(handler(Call {
        api,
        request: Box::new(request),
        parameters: Some(parameters),
        identity,
        writer: Writer { action, ..writer },
    })))
}

/// Read the body, and tell who has sent it if the node asks for tokens.
async fn read_body(api: &Api, request: &Parts, body: Body) -> Result<(Received, Option<Result<Identity>>)> {
    let claim = Claim::of(api, request).await;
    let needs_token = api.front.guard().is_some_and(|guard| !guard.waives_rights(request, None));
    let body = match &claim {
        Some(Err(refusal)) if needs_token => {
            api.front.body(request, body, STRANGERS_MAX).await.map_err(|_| refusal.clone())?
        }
        _ => api.front.body(request, body, REQUEST_MAX).await?,
    };
    let identity = claim.map(|claim| claim?.verify(api, request, &body));
    Ok((body, identity))
}

async fn answer_peer(api: Arc<Api>, request: Request) -> Response {
    async fn answer<Q: Question>(api: &Api, question: &[u8]) -> Option<Vec<u8>> {
        postcard::to_vec(&postcard::from_bytes::<Q>(question).ok()?.answer(api).await).ok()
    }
    let (request, body) = request.into_parts();
    let Ok(question) = api.front.body(&request, body, QUESTION_MAX).await else {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    };
    let answered = match request.uri.path() {
        Cancel::PATH => answer::<Cancel>(&api, &question).await,
        Sees::PATH => answer::<Sees>(&api, &question).await,
        Settle::PATH => answer::<Settle>(&api, &question).await,
        TasksOf::PATH => answer::<TasksOf>(&api, &question).await,
        _ => None,
    };
    answered.map_or_else(reply::not_found, IntoResponse::into_response)
}
