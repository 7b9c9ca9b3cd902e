# test_orders.py
import bruit.django
from shop.models import Order
from shop.orders import place_order

def test_with_a_node(transactional_db, bruit_node):
    place_order()
    bruit_node.drain(bruit.django.worker("default"), twice=True)
    assert Order.objects.get().paid

def test_without_a_node(db, settings):
    settings.TASKS = {"default": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend", "QUEUES": []}}
    place_order()
    assert Order.objects.get().paid
