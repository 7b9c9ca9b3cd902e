"""Publishes an order for each number on the command line."""

import sys

import bruit

client = bruit.Client()
for number in sys.argv[1:]:
    client.publish("orders", {"number": int(number)})
    print("published order", number)
