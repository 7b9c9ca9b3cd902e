"""RabbitMQ with persistent messages and publisher confirms. The client is Python's pika, which may limit the rates."""

from __future__ import annotations

import contextlib
import os
import signal
import tempfile
import time
from pathlib import Path
from typing import Any

from harness import TIMEOUT, Failed, Process, reserved_port

from .servers import QUEUE, Server, report_of, start

try:
    import pika
except ImportError:
    pika = None

# RabbitMQ's own scripts. Those on the PATH are wrappers that change the user or the directory.
RABBITMQCTL = str(Path(os.environ.get("RABBITMQ_SBIN", "/usr/lib/rabbitmq/bin"), "rabbitmqctl"))
ON_LOOPBACK = "-kernel inet_dist_use_interface {127,0,0,1}"


def kill_group(leader: Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(leader.pid, signal.SIGKILL)
    leader.wait()


class RabbitMq(Server):
    """Clients are at the first node, which leads the queue. `arguments` are those of the queue."""

    protocol = "amqp"

    def __init__(self, stack: contextlib.ExitStack, control: str, count: int, arguments: dict[str, str]) -> None:
        if not pika:
            raise Failed("RabbitMQ's client is missing: pip install pika")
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
        self.address = pika.ConnectionParameters("127.0.0.1", ports[0], heartbeat=0)
        self.channel = stack.enter_context(pika.BlockingConnection(self.address)).channel()

    @staticmethod
    def version(program: str) -> str:
        """Asking the program would leave a port mapper running."""
        return " ".join(path.name for path in Path(program).resolve().parents[1].glob("plugins/rabbit-*"))

    def pids(self) -> list[int]:
        """Those of Erlang's machines, since `nodes` are shell scripts."""
        return [int(path.read_text()) for path in Path(self.folder).glob("*.pid")]

    def create(self, topic: str, channel: str) -> None:
        self.channel.queue_declare(topic, durable=True, arguments=self.arguments)

    def publish(self, seconds: float, pipeline: int, **shape: object) -> Any:
        began, sent, persistent = time.monotonic(), 0, pika.BasicProperties(delivery_mode=2)

        def send(channel: Any, confirmed: int) -> None:
            nonlocal sent
            while sent - confirmed < pipeline and (not sent or time.monotonic() < began + seconds):
                channel.basic_publish("", QUEUE, b"x" * 200, persistent)
                sent += 1
            if confirmed == sent:
                connection.close()

        def opened(channel: Any) -> None:
            channel.confirm_delivery(lambda ack: send(channel, ack.method.delivery_tag), lambda _: send(channel, 0))

        connection = pika.SelectConnection(
            self.address, lambda it: it.channel(on_open_callback=opened), on_close_callback=lambda it, _: it.ioloop.stop()
        )
        connection.ioloop.start()
        return report_of(sent, began)

    def consume(self, count: int, in_flight: int) -> Any:
        self.channel.basic_qos(prefetch_count=in_flight)
        began = time.monotonic()
        for done, (method, _, _) in zip(range(count), self.channel.consume(QUEUE, inactivity_timeout=TIMEOUT)):
            if not method:
                raise Failed(f"{done} of {count} messages have come")
            self.channel.basic_ack(method.delivery_tag)
        self.channel.cancel()
        return report_of(count, began)

    def backlog(self, topic: str) -> int:
        return int(self.channel.queue_declare(topic, passive=True).method.message_count)
