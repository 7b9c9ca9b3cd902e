import json
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from http.client import HTTPException
from urllib.parse import urlencode
from urllib.request import urlopen

def work(message):
    print(json.loads(message["body"]))

def call(path, **parameters):
    query = urlencode({"topic": "orders", "channel": "mail", **parameters})
    while True:
        try:
            with urlopen(f"http://127.0.0.1:4151/{path}?{query}", b"", timeout=15) as response:
                return json.loads(response.read() or "{}")
        except (OSError, HTTPException) as error:
            if getattr(error, "code", 500) < 500:
                raise  # The request is wrong, and would be again.
            if path == "pull" and stopping.is_set():
                return {"messages": []}
            time.sleep(1)  # The node restarts. Every call may be repeated.

stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
thread = ThreadPoolExecutor(1)

while not stopping.is_set():
    for message in call("pull", n=1, wait="2s", lease="30s")["messages"]:
        job, receipt = thread.submit(work, message), message["receipt"]
        while wait([job], timeout=10).not_done:
            call("extend", receipt=receipt, lease="30s")
        if job.exception():
            call("nack", receipt=receipt, delay="10s", error=repr(job.exception())[:500])
        else:
            call("ack", receipt=receipt)
