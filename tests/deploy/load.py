"""Numbered messages at 2,000 a second through a Service, and a check that all of them arrive."""

import itertools
import random
import threading
import time

from harness import Connection
from release import until

RATE = 2000


def connect(host: str) -> Connection:
    return Connection(f"[{host}]:4150", timeout=45)


def publish(connection: Connection, topic: str, numbers: range) -> None:
    connection.publish_batch(topic, [b"%200d" % number for number in numbers])


class Load:
    """Publishes during a `with` block. The channel `live` is consumed meanwhile, and `backlog` afterwards."""

    def __init__(self, cluster, topic):
        self.cluster, self.topic = cluster, topic
        self.sent, self.retried, self.refused, self.running = 0, 0, [], True
        self.received = {"live": [], "backlog": []}
        self.publisher = threading.Thread(target=self.publish, daemon=True)

    def connect(self):
        return connect(random.choice(self.cluster.endpoints()))

    def publish(self):
        connections = [connect(address) for address in self.cluster.endpoints()]
        for turn in itertools.takewhile(lambda _: self.running, itertools.cycle(range(len(connections)))):
            time.sleep(0.01)
            numbers = range(self.sent, min(int((time.monotonic() - self.began) * RATE), self.sent + RATE))
            try:
                publish(connections[turn], self.topic, numbers)
            except OSError:
                self.retried += 1
                try:
                    connections[turn] = self.connect()
                    publish(connections[turn], self.topic, numbers)
                except OSError as error:
                    self.refused.append(error)
            self.sent = numbers.stop

    def consume(self, channel):
        while self.cluster.endpoints():
            try:
                for body in self.connect().subscribe(self.topic, channel, 2500).messages():
                    self.received[channel].append(int(body))
            except OSError:
                time.sleep(0.1)

    def __enter__(self):
        for pod, channel in itertools.product(self.cluster.pods.values(), self.received):
            connect(pod.address).command(f"SUB {self.topic} {channel}")
        self.began = time.monotonic()
        self.publisher.start()
        threading.Thread(target=self.consume, args=["live"], daemon=True).start()

    def __exit__(self, error, *_):
        assert error or self.publisher.is_alive()
        self.running = False
        self.publisher.join()
        if error:
            return
        seconds = time.monotonic() - self.began
        assert not self.refused, self.refused
        threading.Thread(target=self.consume, args=["backlog"], daemon=True).start()
        for channel, numbers in self.received.items():
            until(f"{channel} has all messages", lambda: len(numbers) >= self.sent and len(set(numbers)) == self.sent)
        twice = {channel: len(numbers) - self.sent for channel, numbers in self.received.items()}
        print(f"{self.topic}: {self.sent:,} messages at {self.sent / seconds:,.0f}/s, {self.retried} publishes retried,",
              f"none refused, none lost; repeated: {twice}")
