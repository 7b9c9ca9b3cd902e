"""A message as a handler gets it."""

from __future__ import annotations

import json
import threading
from base64 import b64decode
from dataclasses import dataclass, field
from datetime import datetime, timezone
from typing import Any

from ._errors import InvalidMessageError

KEY_HEADER = "idempotency-key"


@dataclass
class Message:
    """One delivery of a message. A unit test can make its own: `Message(b'{"id": 17}')`."""

    body: bytes
    id: str = ""
    headers: dict[str, str] = field(default_factory=dict)
    attempts: int = 1
    """1 at the first delivery, and 0 for a reader."""
    timestamp: datetime = field(default_factory=lambda: datetime.now(timezone.utc))
    """When it was published."""
    error: str | None = None
    """Why a dead letter has failed last."""
    lost: threading.Event = field(default_factory=threading.Event, repr=False, compare=False)
    """Set once another worker may have the message. A long job should then give up."""

    @property
    def key(self) -> str:
        """What to recognise a repeat by. Unlike the id, it stays the same if a retried publish is stored twice."""
        return self.headers.get(KEY_HEADER, self.id)

    def text(self) -> str:
        """The body, decoded as UTF-8."""
        try:
            return self.body.decode()
        except UnicodeError as error:
            raise InvalidMessageError(f"the body is not UTF-8 ({error}): read message.body instead") from None

    def json(self) -> Any:
        """The body, parsed as JSON."""
        try:
            return json.loads(self.body)
        except (ValueError, RecursionError) as error:
            raise InvalidMessageError(f"the body is not JSON ({error}): read message.body instead") from None


def parse_message(fields: dict[str, Any], lost: threading.Event | None = None) -> Message:
    """Read a message of `/pull`, `/read` or `/messages`."""
    headers = fields.get("headers", {})
    for name, value in fields.get("headers_base64", {}).items():
        headers[name] = b64decode(value).decode(errors="surrogateescape")

    return Message(
        body=fields["body"].encode() if "body" in fields else b64decode(fields["body_base64"]),
        id=fields["id"],
        headers=headers,
        attempts=fields["attempts"],
        timestamp=datetime.fromtimestamp(fields["timestamp"] / 1e9, timezone.utc),
        error=fields.get("error"),
        lost=lost or threading.Event(),
    )
