# prices.py
from pathlib import Path
from threading import Lock
from flask import Flask, request
import bruit

app = Flask(__name__)
cache, lock = {}, Lock()

def forget_all():
    with lock:
        cache.clear()

@bruit.worker("prices", broadcast=True, on_reset=forget_all)
def forget(message):
    with lock:
        cache.pop(message.json(), None)

forget.start()  # returns once the subscription stands

@app.get("/prices/<int:item>")
def price(item):
    with lock:  # or a slow read could store an old price after its invalidation
        if item not in cache:
            cache[item] = Path(f"{item}.price").read_text()  # stands for a database
        return cache[item]

@app.put("/prices/<int:item>")
def set_price(item):
    Path(f"{item}.price").write_bytes(request.get_data())
    bruit.Client().publish("prices", item)
    return "", 204
