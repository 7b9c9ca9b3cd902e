"""A running worker's log. The program's logging handlers may be slow, so they get a thread of their own."""

from __future__ import annotations

import logging
import threading
import traceback

from ._threads import Pool

log = logging.getLogger("bruit")

# Beyond so many waiting lines, new ones are only counted.
WAITING_MAX = 1000
# Seconds that a worker's end waits for them.
CLOSE_TIMEOUT = 5


class Log:
    def __init__(self, queue: str) -> None:
        self._queue = queue
        self._writer = Pool("bruit-log", limit=1)
        self._dropped = 0

    def info(self, text: str, *values: object) -> None:
        self._add(logging.INFO, text, values)

    def warning(self, text: str, *values: object) -> None:
        self._add(logging.WARNING, text, values)

    def error(self, text: str, *values: object, cause: BaseException | None = None) -> None:
        self._add(logging.ERROR, text, values, cause)

    def close(self) -> None:
        written = threading.Event()
        self._writer.submit(written.set)
        self._writer.close()
        written.wait(CLOSE_TIMEOUT)

    def _add(self, level: int, text: str, values: tuple[object, ...], cause: BaseException | None = None) -> None:
        def write() -> None:
            try:
                log.log(level, f"%s: {text}", self._queue, *values, exc_info=cause)
                if self._dropped and self._writer.unfinished < WAITING_MAX / 2:
                    dropped, self._dropped = self._dropped, 0
                    log.warning("%s: logging is too slow, so %d lines were left out", self._queue, dropped)
            except Exception:
                traceback.print_exc()

        if not log.isEnabledFor(level):
            return
        if self._writer.unfinished < WAITING_MAX:
            self._writer.submit(write)
        else:
            self._dropped += 1
