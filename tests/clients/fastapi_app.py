"""An application for FastAPI, with its defaults. It notes each job in the file `jobs`, and exits at a poisonous one."""

import asyncio
import os

from fastapi import FastAPI, Header
from pydantic import BaseModel

app = FastAPI()


class Job(BaseModel):
    name: str


@app.post("/jobs")
async def work(job: Job, bruit_attempts: int = Header()) -> None:
    with open("jobs", "a") as jobs:
        jobs.write(f"{job.name} {bruit_attempts}\n")
    if job.name == "poison":
        os._exit(1)
    await asyncio.sleep(0.02)
