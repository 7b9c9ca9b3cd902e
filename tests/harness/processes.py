"""Programs that run beside a script, and commands that it waits for."""

from __future__ import annotations

import contextlib
import ctypes
import http.client
import re
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Union

from .clients import request
from .environment import ENV
from .waiting import TIMEOUT, Failed, until

Word = Union[str, Path]
PR_SET_PDEATHSIG = 1


class Process(subprocess.Popen[bytes]):
    """A program that runs in `folder`, with its output in a file there: NAME.log, which a later one continues.

    It gets the variables `env` on top of `inherited`. `options` are those of `Popen`.
    """

    def __init__(
        self,
        words: Sequence[Word],
        folder: Word = ".",
        env: Mapping[str, Word] | None = None,
        *,
        name: str | None = None,
        inherited: Mapping[str, str] = ENV,
        **options: Any,
    ) -> None:
        with open(Path(folder, f"{name}.log"), "ab") if name else tempfile.NamedTemporaryFile(dir=folder, delete=False) as log:
            self.path = Path(log.name).absolute()
            self.log_start = log.tell()
            variables = {**inherited, **(env or {})}
            super().__init__(words, cwd=folder, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **options)

    def log(self) -> str:
        return self.path.read_bytes()[self.log_start:].decode(errors="replace")

    def says(self, pattern: str, every: float = 0.1) -> re.Match[str]:
        until(f"it says {pattern}", lambda: self.poll() is not None or re.search(pattern, self.log()), every)
        found = re.search(pattern, self.log())
        if not found:
            raise Failed(f"it ended without saying {pattern}:\n{self.log()}")
        return found

    def stop(self) -> int:
        self.terminate()
        return self.wait(TIMEOUT)

    def crash(self) -> None:
        """End it with SIGKILL, and wait until it is gone."""
        self.kill()
        self.wait()

    def cpu(self) -> dict[str, float]:
        """Seconds of CPU time of each running thread, by the scheduler's own count. The main thread comes first."""
        tasks = sorted(Path(f"/proc/{self.pid}/task").iterdir(), key=lambda task: int(task.name) != self.pid)
        seconds = {}
        for task in tasks:
            # A thread may have ended since it was listed.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                seconds[task.name] = int((task / "schedstat").read_text().split()[0]) / 1e9
        return seconds

    def cpu_since(self, before: dict[str, float]) -> list[float]:
        return [seconds - before.get(thread, 0) for thread, seconds in self.cpu().items()]

    def memory(self, kind: str = "VmRSS") -> int:
        """Bytes, by their name in /proc/PID/status."""
        status = Path(f"/proc/{self.pid}/status").read_text()
        return int(status.split(f"\n{kind}:")[1].split()[0]) * 1024

    # The rest is for bruit itself. It is not left to `Node`, since tests also start bruit with command lines of their own.

    def address(self, protocol: str = "HTTP") -> str:
        return self.says(protocol + r": listening on (\S+)\s")[1]

    def get(self, target: str) -> Any:
        status, answer = request(self.address(), target)
        if status != 200:
            raise Failed(f"GET {target}: {status} {answer}")
        return answer

    def post(self, target: str, body: dict[str, Any] | str | bytes = "") -> None:
        status, answer = request(self.address(), target, "POST", body)
        if status != 200:
            raise Failed(f"POST {target}: {status} {answer}")

    def post_all(self, targets: Iterable[str]) -> None:
        """Post over one connection, so that tens of thousands of requests do not use up the ports."""
        with contextlib.closing(http.client.HTTPConnection(self.address(), timeout=TIMEOUT)) as connection:
            for target in targets:
                connection.request("POST", target)
                answer = connection.getresponse()
                text = answer.read().decode()
                if answer.status != 200:
                    raise Failed(f"POST {target}: {answer.status} {text}")

    def channel(self, topic: str) -> dict[str, Any]:
        """The stats of the topic's first channel."""
        topics = self.get(f"/stats?format=json&topic={topic}")["topics"] or []
        return next((channel for topic in topics for channel in topic["channels"]), {})

    def wait_until_consumed(self, topic: str) -> None:
        done = {"depth": 0, "in_flight_count": 0, "deferred_count": 0}
        until("all is finished", lambda: done.items() <= self.channel(topic).items())


def sh(script: str, inside: Sequence[str] = (), check: bool = True) -> str:
    """Run a script and return its output. `inside` is a command that runs the shell."""
    ended = subprocess.run([*inside, "bash", "-euc", script], env=ENV, text=True, capture_output=True, check=False)
    if check and ended.returncode != 0:
        raise Failed(f"{script}\n{ended.stdout}{ended.stderr}")
    return ended.stdout.strip()


def child(process: Process, name: str) -> int:
    """The id of a process's child, once that runs the program `name`."""
    def find() -> str:
        if process.poll() is not None:
            raise Failed(f"it ended before {name} ran:\n{process.log()}")
        return sh(f"pgrep -x -P {process.pid} {name}", check=False)

    return int(until(f"{name} runs", find))


def cpu_time(pids: Iterable[int]) -> float:
    """Seconds of CPU time of these processes. Unlike /proc, a process's clock is exact and includes threads that have ended."""
    # This is the id that clock_getcpuclockid(3) returns, which Python lacks.
    return sum(time.clock_gettime((~pid << 3) | 2) for pid in pids)


def die_with_parent() -> None:
    """For `preexec_fn`: the kernel kills the program when the thread that started it ends, however that happens."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def reserved_port() -> int:
    """A port of loopback that the system gives to nobody else while this script runs. Listening on it takes SO_REUSEADDR."""
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    port: int = holder.getsockname()[1]
    holder.detach()
    return port


def free_ports(count: int) -> list[int]:
    """Ports of loopback for programs that cannot take port 0. Another program may take them first."""
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]
