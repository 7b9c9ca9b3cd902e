"""Under `bruit dev --chaos`, workers meet the same faults over SQS, push and NSQ, and have 30 s to stop.

The runs of a test mostly wait, so they go side by side.
"""

from __future__ import annotations

import json
import re
import sys
import tempfile
import unittest
from pathlib import Path
from types import SimpleNamespace

from harness import BRUIT, LIBRARIES, WORK_TIMEOUT, Case, Process, reserved_port

BOTO3 = LIBRARIES / "sqs/bin/python"
WORKER = Path(__file__).resolve().with_name("protocol_worker.py")
QUERY_PROTOCOL = str(LIBRARIES / "sqs/query")
LOAD = 'topics.orders.channels = ["billing"]\nproducers.shop = { topic = "orders", rate = "4/s" }\n'
FIFO_LOAD = """topics."orders.fifo".channels = ["sqs"]
producers.shop = { topic = "orders.fifo", rate = "4/s", protocol = "sqs" }
"""
# Seconds for which a stop of `jobs` waits for interrupted jobs.
RETRY_WAIT = 3
POLLER = """
import json, os, signal, urllib.request
def sqs(action, **fields):
    body = json.dumps({"QueueUrl": "/000000000000/orders/billing", **fields}).encode()
    headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}
    return json.load(urllib.request.urlopen(urllib.request.Request(os.environ["AWS_ENDPOINT_URL_SQS"], body, headers)))
def poll(seconds):
    for message in sqs("ReceiveMessage", WaitTimeSeconds=seconds, VisibilityTimeout=10).get("Messages", []):
        table.append(message["MessageId"])
        sqs("DeleteMessage", ReceiptHandle=message["ReceiptHandle"])
table, signals = [], []
signal.signal(signal.SIGTERM, lambda *_: signals.append(1))
"""
# It outlasts a broken connection, but not its node, which is the last one.
FRAIL = """
import http.client
os.environ["AWS_ENDPOINT_URL_SQS"] = "http://" + os.environ["BRUIT_NODES"].split(",")[-1]
while not signals:
    try:
        poll(1)
    except (OSError, http.client.HTTPException) as error:
        if isinstance(getattr(error, "reason", None), ConnectionRefusedError):
            raise
"""
SENDER = """
import boto3, os, time
endpoint = os.environ["AWS_ENDPOINT_URL_SQS"]
sqs = boto3.client("sqs", "local", endpoint_url=endpoint, aws_access_key_id="x", aws_secret_access_key="x")
url = sqs.create_queue(QueueName="q")["QueueUrl"]
for sent in range(1, 100):
    answer = sqs.send_message_batch(QueueUrl=url, Entries=[{"Id": "a", "MessageBody": str(sent)}])
    if answer["ResponseMetadata"]["RetryAttempts"]:
        break
    time.sleep(0.2)
bodies = []
while bodies.count(str(sent)) < 2:
    for message in sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]:
        bodies.append(message["Body"])
        sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
print("stored twice")
"""
BATCHER = """
import boto3, os, time
endpoint = os.environ["AWS_ENDPOINT_URL_SQS"]
sqs = boto3.client("sqs", "local", endpoint_url=endpoint, aws_access_key_id="x", aws_secret_access_key="x")
url = sqs.create_queue(QueueName="q")["QueueUrl"]
for sent in range(100):
    answer = sqs.send_message_batch(QueueUrl=url, Entries=[{"Id": it, "MessageBody": f"{it}{sent}"} for it in "ab"])
    if answer.get("Failed"):
        break
    time.sleep(0.05)
[failed] = answer["Failed"]
stored = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]["ApproximateNumberOfMessages"]
print(answer["Successful"][0]["Id"], failed["Id"], failed["Code"], failed["SenderFault"], int(stored) % 2)
"""


def plan(length: str, *faults: str) -> str:
    return f'length = "{length}"\nsettle = "60s"\nfaults = {json.dumps(faults)}\n'


