"""Finds the binary, and runs it as a throw-away node."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from importlib import metadata
from pathlib import Path

from ._errors import UnavailableError


def find_binary() -> str:
    if named := os.environ.get("BRUIT_BIN"):
        return os.path.abspath(shutil.which(named) or named)
    with suppress(metadata.PackageNotFoundError):
        for file in metadata.files("bruit-bin") or []:
            if file.name == "bruit":
                return str(file.locate())
    if on_path := shutil.which("bruit"):
        return os.path.abspath(on_path)
    raise UnavailableError("cannot find the binary: install its wheel, put bruit on the PATH, or set BRUIT_BIN")


class NodeProcess:
    def __init__(self, flags: Sequence[str]) -> None:
        self._command = [find_binary(), "serve", "--print-addresses", "--exit-with-parent", "--data-path=data", *flags]
        self._folder = tempfile.mkdtemp(prefix="bruit-")
        self.http = self.tcp = "127.0.0.1:0"
        try:
            self.start()
        except BaseException:
            shutil.rmtree(self._folder)
            raise

    def start(self) -> None:
        """Start it, on the same ports as before, and wait until it is ready."""
        command = [*self._command, f"--http-address={self.http}", f"--tcp-address={self.tcp}", "--gossip-address="]
        # The node would take these for settings, and might join the developer's mesh.
        env = {name: value for name, value in os.environ.items() if not name.startswith("BRUIT_")}
        log = Path(self._folder, "log")
        try:
            with log.open("wb") as stderr:
                self._child = subprocess.Popen(
                    command, cwd=self._folder, env=env, stdout=subprocess.PIPE, stderr=stderr
                )
        except OSError as error:
            raise UnavailableError(f"cannot start a node ({error}): set BRUIT_BIN to the binary") from error

        assert self._child.stdout
        try:
            addresses = json.loads(self._child.stdout.readline())
        except ValueError:
            self.kill()
            why = log.read_text(errors="replace")
            raise UnavailableError(f"{command[0]} has not started:\n{why}") from None
        self.http, self.tcp = addresses["http"], addresses["tcp"]

    def kill(self) -> None:
        with self._child:
            self._child.kill()

    def remove(self) -> None:
        self.kill()
        shutil.rmtree(self._folder, ignore_errors=True)
