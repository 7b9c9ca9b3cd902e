"""A consumer of orders/billing for `bruit dev --chaos`. Usage: worker.py KIND [HEARTBEAT_SECONDS]

KIND is one of CORRECT, or plants one of BUGS. With a heartbeat of 0, it sends no IDENTIFY.
"""

import json
import os
import signal
import socket
import struct
import sys
import threading
import time
from collections.abc import Iterator

CORRECT = {
    "correct": "remembers each order's number",
    "idempotent": "remembers nothing, because its work may be done twice",
    "keep-alive": "has no timeout, and lets the kernel find a dead host",
}
BUGS = {
    "forgets": "forgets what it has done when it reconnects",
    "skips": "skips every message with attempts > 1",
    "idles": "finishes everything and does nothing",
    "no-timeout": "has no timeout for a silent node",
    "by-id": "remembers ids, not orders",
    "gives-up": "gives up when a connection is refused",
    "deaf": "never answers heartbeats",
    "one-recv": "assumes that one recv returns whole frames",
    "early": "finishes before it works",
}
MESSAGE = 2


class Worker:
    def __init__(self, kind: str, heartbeat: int, log: int) -> None:
        self.kind, self.heartbeat, self.log = kind, heartbeat, log
        # The log is its database too, so that it survives `kill program`.
        self.done = {line.split()[-1] for line in os.read(log, 1 << 30).decode().splitlines()}

    def run(self) -> None:
        host, port = os.environ["NSQD_TCP_ADDRESS"].rsplit(":", 1)
        while True:
            try:
                with socket.create_connection((host, int(port))) as node:
                    self.consume(node)
            except ConnectionRefusedError:
                if self.kind == "gives-up":
                    signal.pause()
            except OSError:
                pass
            if self.kind == "forgets":
                self.done.clear()
            time.sleep(0.3)

    def consume(self, node: socket.socket) -> None:
        if self.kind == "keep-alive":
            node.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            node.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 2)
            node.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 2)
        elif self.kind != "no-timeout":
            node.settimeout(2 * (self.heartbeat or 30) + 1)

        identity = json.dumps({"heartbeat_interval": self.heartbeat * 1000}).encode()
        identify = b"IDENTIFY\n" + struct.pack(">I", len(identity)) + identity if self.heartbeat else b""
        node.sendall(b"  V2" + identify + b"SUB orders billing\nRDY 25\n")

        for frame_type, data in self.frames(node):
            if frame_type == MESSAGE:
                attempts, message_id = struct.unpack_from(">8xH16s", data)
                self.handle(message_id.decode(), attempts, str(json.loads(data[26:])["number"]))
                node.sendall(b"FIN " + message_id + b"\n")
            elif data == b"_heartbeat_" and self.kind != "deaf":
                node.sendall(b"NOP\n")

    def frames(self, node: socket.socket) -> Iterator[tuple[int, bytes]]:
        unread = b""
        while received := node.recv(1 << 16):
            unread += received
            while len(unread) >= (end := 4 + int.from_bytes(unread[:4], "big")):
                yield int.from_bytes(unread[4:8], "big"), unread[8:end]
                unread = unread[end:]
            if unread and self.kind == "one-recv":
                raise ConnectionError("a short frame")

    def handle(self, message_id: str, attempts: int, order: str) -> None:
        key = message_id if self.kind == "by-id" else order
        if self.kind == "idempotent":
            self.charge(message_id, "idempotent")
        elif key in self.done or self.kind == "idles" or (self.kind == "skips" and attempts > 1):
            return
        elif self.kind == "early":
            threading.Timer(0.5, self.charge, [message_id, key]).start()
        else:
            self.charge(message_id, key)
        self.done.add(key)

    def charge(self, message_id: str, key: str) -> None:
        os.write(self.log, f"orders/billing {message_id} {key}\n".encode())


if __name__ == "__main__":
    kind, heartbeat = sys.argv[1], int(sys.argv[2]) if sys.argv[2:] else 2
    if kind not in CORRECT | BUGS:
        sys.exit(__doc__)
    # Exiting waits for the work that is under way.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    Worker(kind, heartbeat, os.open(os.environ["CHAOS_DONE_FILE"], os.O_RDWR | os.O_APPEND)).run()
