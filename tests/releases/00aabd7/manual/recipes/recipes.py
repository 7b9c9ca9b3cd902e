import json
from urllib.parse import urlencode
from urllib.request import Request, urlopen

def call(path, body="", headers={}, **parameters):
    headers = {f"Bruit-Header-{name}": value for name, value in headers.items()}
    request = Request(f"http://127.0.0.1:4151/{path}?{urlencode(parameters)}", body.encode(), headers)
    with urlopen(request, timeout=70) as response:
        return json.loads(response.read() or "{}")

call("declare", topic="reports", home="one", dedupe="2h by body")
call("declare", topic="reports", channel="render")

def schedule_next(now, every=3600):
    due = (int(now) // every + 1) * every
    call("publish", str(due), topic="reports", at=due)

import uuid

def ask(request):
    replies = {"topic": f"replies.{uuid.uuid4().hex}#ephemeral", "channel": "caller#ephemeral"}
    call("pull", wait=0, **replies)
    call("publish", request, {"reply-to": replies["topic"]}, topic="requests")
    for reply in call("pull", wait="30s", **replies)["messages"]:
        call("ack", receipt=reply["receipt"], **replies)
        return reply["body"]
    raise TimeoutError(request)

def serve_one(work):
    requests = {"topic": "requests", "channel": "service"}
    for request in call("pull", **requests)["messages"]:
        call("publish", work(request["body"]), topic=request["headers"]["reply-to"])
        call("ack", receipt=request["receipt"], **requests)

call("policies/set", pattern="orders", key="home", value="one")
call("policies/set", pattern="orders", key="dedupe", value="1h by header:outbox-id")

def place_order(db, order):
    with db:
        db.execute("INSERT INTO orders (body) VALUES (?)", [order])
        db.execute("INSERT INTO outbox (id, body) VALUES (?, ?)", [uuid.uuid4().hex, order])

def send_outbox(db):
    for id, body in db.execute("SELECT id, body FROM outbox ORDER BY rowid").fetchall():
        call("publish", body, {"outbox-id": id}, topic="orders")
        with db:
            db.execute("DELETE FROM outbox WHERE id = ?", [id])

call("declare", topic="payments", keep="7d")

def apply_payments(db):
    saved = db.execute("SELECT position FROM positions WHERE topic = 'payments'").fetchone()
    page = call("read", topic="payments", **{"from": saved[0] if saved else "first"})
    if page["gone"]:
        raise LookupError(f"payments have expired unread: {page['gone']}")
    with db:
        for message in page["messages"]:
            payment = json.loads(message["body"])
            db.execute("UPDATE accounts SET balance = balance + :amount WHERE id = :account", payment)
        db.execute("REPLACE INTO positions (topic, position) VALUES ('payments', ?)", [page["position"]])
