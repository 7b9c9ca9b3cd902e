"""Charges orders in the currencies on the command line, until Ctrl-C or SIGTERM."""

import sys

import bruit

charged: set[int] = set()  # stands for a table with a unique key


@bruit.worker("orders/billing")
def bill(message: bruit.Message) -> None:
    order = message.json()
    currency = order.get("currency", "EUR")
    if currency not in sys.argv[1:]:
        raise ValueError(f"unknown currency {currency}")
    if order["number"] not in charged:
        charged.add(order["number"])
        print("orders/billing", message.id, "charged order", order["number"], flush=True)


bill.run()
