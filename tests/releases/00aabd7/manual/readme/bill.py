import bruit

@bruit.worker("orders/billing", concurrency=4, max_attempts=3)
def bill(message):
    print("charging order", message.json())

bill.run()
