# shop/tasks.py
from django.tasks import task
from .models import Order

@task
def charge(order_id):
    Order.objects.filter(id=order_id).update(paid=True)
