"""RabbitMQ, on one node or as a cluster."""

from __future__ import annotations

import contextlib
import os
import signal
import tempfile
from pathlib import Path

from harness import TIMEOUT, Failed, Process, reserved_port

from .amqp import Amqp
from .servers import start

# RabbitMQ's own scripts. Those on the PATH are wrappers that change the user or the directory.
RABBITMQCTL = str(Path(os.environ.get("RABBITMQ_SBIN", "/usr/lib/rabbitmq/bin"), "rabbitmqctl"))
ON_LOOPBACK = "-kernel inet_dist_use_interface {127,0,0,1}"


def kill_group(leader: Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(leader.pid, signal.SIGKILL)
    leader.wait()


class RabbitMq(Amqp):
    """Clients are at the first node, which leads the queue. `arguments` are those of the queue."""

    def __init__(self, stack: contextlib.ExitStack, control: str, count: int, arguments: dict[str, str]) -> None:
        folder = self.folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="bruit-throughput-", ignore_cleanup_errors=True))
        ports, mapper = [reserved_port() for _ in range(count)], str(reserved_port())
        # Otherwise Erlang would start a port mapper that outlives the script.
        start(stack, ["epmd", "-address", "127.0.0.1", "-port", mapper])

        self.nodes = []
        for number, port in enumerate(ports):
            settings = {
                "NODENAME": f"q{number}@localhost", "NODE_IP_ADDRESS": "127.0.0.1", "NODE_PORT": port, "DIST_PORT": reserved_port(),
                "MNESIA_BASE": folder, "LOG_BASE": folder, "CONFIG_FILE": f"{folder}/none", "ENABLED_PLUGINS_FILE": f"{folder}/plugins",
                "SERVER_ADDITIONAL_ERL_ARGS": ON_LOOPBACK, "CTL_ERL_ARGS": ON_LOOPBACK,
            }  # fmt: skip
            env = {"HOME": folder, "ERL_EPMD_PORT": mapper, **{f"RABBITMQ_{key}": str(value) for key, value in settings.items()}}
            node = Process([Path(control).with_name("rabbitmq-server")], folder, env, start_new_session=True)
            stack.callback(kill_group, node)
            self.nodes = [*self.nodes, node]
            node.says("completed with")
            for words in (["stop_app"], ["join_cluster", "q0@localhost"], ["start_app"]) if number else ():
                if (step := Process([control, *words], folder, env)).wait(TIMEOUT) != 0:
                    raise Failed(step.log())

        self.arguments = arguments
        self.publish_at = self.consume_at = f"127.0.0.1:{ports[0]}"

    @staticmethod
    def version(program: str) -> str:
        """Asking the program would leave a port mapper running."""
        return " ".join(path.name for path in Path(program).resolve().parents[1].glob("plugins/rabbit-*"))

    def pids(self) -> list[int]:
        """Those of Erlang's machines, since `nodes` are shell scripts."""
        return [int(path.read_text()) for path in Path(self.folder).glob("*.pid")]