class Runs(Case):
    def begin(self, text: str, *program: str | Path, check: str = "", **env: str) -> Process:
        path = Path(tempfile.mkdtemp(dir=self.dir), "plan.toml")
        path.write_text(text)
        flags = [f"--check={check}"] if check else []
        return self.start(BRUIT, "dev", f"--chaos={path}", *flags, "--", *program, AWS_EC2_METADATA_DISABLED="true", **env)

    def work(self, faults: str, way: str, kind: str, **env: str) -> Process:
        text = faults + (FIFO_LOAD if way == "fifo" else LOAD)
        if way == "push":
            way = str(reserved_port())
            text += f'settings.push = "orders/billing=http://127.0.0.1:{way}/"\n'
        return self.begin(text, BOTO3, "-B", WORKER, way, kind, **env)

    def ends(self, run: Process, code: int, pattern: str) -> str:
        self.assertEqual(run.wait(WORK_TIMEOUT), code, run.log())
        self.assertRegex(run.log(), pattern)
        return run.log()


class Faults(Runs):
    def test_a_disconnect_loses_an_ack_or_an_ok_but_no_confirmed_delete_of_a_fifo_queue(self) -> None:
        faults = plan("6s", "1s disconnect consumers", "3s disconnect consumers")
        forgetful = [self.work(faults, "push", "nowhere")]
        for sdk in ["", QUERY_PROTOCOL]:
            forgetful += [self.work(faults, way, "nowhere", PYTHONPATH=sdk) for way in ["sqs", "sqs-batch"]]
        fifo = self.work(faults, "fifo", "nowhere")
        sender = self.begin(plan("1m", "2s disconnect producers", "9s disconnect producers"), BOTO3, "-c", SENDER)

        for run in forgetful:
            self.ends(run, 5, "(?s)\ntested: [^\n]*redelivery.*worked on twice")
        self.ends(fifo, 0, "passed")
        self.ends(sender, 0, "stored twice")

    def test_a_kill_comes_between_the_work_and_its_ack(self) -> None:
        faults = plan("8s", "3s kill program")
        ways = ["sqs", "fifo", "push", "nsq"]
        runs = [(self.work(faults, way, "in-memory"), self.work(faults, way, "stored")) for way in ways]
        for wrong, right in runs:
            self.ends(wrong, 5, "worked on twice.*stopped in between")
            self.ends(right, 0, "\ntested: .*repeat after restart")

    def test_an_sdk_is_told_of_a_failed_entry_that_is_not_stored(self) -> None:
        for sdk in ["", QUERY_PROTOCOL]:
            self.ends(self.begin('faults = "jobs"', BOTO3, "-c", BATCHER, PYTHONPATH=sdk), 0, "a b InternalError False 1")

    def test_a_log_that_is_written_at_each_exit_counts_once(self) -> None:
        program = """
while not signals:
    poll(1)
    open("table", "a").writelines(f"orders/billing {it}\\n" for it in table)
    table.clear()
open(os.environ["CHAOS_DONE_FILE"], "a").writelines(set(open("table")))
"""
        self.ends(self.begin(plan("5s", "2s restart program") + LOAD, sys.executable, "-c", POLLER + program), 0, "passed")

    def test_a_sidecar_learns_no_port_that_leads_past_the_faults(self) -> None:
        program = """
import json, os, urllib.request
named = json.load(urllib.request.urlopen(f"http://{os.environ['BRUIT_NODE']}/mesh/entrances"))
ports = {str(it["http_port"]) for it in [named["node"], *named["others"]]}
print("other ports:", ports - {it.split(":")[-1] for it in os.environ["BRUIT_NODES"].split(",")} or "none")
"""
        self.ends(self.begin(plan("1s"), sys.executable, "-c", program), 5, "other ports: none")


