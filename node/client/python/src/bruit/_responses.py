"""Whether a response is a node's, and which error it stands for."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from http import HTTPStatus
from typing import Any

from ._errors import (
    BruitError,
    InvalidMessageError,
    InvalidRequestError,
    PermissionDeniedError,
    QueueFullError,
    UnavailableError,
)
from ._http import Reply
from ._nodes import Address
from ._requests import Request
from ._sentences import Refusal, of_sentence

Response = dict[str, Any]

# How much of a proxy's page is searched for its reason, and how much is quoted.
PAGE_MAX = 4096
QUOTE_MAX = 200

# By path, the fields of which a node's response has at least one.
OWN_FIELDS = {
    "/publish": {"id", "duplicate", "routed"},
    "/publish/batch": {"messages"},
    "/pull": {"messages"},
    "/read": {"position"},
    "/declare": {"changed"},
}


class ProxyError(BruitError):
    """Something else has refused in a node's place. The caller gets `error` if no other address does better."""

    def __init__(self, error: BruitError) -> None:
        super().__init__(error)
        self.error = error


class TokenRefusedError(BruitError):
    """A node does not take the token. The caller gets `error` unless another one does."""

    def __init__(self, error: BruitError) -> None:
        super().__init__(error)
        self.error = error


def interpret(node: Address, request: Request, reply: Reply) -> Response:
    document = _json_object(reply.body)
    if document is not None and _is_from_node(request.path, reply, document):
        if reply.status == 200:
            return document
        refusal = _refusal(reply, document)
        error = _error(node, request, reply, document, refusal.code)
        error.code, error.index, error.limit = refusal
        raise TokenRefusedError(error) if reply.status == 401 else error

    if reply.status == 200:
        raise UnavailableError("what responds there is not bruit")
    error = _error(node, request, reply, document or {}, None)
    # After a 413 the caller has to send less, wherever it goes.
    raise error if reply.status == 413 or isinstance(error, UnavailableError) else ProxyError(error)


def host_refusal(reply: Reply, *, is_anonymous: bool) -> str | None:
    """Why a node does not serve this host, if it says so. One that has tokens only asks for the missing one."""
    if reply.status not in (401, 403):
        return None
    document = _json_object(reply.body) or {}
    is_refused = _refusal(reply, document).code == "untrusted" if reply.status == 403 else is_anonymous
    return _said(reply, document) if is_refused else None


def _json_object(body: bytes) -> Response | None:
    try:
        document = json.loads(body)
    except ValueError:
        return None
    return document if isinstance(document, dict) else None


def _is_from_node(path: str, reply: Reply, document: Response) -> bool:
    if reply.status == 200:
        # Another service may respond to everything with 200, and the message would be lost.
        is_buffered = path == "/publish" and not document
        return is_buffered or path not in OWN_FIELDS or not OWN_FIELDS[path].isdisjoint(document)
    if any(mark in reply.headers for mark in ("x-nsq-content-type", "x-bruit-error")):
        return True

    # A proxy may strip headers that it does not know. Gateways write such JSON too, but rarely with this type.
    has_type = reply.headers.get("content-type", "").replace(" ", "").lower() in ("application/json;charset=utf-8", "")
    return has_type and document.keys() - {"https_port"} == {"message"}


def _refusal(reply: Reply, document: Response) -> Refusal:
    def number(name: str) -> int | None:
        with suppress(KeyError, ValueError):
            return int(reply.headers[name])
        return None

    if code := reply.headers.get("x-bruit-error"):
        return Refusal(code, number("x-bruit-error-index"), number("x-bruit-error-limit"))
    return of_sentence(reply.status, str(document.get("message")))


def _summary(reply: Reply) -> str:
    """A proxy's response, in one line."""
    page = reply.body[:PAGE_MAX].decode(errors="replace").strip()
    if page.startswith("<"):
        title = re.search(r"<title>([^<]*)", page, re.IGNORECASE)
        page = title[1] if title else ""
    why = " ".join(page.split()).removeprefix(f"{reply.status} ")[:QUOTE_MAX]
    with suppress(ValueError):
        why = why or HTTPStatus(reply.status).phrase
    if location := reply.headers.get("location"):
        why += f", to {location.partition('?')[0][:QUOTE_MAX]}"
    return f"HTTP status {reply.status} {why}".rstrip()


def _said(reply: Reply, document: Response) -> str:
    said = str(document.get("message") or _summary(reply))
    return f"{said} ({hint})" if (hint := reply.headers.get("x-bruit-hint")) else said


def _error(node: Address, request: Request, reply: Reply, document: Response, code: str | None) -> BruitError:
    status, said = reply.status, _said(reply, document)
    if code == "full":
        return QueueFullError(f"{said}: publish again later, add workers, or raise the policy max-depth")
    if status >= 500 or status in (408, 429):
        return UnavailableError(said)

    if "message" not in document:
        said = f"{node}: {said}"
    if "https_port" in document:
        return InvalidRequestError(f"the node requires TLS: write https://HOST:{document['https_port']}")
    if code == "untrusted":
        return PermissionDeniedError(f"{node} does not serve this host: {said}")
    if status in (401, 403):
        return PermissionDeniedError(
            f"{said}: check that the token in token_file, token or BRUIT_TOKEN is current and allows {request.path}. "
            "Behind a sidecar, only the sidecar's token counts: check its --token-file"
        )
    if status == 413:
        return InvalidMessageError(f"{said}: publish less at a time")
    if status == 404:
        return InvalidRequestError(f"{said}: check the name, and that the address is a node's")
    return InvalidRequestError(said)
