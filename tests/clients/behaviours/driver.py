"""The Python client's driver. Its argument is `sync` or `asyncio`; README.md has the protocol."""

import asyncio
import contextlib
import inspect
import itertools
import json
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

import bruit

IS_SYNC = {"sync": True, "asyncio": False}[sys.argv[1]]
KINDS: dict[type, str] = {
    bruit.UnavailableError: "unavailable",
    bruit.PermissionDeniedError: "denied",
    bruit.QueueFullError: "full",
    bruit.InvalidRequestError: "invalid",
}
output = threading.Lock()


def say(**fields: object) -> None:
    with output:
        print(json.dumps(fields), flush=True)


def described(message: bruit.Message) -> dict[str, object]:
    return {"id": message.id, "body": message.text(), "headers": message.headers, "attempts": message.attempts,
            "timestamp_ms": int(message.timestamp.timestamp() * 1000)}


class Driver:
    def __init__(self) -> None:
        self.numbers = itertools.count(1)
        self.jobs: dict[int, Future[None]] = {}
        self.loop = asyncio.new_event_loop()

    def obey(self, ref: int, do: str, **fields: Any) -> None:
        try:
            result = getattr(self, do)(**fields)
            if inspect.iscoroutine(result):
                result = asyncio.run_coroutine_threadsafe(result, self.loop).result()
            say(ref=ref, ok=result if isinstance(result, str) else None)
        except Exception as error:
            say(ref=ref, error=KINDS.get(type(error), "other"), text=str(error))

    def connect(self, nodes: list[str], token_file: str | None, timeout_ms: int) -> None:
        kind = bruit.Client if IS_SYNC else bruit.AsyncClient
        self.new_client: Callable[[], bruit.Client | bruit.AsyncClient]
        self.new_client = lambda: kind(nodes, token_file=token_file, timeout=timeout_ms / 1000)
        self.client = self.new_client()

    def publish(self, topic: str, body: str, headers: dict[str, str], delay_ms: int | None, key: str | None = None,
                fresh: bool = False) -> object:
        client = self.new_client() if fresh else self.client
        return client.publish(topic, body, headers=headers, key=key, delay=delay_ms and delay_ms / 1000)

    def publish_many(self, topic: str, bodies: list[str]) -> object:
        return self.client.publish_many(topic, bodies)

    def declare(self, topic: str, channel: str | None, policies: dict[str, str]) -> object:
        return self.client.declare(f"{topic}/{channel}" if channel else topic, **policies)

    def work(self, topic: str, channel: str | None, concurrency: int, lease_ms: int, timeout_ms: int | None = None,
             cron: str | None = None) -> object:
        def handle(message: bruit.Message) -> None:
            self.begin(message).result()

        async def handle_async(message: bruit.Message) -> None:
            finished = asyncio.wrap_future(self.begin(message))
            while not finished.done():
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.wait([finished])
            finished.result()

        worker = bruit.worker(f"{topic}/{channel}" if channel else topic, client=self.client, concurrency=concurrency,
                              lease=lease_ms / 1000, stop_timeout=600, timeout=timeout_ms and timeout_ms / 1000, cron=cron,
                              broadcast=not channel, on_reset=None if channel else lambda: say(event="reset"))
        self.running = worker(handle if IS_SYNC else handle_async).running()
        return (self.running.__enter__ if IS_SYNC else self.running.__aenter__)()

    def begin(self, message: bruit.Message) -> Future[None]:
        def watch() -> None:
            message.lost.wait()
            say(event="lost", job=job)

        job = next(self.numbers)
        self.jobs[job] = Future()
        say(event="job", job=job, **described(message))
        threading.Thread(target=watch, daemon=True).start()
        return self.jobs[job]

    def finish(self, job: int, how: str, text: str, after_ms: int | None = None, count: bool = True) -> None:
        if how == "ack":
            self.jobs[job].set_result(None)
        elif how == "retry":
            self.jobs[job].set_exception(bruit.Retry(text, after=after_ms and after_ms / 1000, count=count))
        elif how == "wrapped":
            error = RuntimeError("request failed")
            error.__cause__ = RuntimeError(text)
            self.jobs[job].set_exception(error)
        else:
            self.jobs[job].set_exception(bruit.Reject(text) if how == "reject" else RuntimeError(text))

    def read(self, topic: str, start: str, follow: bool, batch_size: int) -> object:
        def tell(batch: bruit.Batch) -> None:
            say(event="batch", messages=[described(it) for it in batch.messages], position=batch.position,
                missing=batch.missing, gone=batch.gone)

        async def read_async(client: bruit.AsyncClient) -> None:
            async for batch in client.read(topic, start, follow=follow, batch_size=batch_size):
                tell(batch)

        if isinstance(self.client, bruit.AsyncClient):
            return read_async(self.client)
        for batch in self.client.read(topic, start, follow=follow, batch_size=batch_size):
            tell(batch)
        return None

    def stop(self) -> object:
        return (self.running.__exit__ if IS_SYNC else self.running.__aexit__)()


driver = Driver()
threading.Thread(target=driver.loop.run_forever, daemon=True).start()
for line in sys.stdin:
    threading.Thread(target=driver.obey, kwargs=json.loads(line), daemon=True).start()
