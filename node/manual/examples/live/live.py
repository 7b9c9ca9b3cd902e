"""Serves the topic `updates` to browsers as server-sent events, at http://127.0.0.1:8000/."""

import json
import os
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

NODE = os.environ.get("BRUIT_NODE", "127.0.0.1:4151")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        # A real application checks the user's session here.
        if self.path == "/":
            self.begin("text/html; charset=utf-8")
            self.wfile.write(Path(__file__).with_name("index.html").read_bytes())
        elif self.path == "/events":
            self.begin("text/event-stream")
            try:
                self.stream(self.headers.get("Last-Event-ID") or "now")
            except (OSError, HTTPException) as error:
                if isinstance(error, HTTPError) and error.code == 400:
                    self.event("gap", "", "the position is invalid")
                # The browser has left, or else it reconnects.
                self.log_error("%s", error)
        else:
            self.send_error(404)

    def stream(self, position: str) -> None:
        wait = "0"  # so that a new browser has a position at once
        while True:
            with urlopen(f"http://{NODE}/read?topic=updates&wait={wait}", position.encode(), timeout=30) as response:
                page = json.load(response)
            if page["gone"]:
                self.event("gap", position, "messages have expired")
            position = page["position"]
            # A position covers a whole page, so that is one event. Empty ones keep the connection alive.
            self.event("message", position, [message["body"] for message in page["messages"] if "body" in message])
            wait = "10s"

    def begin(self, content_type: str) -> None:
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.send_header("Cache-Control", "no-store")
        self.end_headers()

    def event(self, kind: str, position: str, data: object) -> None:
        self.wfile.write(f"event: {kind}\nid: {position}\ndata: {json.dumps(data)}\n\n".encode())


with ThreadingHTTPServer(("127.0.0.1", 8000), Handler) as server:
    print("open http://127.0.0.1:8000/", flush=True)
    server.serve_forever()
