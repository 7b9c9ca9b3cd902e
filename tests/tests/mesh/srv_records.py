"""SRV records, looked up by the rules of resolv.conf(5) at a name server that the test runs."""

import socket
import struct
import threading
from collections.abc import Callable
from typing import Optional

from harness import Case, Process, main_in_namespaces, request, until

A, SRV = 1, 33
SERVFAIL, NXDOMAIN = 2, 3
# The data of a record, an error code, or None for silence.
Zone = Callable[[str, int], Optional[object]]


def wire_name(name: str) -> bytes:
    return b"".join(struct.pack("B", len(label)) + label.encode() for label in [*name.split("."), ""])


def parse(query: bytes) -> tuple[str, int, bytes]:
    """Return the name and the type that are asked for, and the question's bytes."""
    labels, rest = [], query[12:]
    while length := rest[0]:
        labels.append(rest[1:1 + length].decode())
        rest = rest[1 + length:]
    name = ".".join(labels)
    return name, int.from_bytes(rest[1:3], "big"), wire_name(name) + rest[1:5]


class Records(Case):
    def setUp(self) -> None:
        super().setUp()
        self.seed = self.node(data="seed")
        self.asked: list[str] = []

    def mount(self, name: str, content: str) -> None:
        (self.dir / name).write_text(content)
        self.sh(f"mount --bind {name} /etc/{name}")
        self.addCleanup(self.sh, f"umount --lazy /etc/{name}")

    def serve(self, host: str, zone: Zone) -> None:
        family, kind, _, _, address = socket.getaddrinfo(host, 53, type=socket.SOCK_DGRAM)[0]
        server = socket.socket(family, kind)
        server.bind(address)

        def answer() -> None:
            with server:
                while True:
                    query, client = server.recvfrom(512)
                    if not query:
                        return
                    name, wanted, question = parse(query)
                    self.asked.append(name)
                    if (found := zone(name, wanted)) is None:
                        continue
                    code, data = (found, b"") if isinstance(found, int) else (0, found)
                    record = struct.pack(">HHHIH", 0xC00C, wanted, 1, 0, len(data)) + data if data else b""
                    head = query[:2] + struct.pack(">5H", 0x8180 | code, 1, bool(data), 0, 0)
                    server.sendto(head + question + record, client)

        thread = threading.Thread(target=answer, daemon=True)
        thread.start()
        self.addCleanup(thread.join)
        self.addCleanup(server.sendto, b"", address)

    def zone(self, service: str, otherwise: Zone = lambda *_: NXDOMAIN, target: str = "seed.test") -> Zone:
        """A zone in which `service` leads to the seed."""
        port = int(self.seed.address("gossip").split(":")[1])
        records = {(service, SRV): struct.pack(">3H", 0, 0, port) + wire_name(target), ("seed.test", A): bytes([127, 0, 0, 1])}
        return lambda name, kind: records.get((name, kind), 0 if name == "seed.test" else otherwise(name, kind))

    def joining(self, service: str) -> Process:
        return self.node(f"--join=dns+srv://{service}")

    def joins(self, service: str) -> None:
        address = self.joining(service).address()
        until("it has joined", lambda: len(request(address, "/mesh/members")[1]["members"]) == 2)

    def test_a_name_with_fewer_dots_than_ndots_is_searched_first(self) -> None:
        self.mount("resolv.conf", "nameserver 127.0.0.1\nsearch cluster.test\noptions ndots:5\n")
        self.serve("127.0.0.1", self.zone("_gossip._udp.mesh.cluster.test"))
        self.joins("_gossip._udp.mesh")
        self.assertNotIn("_gossip._udp.mesh", self.asked)

    def test_the_search_goes_on_after_a_name_without_an_answer(self) -> None:
        self.mount("resolv.conf", "nameserver 127.0.0.1\nsearch cluster.test\n")
        self.serve("127.0.0.1", self.zone("_gossip._udp.mesh.cluster.test", lambda *_: None))
        self.joins("_gossip._udp.mesh")
        self.assertEqual(self.asked[0], "_gossip._udp.mesh")

    def test_a_wildcard_in_a_search_domain_does_not_capture_a_target(self) -> None:
        self.mount("resolv.conf", "nameserver 127.0.0.1\nsearch wild.test\noptions ndots:5\n")
        self.serve("127.0.0.1", self.zone("_gossip._udp.test", lambda _, kind: bytes([127, 0, 0, 99]) if kind == A else 0))
        self.joins("_gossip._udp.test")

    def test_a_target_may_be_in_the_hosts_file(self) -> None:
        self.mount("resolv.conf", "nameserver 127.0.0.1\n")
        self.mount("hosts", "127.0.0.1 listed.test\n")
        self.serve("127.0.0.1", self.zone("_gossip._udp.test", target="listed.test"))
        self.joins("_gossip._udp.test")

    def test_a_link_local_name_server_keeps_its_zone(self) -> None:
        self.sh("ip address add fe80::53/64 dev lo nodad")
        self.mount("resolv.conf", "nameserver fe80::53%lo\n")
        self.serve("fe80::53%lo", self.zone("_gossip._udp.test"))
        self.joins("_gossip._udp.test")

    def test_a_failing_server_is_not_taken_for_a_name_without_records(self) -> None:
        self.mount("resolv.conf", "nameserver 127.0.0.1\n")
        self.serve("127.0.0.1", lambda *_: SERVFAIL)
        self.assertIn("SERVFAIL", self.joining("_gossip._udp.test").says("cannot read the nodes.*\n")[0])


main_in_namespaces()
