"""An application on bruit's Python client, for `bruit dev --chaos`. Usage: shop.py KIND file|own

verdicts.py lists the kinds, and shop.js is the same on the other client. With `own`, it publishes its orders itself.
"""

import itertools
import logging
import os
import signal
import sqlite3
import sys
import threading
import time
from contextlib import closing, suppress
from datetime import datetime, timedelta, timezone

import bruit

KIND, SOURCE = sys.argv[1:]
LOG = os.open(os.environ["CHAOS_DONE_FILE"], os.O_RDWR | os.O_APPEND)
BEGUN = os.open("begun", os.O_RDWR | os.O_APPEND | os.O_CREAT)
OPTIONS = {
    "slow": {"concurrency": 16},
    "rate": {"rate": "20/s"},
    "only": {"only": "json:/country = de"},
    "always-fails": {"max_attempts": 2},
    "fails-on-repeat": {"max_attempts": 3},
}


def lines(file: int) -> list[list[str]]:
    return [line.split() for line in os.read(file, 1 << 30).decode().splitlines()]


def append(file: int, *words: str) -> None:
    os.write(file, f"{' '.join(words)}\n".encode())


client = bruit.Client()
lock = threading.Lock()
# The log is its database too: one write does the work and stores its key.
done = {(words[0], words[-1]) for words in lines(LOG) if KIND != "in-memory"}
begun = {words[0] for words in lines(BEGUN)}


def once(queue: str, message: bruit.Message) -> None:
    key = message.id if KIND == "by-id" else message.key
    with lock:
        if (queue, key) not in done or KIND == "forgets":
            done.add((queue, key))
            append(LOG, queue, message.id, key)
        elif KIND == "fails-on-repeat":
            raise KeyError("the order exists")


def sql(statement: str, *values: str) -> list[tuple[str]]:
    with lock, closing(sqlite3.connect("shop.db")) as database, database:
        return database.execute(statement, values).fetchall()


def charge(message: bruit.Message) -> None:
    order = message.json()
    time.sleep(1.5 if KIND == "slow" else 0.1)
    if KIND in ("swallows", "retries") and order["total"] == 3 and message.attempts == 1:
        raise ConnectionError("the bank is busy")
    if KIND == "sqlite":
        sql("INSERT INTO charges VALUES (?, ?) ON CONFLICT DO NOTHING", order["order"], message.id)
    else:
        once("orders/billing", message)


@bruit.worker("orders/billing", **{"concurrency": 4, **OPTIONS.get(KIND, {})})
def bill(message: bruit.Message) -> None:
    order = message.json()
    if KIND == "always-fails":
        raise KeyError("currency")
    if KIND == "rejects" and order["total"] == 0:
        raise bruit.Reject("no total")
    if KIND == "retries" and order["total"] == 0:
        raise bruit.Retry("not priced yet", after=1800)
    if KIND == "follow-up":
        client.publish("receipts", order, key=message.key)
    if KIND == "scheduled" and order["total"] == 0:
        client.publish("receipts", order, key=message.key, delay=1)
    if KIND == "scheduled" and order["total"] == 1:
        client.publish("receipts", order, key=message.key, at=datetime.now(timezone.utc) + timedelta(days=1))
    if KIND == "remembers-first":
        if message.key in begun:
            return
        begun.add(message.key)
        append(BEGUN, message.key)

    if KIND == "acks-first":
        threading.Thread(target=charge, args=[message], daemon=False).start()
    elif KIND == "swallows":
        with suppress(ConnectionError):
            charge(message)
    else:
        charge(message)


def sell() -> None:
    for number in itertools.count():
        key = f"{os.getpid()}-{number}"
        order = {"order": key, "total": number % 10, "country": "de" if number % 3 else "ch"}
        try:
            client.publish("orders", order, key=key)
        except bruit.UnavailableError:
            if KIND != "ignores-failure":
                continue  # The customer is told.
        if KIND in ("ignores-failure", "reports-failure"):
            append(LOG, "orders", key)
        time.sleep(0.25)


def main() -> None:
    logging.disable()
    workers = [bill]
    if KIND == "sqlite":
        sql("CREATE TABLE IF NOT EXISTS charges (name TEXT PRIMARY KEY, message TEXT)")
    if KIND == "dedupe":
        client.declare("orders", home="one", dedupe="5m by header:idempotency-key")
    if KIND in ("follow-up", "scheduled"):
        client.declare("receipts/mail")
        workers.append(bruit.worker("receipts/mail")(lambda message: once("receipts/mail", message)))
    if KIND == "scheduled":
        # Its start publishes the first run, and the plan may have filled the disks by then.
        schedule = bruit.worker("reports/sum", cron="*/3 * * * * *", fail_fast=False)
        workers.append(schedule(lambda message: once("reports/sum", message)))
    if SOURCE == "own":
        threading.Thread(target=sell, daemon=True).start()

    if KIND == "ignores-sigterm":
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        with bill.running():
            threading.Event().wait()
    bruit.run(*workers)

    # A kill could come between a commit and its line, so the log is written from the table.
    if KIND == "sqlite":
        for (message_id,) in sql("SELECT message FROM charges"):
            append(LOG, "orders/billing", message_id)


if __name__ == "__main__":
    main()
