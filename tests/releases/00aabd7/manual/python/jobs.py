# jobs.py
from contextlib import contextmanager
import logging
import bruit

@contextmanager
def patient(message):
    try:
        yield  # the handler runs here
    except ConnectionError as error:
        raise bruit.Retry("the carrier is down", after=30) from error

@bruit.worker("orders/shipping", around=patient)
def ship(message):
    logging.info("shipping %s", message.key)

@bruit.worker("orders/labels", around=patient)
async def label(message):
    logging.info("labelling %s", message.key)

logging.basicConfig(level=logging.INFO)  # also shows each worker's start
bruit.run(ship, label)
