# billing.py
import bruit

charged = {}  # stands for a table with a unique key

@bruit.worker("orders/billing", concurrency=4, max_attempts=3)
def bill(message):
    charged[message.key] = message.json()["total"]

if __name__ == "__main__":
    bill.run()  # until SIGTERM or Ctrl-C
