"""The client beside what else a process does: gevent, forks, signals, logging and its exit."""

import signal
import subprocess
import sys

import pytest
from conftest import QUEUE, TIMEOUT, Programs, received, until
from test_connecting import certificate

from bruit.testing import Node

GEVENT = """
import os, sys
from gevent import monkey
url, patched = sys.argv[1:]
if patched == "first":
    monkey.patch_all()
import asyncio, bruit, gevent, gevent.event

client = bruit.Client(url, ca_file="cert.pem", token=lambda: "", timeout=60)
seen, together = [], gevent.event.Event()

@bruit.worker("orders/billing", client=client, concurrency=120)
def handle(message):
    seen.append(asyncio._get_running_loop())  # Django refuses queries if there is one.
    if len(seen) == 120:
        together.set()
        os.kill(os.getpid(), 15)
    together.wait()

if patched == "after use":
    client.declare("orders/billing")
if patched != "first":
    monkey.patch_all()
gevent.joinall([gevent.spawn(client.publish, "orders", number) for number in range(120)], raise_error=True)
assert asyncio._get_running_loop() is None
handle.run()
assert seen == [None] * 120
"""


@pytest.mark.parametrize("patched", ["first", "after import", "after use"])
def test_greenlets_publish_and_work(programs: Programs, unused_address: str, patched: str) -> None:
    cert, key = certificate(programs, "DNS:localhost")
    with Node(f"--tls-cert={cert}", f"--tls-key={key}", f"--https-address={unused_address}") as node:
        programs.run(sys.executable, "-c", GEVENT, unused_address.replace("127.0.0.1", "https://localhost"), patched)
        assert received(node) == []
    assert "Traceback" not in programs.log()


GEVENT_FORK = """
from gevent import monkey
monkey.patch_all()
import os, time, bruit

seen = []
with bruit.worker("orders/billing", lease=600)(seen.append).running():
    time.sleep(0.1)
    if (child := os.fork()) == 0:
        for number in range(30):
            bruit.Client().publish("orders", number)
        os._exit(len(seen))
    assert os.waitpid(child, 0)[1] == 0
    while len(seen) < 30:
        time.sleep(0.01)
"""


def test_a_workers_greenlets_do_not_work_in_a_forked_child(bruit_node: Node, programs: Programs) -> None:
    programs.run(sys.executable, "-c", GEVENT_FORK)


EXITING = """
import asyncio, atexit, os, sys, threading
atexit.register(lambda: publish("atexit"))
import bruit

def publish(body):
    address = os.environ["BRUIT_NODE"].replace("127.0.0.1", "localhost")
    bruit.Client(address, token_file=os.devnull).publish("orders", body)
    asyncio.run(bruit.AsyncClient(address, token_file=os.devnull).publish("orders", body))

def refuse(*_):
    raise RuntimeError("can't create new thread at interpreter shutdown")

threading.Thread(target=lambda: (threading.main_thread().join(), publish("thread"))).start()
if sys.argv[1] == "as in 3.12":
    threading.Thread.start = sys.modules["_thread"].start_new_thread = refuse
"""


@pytest.mark.parametrize("threads", ["as they are", "as in 3.12"])
def test_an_exiting_process_publishes(bruit_node: Node, programs: Programs, threads: str) -> None:
    programs.run(sys.executable, "-c", EXITING, threads)
    assert programs.log() == ""
    assert [message.text() for message in received(bruit_node)] == ["thread"] * 2 + ["atexit"] * 2


LOGGING = """
import logging, time, bruit

class Mailer(logging.Handler):
    def emit(self, record):
        bruit.Client().publish("errors", record.getMessage())
        time.sleep(600)

logging.getLogger().addHandler(Mailer())
bruit.worker("orders/billing", max_attempts=1)(bruit.Message.json).run()
"""


def test_a_logging_handler_may_publish_and_be_slow(bruit_node: Node, programs: Programs) -> None:
    bruit_node.client.declare(QUEUE)
    bruit_node.client.publish_many("orders", ["no JSON"] * 3)
    programs.start(sys.executable, "-c", LOGGING)
    until(lambda: len(bruit_node.dead(QUEUE)) == 3)
    until(lambda: received(bruit_node, "errors/mail"))


CHILDREN = """
import multiprocessing, os, time, bruit

@bruit.worker("orders/billing")
def handle(message):
    for _ in range(10):
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[5])
        child.start()
        child.terminate()
        child.join()
        print(child.exitcode, flush=True)
    os.kill(os.getpid(), 15)

handle.run()
"""


def test_the_child_of_a_job_obeys_sigterm(bruit_node: Node, programs: Programs) -> None:
    bruit_node.client.publish("orders", "a")
    programs.run(sys.executable, "-Wignore::DeprecationWarning", "-c", CHILDREN)
    assert programs.log().split() == ["-15"] * 10


SIGNALLED = """
import asyncio, signal, sys, bruit

def earlier(*_):
    print("earlier")
    sys.exit(3)

@bruit.worker("orders/billing")
async def handle(message):
    signal.signal(signal.SIGINT, print)
    signal.raise_signal(signal.SIGTERM)
    signal.raise_signal(signal.SIGTERM)  # As `uv run` forwards it.
    await asyncio.sleep(1.2)
    print("done")

signal.signal(signal.SIGTERM, earlier)
handle.run()
assert (signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)) == (earlier, print)
"""


def test_a_forwarded_signal_counts_once_and_other_handlers_stay(bruit_node: Node, programs: Programs) -> None:
    bruit_node.client.publish("orders", "a")
    programs.run(sys.executable, "-c", SIGNALLED)
    assert programs.log().split() == ["done", "earlier"]


INIT = """
import os, time, bruit

@bruit.worker("orders/billing", stop_timeout=600)
def handle(message):
    assert os.getpid() == 1
    while True:
        os.kill(os.getpid(), 15)
        time.sleep(0.1)

handle.run()
"""


def test_a_second_signal_ends_pid_1(bruit_node: Node, programs: Programs) -> None:
    unshare = "unshare --map-root-user --pid --kill-child"
    if subprocess.call(f"{unshare} true", shell=True):
        pytest.skip("this needs user namespaces")
    bruit_node.client.publish("orders", "a")
    assert programs.start(*unshare.split(), sys.executable, "-c", INIT).wait(TIMEOUT) == 128 + signal.SIGTERM


TRACED = """
import sys
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider, export
trace.set_tracer_provider(TracerProvider())
trace.get_tracer_provider().add_span_processor(export.SimpleSpanProcessor(export.ConsoleSpanExporter()))
# Instrumentation would make a span of each request through one of these.
sys.modules.update(dict.fromkeys(["aiohttp", "http.client", "httpx", "urllib3"]))
import bruit

with bruit.worker("orders/billing")(print).running():
    pass
"""


def test_idle_pulls_make_no_spans(bruit_node: Node, programs: Programs) -> None:
    programs.run(sys.executable, "-c", TRACED)
    assert programs.log() == ""
