"""A worker for `bruit dev --chaos` that speaks only HTTP: `http_worker.py pull|sqs|PORT correct|forgets`."""

import http.client
import http.server
import json
import os
import sys
import threading
import time
import urllib.request

WAY, KIND = sys.argv[1:]
LOG = open(os.environ["CHAOS_DONE_FILE"], "a", buffering=1)  # noqa: SIM115
LOCK = threading.Lock()
charged = set()


def charge(message_id, body):
    order = json.loads(body)["number"]
    with LOCK:
        if order not in charged or KIND == "forgets":
            charged.add(order)
            print("orders/billing", message_id, file=LOG)


def post(path, parameters):
    url = f"http://{os.environ['NSQD_HTTP_ADDRESS']}{path}?topic=orders&channel=billing&{parameters}"
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, b"", timeout=3) as answer:
        return json.load(answer)


def pull():
    while True:
        try:
            for message in post("/pull", "wait=1s&n=5")["messages"]:
                charge(message["id"], message["body"])
                post("/ack", "receipt=" + message["receipt"])
        except (OSError, http.client.HTTPException):
            time.sleep(0.1)


def call(action, **fields):
    body = json.dumps({"QueueUrl": "/000000000000/orders/billing", **fields}).encode()
    headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}
    request = urllib.request.Request(f"http://{os.environ['NSQD_HTTP_ADDRESS']}/", body, headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=3) as answer:
        return json.load(answer)


def receive():
    while True:
        try:
            answer = call("ReceiveMessage", WaitTimeSeconds=1, MaxNumberOfMessages=5, VisibilityTimeout=3)
            for message in answer.get("Messages", []):
                charge(message["MessageId"], message["Body"])
                call("DeleteMessage", ReceiptHandle=message["ReceiptHandle"])
        except (OSError, http.client.HTTPException):
            time.sleep(0.1)


class Application(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        charge(self.headers["Bruit-Id"], self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


if WAY == "pull":
    pull()
elif WAY == "sqs":
    receive()
else:
    http.server.ThreadingHTTPServer.request_queue_size = 128
    http.server.ThreadingHTTPServer(("127.0.0.1", int(WAY)), Application).serve_forever()
