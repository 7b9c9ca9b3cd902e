"""What is particular to Python in a broadcast. The shared behaviours have restarts and gaps."""

import asyncio
import contextlib
import json
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import pytest
from conftest import TIMEOUT, Programs, until
from test_manual import MANUAL, examples

import bruit
from bruit.testing import Node

WORKERS = 2
TELL_PID = """
import os
@app.after_request
def tell_pid(response):
    response.headers["pid"] = os.getpid()
    return response
"""
UWSGI_APP = """
import os, sys, uwsgi, bruit
def note(what): os.write(1, f"<{{what}} in {{os.getpid()}}>\\n".encode())
def application(environ, start): return []
{before}
bruit.worker("prices", broadcast=True, on_reset=lambda: note("reset"))(lambda message: note(message.text())).start()
{after}
note(f"loaded with {{len(sys._current_frames())}} thread")
"""
UWSGI_SLOW_JOB = """
import os, time, bruit
def note(what): os.write(1, f"<{what} in {os.getpid()}>\\n".encode())
def await_stop():
    while not os.path.exists("stopping"): time.sleep(0.05)
@bruit.worker("orders/billing")
def bill(message): note("began"); await_stop(); time.sleep(2); note("finished")
bill.start()
def application(environ, start): note("request"); await_stop(); start("200 OK", []); return []
"""
UWSGI_JOBS = """
import os, sys, bruit
def note(what): os.write(1, f"<{what} in {os.getpid()}>\\n".encode())
def application(environ, start): return []
bruit.Client().publish("orders", "early")
bill = bruit.worker("orders/billing")(lambda message: note(f"{message.text()} {message.attempts}"))
bill.start()
bill.start()
note(f"loaded with {len(sys._current_frames())} thread")
"""
# Tracing libraries wrap `run`, so a thread outlives its work.
SLOW_THREAD_END = """
import threading, time
run = threading.Thread.run
threading.Thread.run = lambda self: (run(self), time.sleep(1))
"""
# A request that has returned may leave a lookup behind.
EARLIER_THREAD = "import time; bruit._threads.spawn(lambda: time.sleep(2))"
OWN_HOOK = "uwsgi.post_fork_hook = lambda: note('hook')"
DECORATED_HOOK = "import uwsgidecorators; uwsgidecorators.postfork(lambda: note('hook'))"
FORK_DURING_JOB = """
import os, threading, time, bruit
lock, has_begun, has_second = threading.Lock(), threading.Event(), threading.Event()

@bruit.worker("prices", broadcast=True)
def slow(message):
    with lock:
        (has_begun if message.json() == 1 else has_second).set()
        time.sleep(0.3)

slow.start()
bruit.Client().publish_many("prices", [1, 2])
has_begun.wait()
child = os.fork()
assert has_second.wait(60)
assert child == 0 or os.wait()[1] == 0
"""
FORKING_HANDLER = """
import os, threading, time, bruit
done = threading.Event()

@bruit.worker("prices", broadcast=True)
def fork(message):
    if os.fork() == 0:
        time.sleep(0.5)
        os._exit(threading.active_count())
    print("threads of the child:", os.waitstatus_to_exitcode(os.wait()[1]))
    done.set()

fork.start()
fork.start()
bruit.Client().publish("prices", 1)
done.wait()
"""


def channels(node: Node) -> list[str]:
    with urlopen(f"http://{node.address}/stats?format=json&topic=prices", timeout=TIMEOUT) as response:
        return [it["channel_name"] for topic in json.load(response)["topics"] or [] for it in topic["channels"]]


def change_price(address: str, price: bytes) -> None:
    """Return once each process of the manual's application serves it."""
    url, by_pid = f"http://{address}/prices/7", {}

    def all_have_it() -> bool:
        with urlopen(url, timeout=TIMEOUT) as response:
            by_pid[response.headers["pid"]] = response.read()
        return list(by_pid.values()) == [price] * WORKERS

    urlopen(Request(url, price, method="PUT"), timeout=TIMEOUT).close()
    until(all_have_it)


def start_uwsgi(programs: Programs, address: str, module: str, flags: str) -> subprocess.Popen[bytes]:
    words = [f"--http-socket={address}", f"--processes={WORKERS}", f"--virtualenv={sys.prefix}", f"--module={module}"]
    # Killing only its first process would leave the others behind.
    server = programs.start("setsid", str(Path(sys.executable).with_name("uwsgi")), *words, *shlex.split(flags))
    programs.callback(kill_group, server.pid)
    return server


