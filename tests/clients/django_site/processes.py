"""PostgreSQL, and the other programs that run beside a test."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import psycopg

SITE = Path(__file__).parent
# This only turns a hang into a failure.
TIMEOUT = 180


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(0.05)


class Postgres:
    """A server of its own, which listens only on a socket in `folder`."""

    def __init__(self) -> None:
        # Not under TMPDIR, which may be closed to the server's user, or too long for a socket.
        self.folder = tempfile.mkdtemp(prefix="bruit-postgres-", dir="/tmp")
        self._tools = Path(sys.prefix) / "postgresql"
        # It refuses to run as root.
        self._user = "nobody" if os.geteuid() == 0 else None
        if self._user:
            shutil.chown(self.folder, self._user)

    def create(self) -> None:
        flags = ["--no-sync", "--no-locale", "--encoding=UTF8", "--auth=trust", "--username=shop"]
        assert self._run("initdb", *flags, "data").wait(TIMEOUT) == 0

    def start(self) -> None:
        flags = ["--fsync=off", "--listen_addresses=", "--port=5432", "--shared_buffers=8MB"]
        self._server = self._run("postgres", "-D", "data", "-k", self.folder, *flags)
        until(self._is_ready)

    def stop(self) -> None:
        self._server.send_signal(signal.SIGINT)
        self._server.wait(TIMEOUT)

    def _run(self, tool: str, *words: str) -> subprocess.Popen[bytes]:
        return subprocess.Popen([(self._tools / tool).resolve(), *words], cwd=self.folder, user=self._user, env={})

    def _is_ready(self) -> bool:
        assert self._server.poll() is None, "PostgreSQL has ended"
        try:
            psycopg.connect(host=self.folder, port=5432, user="shop", dbname="postgres").close()
        except psycopg.OperationalError:
            return False
        return True


class Programs(ExitStack):
    """Python programs that end with the test, children included. pytest shows their output if it fails."""

    def start(self, *words: str, cwd: Path = SITE, **options: Any) -> subprocess.Popen[bytes]:
        process = self.enter_context(subprocess.Popen([sys.executable, *words], cwd=cwd, process_group=0, **options))
        self.callback(_kill, process)
        return process


def _kill(process: subprocess.Popen[bytes]) -> None:
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
