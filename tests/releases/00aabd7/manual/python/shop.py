# shop.py
from datetime import datetime, timedelta, timezone
import bruit

client = bruit.Client()
client.declare("orders", home="one", dedupe="5m by header:idempotency-key")
client.declare("orders/billing", backoff="1s 10m")

client.publish("orders", {"total": 42}, key="order-17", headers={"tenant": "north"})
client.publish_many("orders", [{"total": 1}, bruit.Outgoing({"total": 2}, key="order-18")])
client.publish("reminders", "call back", delay=90)
client.publish("reminders", "renew", at=datetime.now(timezone.utc) + timedelta(days=30))
