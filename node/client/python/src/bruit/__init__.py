"""Publish to the message queue bruit, and work on its messages. `bruit help python` has the manual."""

from ._client import AsyncClient, Client
from ._declared import Declared
from ._errors import (
    BruitError,
    InvalidMessageError,
    InvalidRequestError,
    PermissionDeniedError,
    QueueFullError,
    Reject,
    StuckError,
    UnavailableError,
)
from ._failure import Retry
from ._message import Message
from ._reading import Batch
from ._requests import Outgoing
from ._worker import Running, Worker, run, worker

__all__ = [
    "AsyncClient",
    "Batch",
    "BruitError",
    "Client",
    "Declared",
    "InvalidMessageError",
    "InvalidRequestError",
    "Message",
    "Outgoing",
    "PermissionDeniedError",
    "QueueFullError",
    "Reject",
    "Retry",
    "Running",
    "StuckError",
    "UnavailableError",
    "Worker",
    "run",
    "worker",
]
