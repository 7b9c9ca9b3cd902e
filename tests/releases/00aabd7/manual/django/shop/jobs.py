# shop/jobs.py
import bruit
from .models import Order

@bruit.worker("refunds/shop", max_attempts=10)
async def refund(message):
    await Order.objects.filter(id=message.json()["order"]).aupdate(paid=False)