def kill_group(leader: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(leader, signal.SIGKILL)


def noted(programs: Programs, what: str) -> list[int]:
    """The processes of `UWSGI_APP` that have said so."""
    return sorted(map(int, re.findall(rf"<{what} in (\d+)>", programs.log())))


def uwsgi_workers(programs: Programs) -> list[int]:
    return sorted(map(int, re.findall(r"uWSGI worker \d+ \((?:new )?pid: (\d+)(?:, cores: 1)?\)\n", programs.log())))


@pytest.mark.parametrize(
    ("flags", "prelude"),
    [
        ("", ""),
        ("--preload", ""),
        ("--preload", "import gevent.monkey"),
        ("--preload --worker-class=gevent", ""),
        ("--preload --worker-class=gevent", "import gevent.monkey; gevent.monkey.patch_all()"),
    ],
)
def test_the_manuals_cache_is_invalidated_in_each_worker_of_gunicorn(
    bruit_node: Node, programs: Programs, unused_address: str, flags: str, prelude: str
) -> None:
    [code] = examples("broadcast.md")
    (programs.folder / "prices.py").write_text(f"{prelude}\n{code}{TELL_PID}")
    words = [f"--workers={WORKERS}", f"--bind={unused_address}", f"--timeout={TIMEOUT}", "--no-control-socket"]
    server = programs.start(sys.executable, "-m", "gunicorn", *words, *flags.split(), "prices:app")
    until(lambda: len(channels(bruit_node)) == WORKERS + ("--preload" in flags))
    change_price(unused_address, b"10")
    change_price(unused_address, b"11")
    bruit_node.crash()
    change_price(unused_address, b"12")

    server.terminate()
    assert server.wait(TIMEOUT) == 0
    assert channels(bruit_node) == []
    assert "Traceback" not in programs.log()


@pytest.mark.parametrize("flags", ["", "--master", "--master --lazy-apps", "--master --py-call-uwsgi-fork-hooks"])
def test_the_manuals_cache_is_invalidated_in_each_worker_of_uwsgi(
    bruit_node: Node, programs: Programs, unused_address: str, flags: str
) -> None:
    [code] = examples("broadcast.md")
    (programs.folder / "prices.py").write_text(code + TELL_PID)
    start_uwsgi(programs, unused_address, "prices:app", flags)
    until(lambda: len(uwsgi_workers(programs)) == WORKERS and len(channels(bruit_node)) >= WORKERS)
    change_price(unused_address, b"10")
    change_price(unused_address, b"11")
    assert sorted(int(name.split(".")[2]) for name in channels(bruit_node)) == uwsgi_workers(programs)
    assert "Traceback" not in programs.log()


@pytest.mark.parametrize(("before", "after"), [(OWN_HOOK, ""), ("", OWN_HOOK), ("", DECORATED_HOOK)])
def test_uwsgis_master_has_no_thread_and_the_applications_hook_still_runs(
    bruit_node: Node, programs: Programs, unused_address: str, before: str, after: str
) -> None:
    (programs.folder / "app.py").write_text(UWSGI_APP.format(before=before, after=after))
    master = start_uwsgi(programs, unused_address, "app", "--master")
    until(lambda: noted(programs, r"loaded with \d+ thread"))
    assert noted(programs, "loaded with 1 thread") == [master.pid]
    until(lambda: len(noted(programs, "reset")) - 1 == len(uwsgi_workers(programs)) == WORKERS)
    assert noted(programs, "hook") == uwsgi_workers(programs)
    assert noted(programs, "reset") == sorted([master.pid, *uwsgi_workers(programs)])

    killed = uwsgi_workers(programs)[0]
    os.kill(killed, signal.SIGKILL)
    until(lambda: len(noted(programs, "reset")) - 1 == len(uwsgi_workers(programs)) == WORKERS + 1)
    bruit_node.client.publish("prices", "changed")
    until(lambda: noted(programs, "changed") == [pid for pid in uwsgi_workers(programs) if pid != killed])


@pytest.mark.parametrize("before", [SLOW_THREAD_END, EARLIER_THREAD], ids=["slow end", "earlier"])
def test_the_start_in_uwsgis_master_waits_until_its_threads_have_gone(
    bruit_node: Node, programs: Programs, unused_address: str, before: str
) -> None:
    (programs.folder / "app.py").write_text(UWSGI_APP.format(before=before, after=""))
    master = start_uwsgi(programs, unused_address, "app", "--master")
    until(lambda: noted(programs, r"loaded with \d+ thread"))
    assert noted(programs, "loaded with 1 thread") == [master.pid], programs.log()


def test_a_process_of_uwsgi_whose_start_fails_keeps_trying(
    bruit_node: Node, programs: Programs, unused_address: str
) -> None:
    # The first request of each serving process finds no token.
    before = """
import functools
tokens = [bruit.PermissionDeniedError("not yet")]
def token():
    if uwsgi.worker_id() and tokens: raise tokens.pop()
    return "any"
bruit._credentials.TOKEN_MAX_AGE = 0
bruit.worker = functools.partial(bruit.worker, client=bruit.Client(token=token))
"""
    (programs.folder / "app.py").write_text(UWSGI_APP.format(before=before, after=""))
    start_uwsgi(programs, unused_address, "app", "--master")
    until(lambda: len(noted(programs, "reset")) == 1 + WORKERS)
    assert programs.log().count("cannot start yet, and will keep trying") == WORKERS


def test_the_start_in_uwsgis_master_waits_for_on_reset(
    bruit_node: Node, programs: Programs, unused_address: str
) -> None:
    (programs.folder / "app.py").write_text(UWSGI_APP.format(before="", after="note('started')"))
    master = start_uwsgi(programs, unused_address, "app", "--master")
    until(lambda: noted(programs, "started"))
    assert re.findall(rf"<(\w+) in {master.pid}>", programs.log()) == ["reset", "started"]


@pytest.mark.parametrize("worker", ["'prices', broadcast=True", "'orders/billing'"])
@pytest.mark.parametrize("fail_fast", [True, False])
def test_the_start_in_uwsgis_master_fails_without_a_node(
    programs: Programs, unused_address: str, worker: str, fail_fast: bool
) -> None:
    (programs.folder / "app.py").write_text(
        f"import bruit\nbruit.worker({worker}, client=bruit.Client(timeout=1), fail_fast={fail_fast})(print).start()"
    )
    start_uwsgi(programs, str(programs.folder / "socket"), "app", "--master")
    until(lambda: uwsgi_workers(programs))
    assert ("UnavailableError" in programs.log()) == fail_fast


@pytest.mark.parametrize("flags", ["--master", "--master --py-call-uwsgi-fork-hooks", ""])
def test_one_process_of_uwsgi_runs_the_jobs_and_another_takes_over(
    bruit_node: Node, programs: Programs, unused_address: str, flags: str
) -> None:
    bruit_node.client.declare("orders/billing")
    (programs.folder / "app.py").write_text(UWSGI_JOBS)
    master = start_uwsgi(programs, unused_address, "app", flags)
    until(lambda: noted(programs, r"early \d") and len(uwsgi_workers(programs)) == WORKERS)
    assert noted(programs, "loaded with 1 thread") == [master.pid]
    [first] = noted(programs, "early 1")
    assert first in uwsgi_workers(programs)

    bruit_node.client.publish_many("orders", ["before"] * 200)
    until(lambda: len(noted(programs, "before 1")) == 200)
    assert set(noted(programs, "before 1")) == {first}

    os.kill(first, signal.SIGKILL)
    bruit_node.client.publish_many("orders", ["after"] * 200)
    # The dead process's last pull may have taken one.
    until(lambda: len(noted(programs, r"after \d")) >= 199)
    [second] = set(noted(programs, r"after \d"))
    assert second in uwsgi_workers(programs)


@pytest.mark.parametrize("flags", ["--cheap", "--mount /jobs=jobs.py"])
def test_uwsgis_master_runs_the_jobs_that_no_serving_process_would(
    bruit_node: Node, programs: Programs, unused_address: str, flags: str
) -> None:
    bruit_node.client.declare("orders/billing")
    (programs.folder / "jobs.py").write_text(UWSGI_JOBS)
    (programs.folder / "app.py").write_text(UWSGI_JOBS if flags == "--cheap" else "def application(*_): return []")
    master = start_uwsgi(programs, unused_address, "app", f"--master {flags}")
    until(lambda: noted(programs, r"early \d") == [master.pid])


def test_the_manuals_flag_lets_a_job_finish_while_uwsgi_serves_requests(
    bruit_node: Node, programs: Programs, unused_address: str
) -> None:
    bruit_node.client.declare("orders/billing")
    (programs.folder / "app.py").write_text(UWSGI_SLOW_JOB)
    [flags] = re.findall(r"(?m)^uwsgi .* (--master .*)", (MANUAL / "python.md").read_text())
    master = start_uwsgi(programs, unused_address, "app", flags)
    until(lambda: uwsgi_workers(programs))
    bruit_node.client.publish("orders", "slow")
    until(lambda: noted(programs, "began"))

    host, port = unused_address.split(":")
    with contextlib.ExitStack() as pages:
        for _ in range(4):
            pages.enter_context(socket.create_connection((host, int(port)))).sendall(b"GET / HTTP/1.0\r\n\r\n")
        until(lambda: len(noted(programs, "request")) == 4)
        master.terminate()
        until(lambda: "graceful shutdown triggered" in programs.log())
        (programs.folder / "stopping").touch()
        master.wait(TIMEOUT)
    assert noted(programs, "finished") == noted(programs, "began")
    assert "without waiting for running jobs" not in programs.log()


def test_a_job_worker_names_the_flag_that_uwsgi_lacks(
    bruit_node: Node, programs: Programs, unused_address: str
) -> None:
    (programs.folder / "app.py").write_text(UWSGI_SLOW_JOB)
    start_uwsgi(programs, unused_address, "app", "--master")
    until(lambda: "without waiting for running jobs: add --hook-master-start" in programs.log())


def test_a_mule_of_uwsgi_starts_no_worker(bruit_node: Node, programs: Programs, unused_address: str) -> None:
    (programs.folder / "app.py").write_text(UWSGI_APP.format(before="", after=""))
    (programs.folder / "mule.py").write_text("import app, time\napp.note('mule')\ntime.sleep(600)")
    start_uwsgi(programs, unused_address, "app", "--master --mule=mule.py")
    until(lambda: noted(programs, "mule"))
    assert noted(programs, "mule")[0] not in noted(programs, "reset")


def test_a_child_gets_no_locked_lock_and_goes_on_where_its_parent_was(bruit_node: Node, programs: Programs) -> None:
    programs.run(sys.executable, "-c", FORK_DURING_JOB)


def test_a_process_has_one_worker_and_the_child_of_a_handler_has_none(bruit_node: Node, programs: Programs) -> None:
    programs.run(sys.executable, "-c", FORKING_HANDLER)
    assert re.findall(r"threads of the child: (\d+)", programs.log()) == ["1"]


def test_any_host_makes_a_valid_name(bruit_node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: "Zoë's " + "x" * 60 + ".example")
    with bruit.worker("prices", broadcast=True, client=bruit_node.client)(print).running():
        assert channels(bruit_node)[0].startswith("broadcast.Zo--s-xxx")


def test_a_message_waits_until_the_cache_is_filled(bruit_node: Node) -> None:
    async def main() -> None:
        events: asyncio.Queue[str] = asyncio.Queue()

        async def fill() -> None:
            await bruit.AsyncClient().publish("prices", "changed")
            await asyncio.sleep(0.1)
            events.put_nowait("filled")

        @bruit.worker("prices", broadcast=True, on_reset=fill)
        async def forget(message: bruit.Message) -> None:
            events.put_nowait(message.text())

        async with forget.running():
            assert [events.get_nowait(), await asyncio.wait_for(events.get(), TIMEOUT)] == ["filled", "changed"]

    asyncio.run(main())


def test_a_reset_that_fails_is_repeated_and_one_that_hangs_holds_up_no_stop(bruit_node: Node) -> None:
    failures, hangs, may_end = [OSError("no database")], threading.Event(), threading.Event()

    def reset() -> None:
        if failures:
            raise failures.pop()
        hangs.set()
        may_end.wait()

    with bruit.worker("prices", broadcast=True, on_reset=reset)(print).running():
        assert hangs.wait(TIMEOUT)
    may_end.set()


def test_a_batch_waits_at_max_abandoned_until_a_handler_returns(
    bruit_node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    bodies: list[str] = []
    may_return = threading.Event()

    def publish() -> None:
        # Quick jobs make the batches grow.
        bruit_node.client.publish_many("prices", ["quick"] * 30 + ["hangs", "waits"])

    @bruit.worker("prices", broadcast=True, on_reset=publish, timeout=1, max_abandoned=1)
    def handle(message: bruit.Message) -> None:
        if message.text() != "quick":
            bodies.append(message.text())
            may_return.wait()

    with handle.running():
        until(lambda: "It has no other jobs left" in caplog.text)
        assert bodies == ["hangs"]
        may_return.set()
        until(lambda: "waits" in bodies)


def test_the_fixture_gives_each_worker_each_message_once(bruit_node: Node) -> None:
    messages: list[bruit.Message] = []
    workers = [bruit.worker("prices", broadcast=True)(messages.append) for _ in range(2)]
    for body in "ab":
        bruit_node.client.publish("prices", body)
        bruit_node.drain(*workers)
    assert [message.text() for message in messages] == ["a", "a", "b", "b"]


@pytest.mark.parametrize(
    ("queue", "options", "says"),
    [
        ("prices/web", {}, "write only TOPIC"),
        ("prices", {"max_attempts": 3}, r"cannot declare max_attempts: .* 'prices/broadcast\.\*' max-attempts="),
        ("prices", {"unclaimed": "1m"}, "use `bruit policy set 'prices' unclaimed=VALUE`"),
        ("prices", {"cron": "* * * * *"}, "choose one"),
        ("prices", {"on_reset": asyncio.sleep}, "needs an async handler"),
        ("prices/web", {"broadcast": False, "on_reset": print}, "needs broadcast=True"),
    ],
)
def test_options_that_make_no_sense_are_refused(queue: str, options: dict[str, Any], says: str) -> None:
    with pytest.raises(bruit.InvalidRequestError, match=says):
        bruit.worker(queue, **{"broadcast": True, **options})(print)
