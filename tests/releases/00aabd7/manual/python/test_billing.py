# test_billing.py
import bruit
from billing import bill, charged

def test_an_order_is_charged_once(bruit_node):
    bruit.Client().publish("orders", {"total": 42})
    bruit_node.crash()
    bruit_node.drain(bill, twice=True)
    assert list(charged.values()) == [42]

def test_a_bad_order_is_put_aside(bruit_node):
    bruit.Client().publish("orders", {})
    bruit_node.drain(bill)
    [letter] = bruit_node.dead("orders/billing")
    assert letter.error.startswith("KeyError: 'total'")