class Waits(Runs):
    def test_kills_wait_for_a_start_and_the_end_waits_for_a_stop(self) -> None:
        nsq, push = (self.work('faults = "jobs"\n', way, "stored", START_SECONDS="3") for way in ["nsq", "push"])
        written = self.work(plan("3s", "jobs", "2s kill n2"), "nsq", "stored")

        def polling(script: str) -> Process:
            return self.begin(plan("1s") + LOAD, sys.executable, "-c", POLLER + script)

        logs_twice = "open(os.environ['CHAOS_DONE_FILE'], 'a').writelines(f'orders/billing {it}\\n' for it in table * 2)"
        logs_at_exit = polling(f"while not signals: poll(20)\n{logs_twice}")
        slow = polling("while not signals: poll(20)\nsignal.pause()")
        deaf = polling("while True: poll(5)")
        jobs = 'faults = "jobs"\n' + LOAD
        frail = self.begin(jobs, sys.executable, "-c", POLLER + FRAIL)

        starts = [word for stop in ["kill", "restart"] * 2 + ["kill"] * 2 for word in ("starting", "started", stop)]
        for run, node in [(nsq, "n3"), (push, r"n\d")]:
            said = self.ends(run, 0, f"kill {node} for 1s")
            self.assertEqual(re.findall(r"(?m)(?:^|\d  )(starting|started|kill|restart)(?! program is skipped)", said), starts)
        self.ends(written, 0, "kill n2")
        self.assertNotIn("was killed", self.ends(logs_at_exit, 5, "worked on twice"))
        self.ends(slow, 0, "did not exit in time after SIGTERM, and was killed after 30 s")
        self.ends(deaf, 5, "ignored SIGTERM")
        self.ends(frail, 1, "kill n3 for 1s")

    def test_a_deploy_reaches_the_worker_behind_any_launcher_and_spares_its_pool(self) -> None:
        program = """
import multiprocessing, time
child = multiprocessing.get_context("fork").Process(target=signal.pause, daemon=True)
child.start()
while not signals:
    try:
        poll(1)
    except Exception:
        time.sleep(0.1)
time.sleep(0.3)
print("its child has", "stayed" if child.is_alive() else "gone", flush=True)
"""
        shell = ["sh", "-c", '"$@"; exit', "sh"]
        # `npm start` has a shell between itself and the worker. The last launcher waits, and passes no signal on.
        launchers = [shell, shell * 2, ["sh", "-c", 'trap : TERM; "$@"; exit', "sh"]]
        runs = [self.begin('faults = "jobs"\n' + LOAD, *it, sys.executable, "-c", POLLER + program) for it in launchers]
        for run in runs:
            during_faults = self.ends(run, 0, "passed").partition("the faults are over")[0]
            self.assertEqual(during_faults.count("its child has stayed"), 2, run.log())

    def test_a_stop_waits_for_the_jobs_that_the_last_one_has_interrupted(self) -> None:
        program = """
import threading, time
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
log = os.open("log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
def note(event, job="-"):
    os.write(log, f"{time.monotonic()} {event} {job}\\n".encode())
def work(message):
    if f"done {message['MessageId']}" not in open("log").read():
        note("begun", message["MessageId"])
        # A retry lasts until the next stop is due.
        time.sleep(0.1 if message["Attributes"]["ApproximateReceiveCount"] == "1" else 1.2)
        note("done", message["MessageId"])
    sqs("DeleteMessage", ReceiptHandle=message["ReceiptHandle"])
note("started")
while True:
    try:
        got = sqs("ReceiveMessage", WaitTimeSeconds=1, VisibilityTimeout=10, MaxNumberOfMessages=10, AttributeNames=["All"])
        for message in got.get("Messages", []):
            threading.Thread(target=work, args=[message]).start()
    except Exception:
        time.sleep(0.1)
"""
        run = self.begin('faults = "jobs"\n' + LOAD, sys.executable, "-c", POLLER + program, check="true")
        self.ends(run, 0, "\ntested: .*interrupted job.*SIGTERM")

        lives = []
        for at, event, job in map(str.split, (self.dir / "log").read_text().splitlines()):
            if event == "started":
                lives.append(SimpleNamespace(first=float(at), jobs={"started": set(), "begun": set(), "done": set()}))
            lives[-1].last = float(at)
            lives[-1].jobs[event].add(job)
        # A busy host may need longer for a retry than a stop waits. Only then may a job be interrupted again.
        for first, second, third in zip(lives, lives[1:], lives[2:]):
            twice = (first.jobs["begun"] & second.jobs["begun"]) - first.jobs["done"] - second.jobs["done"]
            self.assertTrue(not twice or third.first - first.last >= RETRY_WAIT, f"{twice}\n{run.log()}")


if __name__ == "__main__":
    unittest.main()
