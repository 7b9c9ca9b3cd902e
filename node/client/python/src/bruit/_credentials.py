"""The token and the certificates."""

from __future__ import annotations

import functools
import os
import ssl
from collections.abc import Callable
from pathlib import Path

from ._errors import InvalidRequestError, PermissionDeniedError, UnavailableError
from ._threads import is_done_within, now, single_flight

File = str | os.PathLike[str]

TOKEN_MAX_AGE = 60


class Token:
    def __init__(self, token: str | Callable[[], str] | None, file: File | None) -> None:
        if token is not None and file is not None:
            raise InvalidRequestError("pass either token or token_file, not both")
        self._source = token if file is None else Path(file).read_text
        self._value = ""
        self._expires = 0.0

    def read(self, timeout: float, *, fresh: bool = False) -> str:
        """The token, or an empty text if there is none."""
        if not callable(self._source):
            return _checked(os.environ.get("BRUIT_TOKEN", "") if self._source is None else self._source)

        if fresh or now() >= self._expires:
            # The function may ask a server, which must not take longer than the call may.
            reading = single_flight().start(self, functools.partial(self._renew, self._source))
            if not is_done_within(reading, timeout):
                single_flight().forget(self, reading)  # It may never return.
                raise UnavailableError("the token has not come within the timeout: check token or token_file")
            reading.result()
        return self._value

    def _renew(self, source: Callable[[], str]) -> None:
        try:
            value = source()
        except Exception as error:
            raise PermissionDeniedError(f"cannot get the token ({error}): check token or token_file") from error
        self._value, self._expires = _checked(value), now() + TOKEN_MAX_AGE


def _checked(token: object) -> str:
    if not isinstance(token, str) or not token.strip().isprintable():
        raise PermissionDeniedError("the token is invalid: it has to be a str of one line")
    return token.strip()


class Tls:
    def __init__(self, ca_file: File | None, cert_file: File | None, key_file: File | None) -> None:
        if key_file and not cert_file:
            raise InvalidRequestError("key_file belongs to a certificate: pass cert_file too")
        self._files = tuple(os.path.abspath(file) if file else None for file in (ca_file, cert_file, key_file))
        self._context: ssl.SSLContext | None = None
        if any(self._files):
            self.context()

    def __getstate__(self) -> dict[str, object]:
        """A context cannot be pickled or copied, so the copy loads its own."""
        return {**vars(self), "_context": None}

    def context(self) -> ssl.SSLContext:
        # gevent replaces the class, and a context from before that no longer works.
        if not isinstance(self._context, ssl.SSLContext):
            try:
                versions = [(it.st_ino, it.st_ctime_ns) for it in map(os.stat, filter(None, self._files))]
                self._context = _load(self._files, (ssl.SSLContext, *versions))
            except OSError as error:
                text = f"cannot load ca_file, cert_file or key_file ({error}): pass PEM files"
                raise InvalidRequestError(text) from error
        return self._context


@functools.lru_cache(maxsize=64)
def _load(files: tuple[str | None, ...], _version: object) -> ssl.SSLContext:
    """Clients share connections only if they share the context."""
    ca_file, cert_file, key_file = files
    context = ssl.create_default_context(cafile=ca_file)
    if cert_file:
        context.load_cert_chain(cert_file, key_file)
    return context
