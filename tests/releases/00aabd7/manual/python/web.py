# web.py
from contextlib import asynccontextmanager
from fastapi import FastAPI
import bruit

client = bruit.AsyncClient()

@bruit.worker("orders/mail", concurrency=10)
async def confirm(message):
    print("confirmed", message.json(), flush=True)

@asynccontextmanager
async def lifespan(app):
    async with confirm.running():
        yield

app = FastAPI(lifespan=lifespan)

@app.post("/orders")
async def order(total: int):
    return await client.publish("orders", {"total": total})
