"""Translates the command lines of against, compare, others and versus, which are links to benches/throughput.

Each function reads its flags into throughput's `options`, and returns the pairs of workload and server to measure.
"""

from __future__ import annotations

import itertools
import subprocess
from argparse import ArgumentParser, Namespace
from pathlib import Path

from harness import ROOT, TARGET, scaled

Cells = list[tuple[str, str]]


def against(parser: ArgumentParser, options: Namespace) -> Cells:
    rows = {
        "one-copy": ("mpub_pipelined", "bruit-1-copy"),
        "two-copies": ("mpub_pipelined", "bruit-2-copies"),
        "lone-one-copy": ("pub1", "bruit-1-copy"),
        "lone-two-copies": ("pub1", "bruit-2-copies"),
        "direct": ("flow_pipelined", "bruit"),
        "relayed": ("flow_pipelined", "bruit-1-copy"),
        "os": ("mpub100", "bruit-os"),
        "failover": ("failover", "bruit-2-copies"),
    }
    parser.add_argument("beside", nargs="?", metavar="OTHER_BINARY")
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--rows", nargs="+", choices=rows, default=list(rows))
    parser.add_argument("--backlog", type=int)
    parser.parse_args(namespace=options)
    if options.quick:
        options.rounds = 1
    return [rows[row] for row in options.rows]


def compare(parser: ArgumentParser, options: Namespace) -> Cells:
    servers = ["bruit", "bruit-os", "redis", "redis-default", "valkey", "valkey-default", "null"]
    rows = {
        "mpub200": ["bruit", "null"],
        **dict.fromkeys(["pub100", "pub256", "pub1"], servers),
        "pub100_each": ["bruit", "redis", "null"],
        "memory": ["bruit", "redis", "valkey"],
        **dict.fromkeys(["drain", "flow1", "flow4", "e2e1k", "e2e20k", "idle", "restart"], ["bruit"]),
    }
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--rows", type=lambda text: text.split(","), default=list(rows), help=",".join(rows))
    parser.add_argument("--servers", type=lambda text: text.split(","), help=",".join(servers))
    parser.add_argument("--bruit", help="without it, this tree is built")
    parser.add_argument("--out", type=Path)
    parser.add_argument("--dir", type=Path)
    vars(options).update(servers=servers, bruit=None, out=TARGET / "bench", backlog=10_000_000, seconds=2)
    parser.parse_args(namespace=options)
    if unknown := set(options.rows) - set(rows) | set(options.servers) - set(servers):
        parser.error(f"unknown: {', '.join(sorted(unknown))}")

    options.dir = options.dir or options.out / "data"
    if not options.bruit:
        subprocess.run(["cargo", "build", "--profile", "dist", "--locked", "-p", "bruit"], cwd=ROOT, check=True)
        options.bruit = str(TARGET / "dist/bruit")
    return [(row, server) for row in options.rows for server in rows[row] if server in options.servers]


def others(parser: ArgumentParser, options: Namespace) -> Cells:
    parser.add_argument("--seconds", type=int)
    vars(options).update(rounds=scaled(3, 1), seconds=5)
    parser.parse_args(namespace=options)
    return [("pub200", "bruit-2-copies"), ("pub200", "rabbitmq-quorum"), *(("sub100", it) for it in ("bruit", "redis", "valkey", "rabbitmq"))]


def versus(parser: ArgumentParser, options: Namespace) -> Cells:
    work = {
        "idle": ["idle_node"], "lone": ["pub1", "sub1"], "bulk": ["pub200", "mpub200", "drain"], "connections": ["connections"],
        "flow": ["flow"], "e2e": ["e2e2k"], "large": ["pub_large", "drain_large"],
    }  # fmt: skip
    renamed = {"bruit1": "bruit", "bruit2": "bruit-2-copies", "bruit3": "bruit-3-copies"}
    usual = ["bruit2", "bruit3", "jetstream-synced", "jetstream", "bruit1", "nsqd-memory"]
    parser.add_argument("--nats-server", metavar="PATH")
    parser.add_argument("--nsqd", metavar="PATH")
    parser.add_argument("--seconds", type=float)
    parser.add_argument("--work", nargs="+", choices=work)
    parser.add_argument("--systems", nargs="+", choices=[*usual, "nsqd", "nsqd-synced"], default=usual)
    vars(options).update(work=list(work), seconds=0.6)
    parser.parse_args(namespace=options)
    return list(itertools.product((row for key in options.work for row in work[key]), (renamed.get(it, it) for it in options.systems)))


FORMER = {command.__name__: command for command in (against, compare, others, versus)}
