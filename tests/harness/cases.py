"""Test cases with a scratch folder, stand-in servers, and hosts in network namespaces."""

from __future__ import annotations

import json
import os
import ssl
import subprocess
import sys
import tempfile
import threading
import unittest
from collections.abc import Callable, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from .environment import BRUIT
from .nodes import Node
from .processes import Process, Word
from .waiting import WORK_TIMEOUT


class Case(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.dir = Path(folder.name)

    def start(self, *words: Word, **env: Word) -> Process:
        process = Process(words, self.dir, env)
        self.addCleanup(process.crash)
        return process

    def call(self, *words: Word, code: int = 0, **env: Word) -> str:
        """Run a program to its end, and return its output."""
        process = self.start(*words, **env)
        self.assertEqual(process.wait(WORK_TIMEOUT), code, f"{words}:\n{process.log()}")
        return process.log()

    def sh(self, script: str, on: Sequence[str] = ()) -> str:
        return self.call(*on, "sh", "-ec", script)

    def link(self, name: str) -> Path:
        if not (self.dir / name).exists():
            (self.dir / name).symlink_to(BRUIT)
        return self.dir / name

    def node(self, *flags: str, data: str = "data") -> Node:
        node = Node(self.dir, "--min-free-disk=0", *flags, data=data)
        self.addCleanup(node.crash)
        return node

    def server(self, answer: Callable[[Any], tuple[int, Any]], tls: ssl.SSLContext | None = None) -> tuple[str, list[Any]]:
        """Serve HTTP. `answer` maps a request to a status and a JSON body or Location. Returns address and requests."""
        seen: list[Any] = []

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                seen.append(self)
                status, content = answer(self)
                self.send_response(status)
                if status // 100 == 3:
                    self.send_header("Location", content)
                else:
                    self.send_header("Content-Type", "application/json; charset=utf-8")
                body = json.dumps(content).encode()
                if tls:
                    # Python closes without TLS's goodbye, so the end of the stream cannot mark that of the body.
                    self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            do_POST = do_GET

            def log_message(self, *_: object, **__: object) -> None:
                pass

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return f"127.0.0.1:{server.server_port}", seen

    def host(self, name: str, hosts: str = "", lifetime: float = 600) -> list[str]:
        """Make a host with its own name, hosts file and an `eth0` on the bridge. Returns the words that enter it."""
        (self.dir / f"{name}.hosts").write_text(f"127.0.0.1 localhost\n{hosts}\n")
        setup = f"mount --bind {name}.hosts /etc/hosts; hostname {name}; ip link set lo up; echo made; exec sleep {lifetime}"
        keeper = self.start("unshare", "--net", "--mount", "--uts", "sh", "-ec", setup)
        keeper.says("made")
        self.sh(f"ip link add {name} master lan up type veth peer name eth0 netns {keeper.pid}")
        self.addCleanup(self.sh, f"ip link del {name}")
        return ["nsenter", f"--target={keeper.pid}", "--net", "--mount", "--uts", "--wd"]


def main_in_namespaces() -> None:
    """Run the tests in a network of their own: loopback, and a bridge `lan` that leads nowhere else."""
    if "IN_NAMESPACES" in os.environ:
        subprocess.run("ip link set lo up && ip link add lan up type bridge", shell=True, check=True)
        unittest.main()
    unshare = ["unshare", "--map-root-user", "--net", "--mount"]
    if subprocess.run([*unshare, "true"], check=False).returncode and "CI" not in os.environ:
        print("skipped: this system does not allow user namespaces")
        return
    env = os.environ | {"IN_NAMESPACES": "1", "PATH": os.environ["PATH"] + ":/usr/sbin:/sbin"}
    os.execvpe("unshare", [*unshare, sys.executable, "-B", *sys.argv], env)
