"""Numbered messages at 2,000 a second through a Service, and a check that all of them arrive."""

import itertools
import random
import socket
import struct
import threading
import time

from shell import until

RATE = 2000


class Connection:
    def __init__(self, address):
        self.socket = socket.create_connection((address, 4150), timeout=45)
        self.input = self.socket.makefile("rb")
        self.socket.sendall(b"  V2")

    def frame(self):
        head = self.input.read(8)
        size, kind = struct.unpack(">II", head) if len(head) == 8 else (4, 1)
        data = self.input.read(size - 4)
        if kind == 1 or len(data) < size - 4:
            raise ConnectionError(data)
        if data != b"_heartbeat_":
            return data
        self.socket.sendall(b"NOP\n")
        return self.frame()

    def publish(self, topic, numbers):
        body = struct.pack(">I", len(numbers)) + b"".join(struct.pack(">I", 200) + b"%200d" % number for number in numbers)
        self.socket.sendall(f"MPUB {topic}\n".encode() + struct.pack(">I", len(body)) + body)
        assert self.frame() == b"OK"


class Load:
    """Publishes during a `with` block. The channel `live` is consumed meanwhile, and `backlog` afterwards."""

    def __init__(self, cluster, topic):
        self.cluster, self.topic = cluster, topic
        self.sent, self.retried, self.refused, self.running = 0, 0, [], True
        self.received = {"live": [], "backlog": []}
        self.publisher = threading.Thread(target=self.publish, daemon=True)

    def connect(self):
        return Connection(random.choice(self.cluster.endpoints()))

    def publish(self):
        connections = [Connection(address) for address in self.cluster.endpoints()]
        for turn in itertools.takewhile(lambda _: self.running, itertools.cycle(range(len(connections)))):
            time.sleep(0.01)
            numbers = range(self.sent, min(int((time.monotonic() - self.began) * RATE), self.sent + RATE))
            try:
                connections[turn].publish(self.topic, numbers)
            except OSError:
                self.retried += 1
                try:
                    connections[turn] = self.connect()
                    connections[turn].publish(self.topic, numbers)
                except OSError as error:
                    self.refused.append(error)
            self.sent = numbers.stop

    def consume(self, channel):
        while self.cluster.endpoints():
            try:
                connection = self.connect()
                connection.socket.sendall(f"SUB {self.topic} {channel}\nRDY 2500\n".encode())
                connection.frame()
                while message := connection.frame():
                    self.received[channel].append(int(message[26:]))
                    connection.socket.sendall(b"FIN " + message[10:26] + b"\n")
            except OSError:
                time.sleep(0.1)

    def __enter__(self):
        for pod, channel in itertools.product(self.cluster.pods.values(), self.received):
            connection = Connection(pod.address)
            connection.socket.sendall(f"SUB {self.topic} {channel}\n".encode())
            connection.frame()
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
