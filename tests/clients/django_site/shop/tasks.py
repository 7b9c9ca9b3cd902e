import asyncio

import bruit
from django.tasks import task

from .models import Order


@task
def charge(order: int) -> None:
    Order.objects.filter(id=order).update(paid=True)
    confirm.enqueue(order)


@task(queue_name="mail")
async def confirm(order: int) -> None:
    await Order.objects.filter(id=order).aupdate(mailed=True)
    await bruit.AsyncClient().publish("orders", order)


@bruit.worker("orders/shipping", concurrency=2, max_attempts=1)
async def ship(message: bruit.Message) -> None:
    await Order.objects.filter(id=message.json()).aupdate(shipped=True)


@task
async def hang() -> None:
    print("hanging", flush=True)
    await asyncio.Event().wait()
