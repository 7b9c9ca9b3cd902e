"""An application for Flask, with its defaults. It notes each job in the file `jobs`, and exits at a poisonous one."""

import os
import time

from flask import Flask, request

app = Flask(__name__)


@app.post("/jobs")
def work() -> str:
    name = request.get_json()["name"]
    with open("jobs", "a") as jobs:
        jobs.write(f"{name} {request.headers['Bruit-Attempts']}\n")
    if name == "poison":
        os._exit(1)
    time.sleep(0.005)
    return ""
