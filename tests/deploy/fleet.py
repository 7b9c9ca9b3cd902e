"""The manual's recipe for an autoscaled fleet, as printed, under Prometheus with the shipped rules.

Only its paths are moved into a scratch folder. SCALE_INS and PAUSE, in seconds between two of them, make the run longer.
"""

import contextlib
import itertools
import json
import os
import re
import socket
import struct
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass

from chart import ROOT
from harness import BRUIT, WORK_TIMEOUT, Case, Process, main_in_namespaces, request, until

SCALE_INS, PAUSE = int(os.environ.get("SCALE_INS", "4")), float(os.environ.get("PAUSE", "0"))
PAGE = (ROOT / "node/manual/deploying.md").read_text()
RECIPE = PAGE.split("\n## A fleet with autoscaled hosts")[1].split("\n### Without permanent nodes")[0]
FILES, EVERY_HOST, PERMANENT, AUTOSCALED, PROMETHEUS, CHECK = re.findall(r"```(?:sh|toml|yaml)\n(.*?)```", RECIPE, re.DOTALL)
# The fleet has dead letters, so this one has to fire.
OF_THE_APPLICATION = {"BruitDeadLetters"}
OF_PERMANENT_NODES = {"BruitUnreachable", "BruitNodeDown", "BruitFewerNodes"}


@dataclass
class Host:
    address: str
    inside: list[str]
    node: Process


class Fleet(Case):
    def setUp(self) -> None:
        super().setUp()
        self.bin = {"PATH": f"{self.link('bruit').parent}:{os.environ['PATH']}"}
        self.call("sh", "-ec", FILES, **self.bin)
        self.sh("ip address add 10.0.0.254/24 dev lan; echo nameserver 127.0.0.1 > resolv.conf; mount --bind resolv.conf /etc/resolv.conf")
        self.hosts: list[Host] = []
        self.numbers = itertools.count(1)
        threading.Thread(target=self.serve_names, daemon=True).start()

    def here(self, text: str, data: str = "") -> str:
        text = text.replace("/usr/share/bruit", str(ROOT / "node/deploy/chart/monitoring"))
        return re.sub("/etc/(bruit|prometheus)", str(self.dir), text).replace("/var/lib/bruit", data)

    def serve_names(self) -> None:
        """Answer every question of DNS with the addresses of the hosts."""
        with socket.socket(type=socket.SOCK_DGRAM) as server:
            server.bind(("127.0.0.1", 53))
            while True:
                query, asker = server.recvfrom(4096)
                question = query[12:query.index(0, 12) + 5]
                records = [struct.pack("!3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(host.address) for host in list(self.hosts)]
                server.sendto(query[:2] + struct.pack("!5H", 0x8180, 1, len(records), 0, 0) + question + b"".join(records), asker)

    def add(self, settings: str) -> Host:
        number = next(self.numbers)
        name, address = f"host{number}", f"10.0.0.{number}"
        inside = self.host(name, lifetime=WORK_TIMEOUT + SCALE_INS * PAUSE * 2)
        self.sh(f"ip address add {address}/24 dev eth0; ip link set eth0 up", inside)
        (self.dir / f"{name}.toml").write_text(self.here(EVERY_HOST + settings, data=name))
        node = self.start(*inside, BRUIT, "serve", f"--config={name}.toml", BRUIT_MIN_FREE_DISK="0")
        self.hosts.append(Host(address, inside, node))
        node.says("HTTP: listening")
        return self.hosts[-1]

    def on(self, host: Host, script: str, token: str = "app") -> str:
        return self.call(*host.inside, "sh", "-ec", script, BRUIT_TOKEN=(self.dir / f"{token}.token").read_text().strip(), **self.bin)

    def query(self, expression: str) -> list[dict]:
        with contextlib.suppress(OSError):
            status, answer = request("127.0.0.1:9090", f"/api/v1/query?query={expression}")
            if status == 200:
                return [it["metric"] for it in (json.loads(answer) if isinstance(answer, str) else answer)["data"]["result"]]
        return []

    def alerts(self, state: str) -> set[str]:
        """The alerts that have been in this state at any time."""
        return {it["alertname"] for it in self.query(f'max_over_time(ALERTS{{alertstate=~"{state}"}}[1d])')}

    def wait_until_scraped(self) -> None:
        wanted = {f"{host.address}:4152" for host in self.hosts}
        until("all hosts are scraped", lambda: wanted <= {it["instance"] for it in self.query("up==1")})

    def work(self, host: Host) -> Iterator[str]:
        """Leave a backlog, a scheduled message and a dead letter on a host. Yields the bodies."""
        waiting, scheduled, dead = ([f"{kind}-{host.address}-{n}" for n in range(count)] for kind, count in zip("wsd", [50, 1, 1]))
        self.on(host, f"""bruit health ready --wait
            bruit pub orders {" ".join(waiting)}; bruit pub reminders --defer 50m {scheduled[0]}; bruit pub broken {dead[0]}""")
        until("it is a dead letter", lambda: dead[0] in self.on(host, "bruit peek broken/billing.dead -n 100 || true"))
        yield from [*waiting, *scheduled, *dead]

    def test_scale_ins_lose_nothing_and_raise_no_alert_and_a_lost_permanent_node_does(self) -> None:
        permanent = [self.add(PERMANENT.replace('"a"', f'"{zone}"')) for zone in "abc"]
        self.on(permanent[0], """bruit health ready --wait
                                 for topic in orders reminders broken; do bruit channel create $topic billing; done
                                 bruit policy set broken/billing expire='1s dead'""")
        consumer = self.start(*permanent[1].inside, BRUIT, "tail", "orders", "--channel=billing", "--token-file=app.token")
        # Rules that wait for minutes are judged by their first state, so the test need not wait.
        (self.dir / "prometheus.yml").write_text(self.here(PROMETHEUS) + "global: {scrape_interval: 5s, evaluation_interval: 2s}")
        self.start("prometheus", "--web.listen-address=127.0.0.1:9090")

        published, running = set(), [self.add(AUTOSCALED)]
        for number in range(SCALE_INS):
            running.append(self.add(AUTOSCALED))
            host = running.pop(0)
            published.update(self.work(host))
            if number == 0 or PAUSE:
                self.wait_until_scraped()
            time.sleep(PAUSE)
            if number % 2:
                self.assertEqual(host.node.stop(), 0)
            else:
                self.sh("ip link set eth0 down", host.inside)
                host.node.crash()
            self.hosts.remove(host)

        def found() -> set[str]:
            # The response is partial until a replica has taken over from the host that has just crashed.
            kept = self.on(permanent[2], "for queue in broken/billing.dead reminders/billing; do bruit peek $queue -n 100 || [ $? = 4 ]; done")
            return set(re.findall(r"[wsd]-[\d.]+-\d+", consumer.log() + kept))

        until("no message is missing", lambda: found() == published, every=1)
        self.assertIn("host1", self.on(running[0], self.here(CHECK)))
        until("the dead letters are noticed", lambda: self.alerts(".*") >= OF_THE_APPLICATION)
        self.assertEqual(self.alerts(".*") & OF_PERMANENT_NODES, set())
        self.assertEqual(self.alerts("firing") - OF_THE_APPLICATION, set())
        print(f"{len(published)} messages found after {SCALE_INS} scale-ins; fired: {self.alerts('firing')}; ever pending: {self.alerts('.*')}")

        permanent[0].node.crash()
        until("the permanent node is missed", lambda: self.alerts(".*") >= OF_PERMANENT_NODES)


main_in_namespaces()
