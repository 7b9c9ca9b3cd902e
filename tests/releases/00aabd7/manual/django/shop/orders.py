# shop/orders.py
from django.db import transaction
from .models import Order
from .tasks import charge

@transaction.atomic
def place_order():
    order = Order.objects.create()
    charge.enqueue(order.id)
