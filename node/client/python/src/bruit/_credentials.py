"""The token and the certificates."""

from __future__ import annotations

import asyncio
import os
import ssl
import time
from collections.abc import Callable
from pathlib import Path

from ._errors import InvalidRequestError, PermissionDeniedError

File = str | os.PathLike[str]

TOKEN_MAX_AGE = 60


class Token:
    def __init__(self, token: str | Callable[[], str] | None, file: File | None) -> None:
        if token is not None and file is not None:
            raise InvalidRequestError("pass either token or token_file, not both")
        self._source = token if file is None else Path(file).read_text
        self._value = ""
        self._expires = 0.0

    async def read(self, *, fresh: bool = False) -> str:
        """The token, or an empty text if there is none."""
        if not callable(self._source):
            return _checked(os.environ.get("BRUIT_TOKEN", "") if self._source is None else self._source)

        if fresh or time.monotonic() >= self._expires:
            try:
                # The function may ask a server, which must not hold up other requests.
                value = await asyncio.to_thread(self._source)
            except Exception as error:
                raise PermissionDeniedError(f"cannot get the token ({error}): check token or token_file") from error
            self._value, self._expires = _checked(value), time.monotonic() + TOKEN_MAX_AGE
        return self._value


def _checked(token: object) -> str:
    if not isinstance(token, str) or not token.strip().isprintable():
        raise PermissionDeniedError("the token is invalid: it has to be a str of one line")
    return token.strip()


def tls_context(ca_file: File | None, cert_file: File | None, key_file: File | None) -> ssl.SSLContext | None:
    """`None` stands for the system's defaults."""
    if key_file and not cert_file:
        raise InvalidRequestError("key_file belongs to a certificate: pass cert_file too")
    if not ca_file and not cert_file:
        return None

    try:
        context = ssl.create_default_context(cafile=ca_file)
        if cert_file:
            context.load_cert_chain(cert_file, key_file)
    except OSError as error:
        raise InvalidRequestError(f"cannot load ca_file, cert_file or key_file ({error}): pass PEM files") from error
    return context
