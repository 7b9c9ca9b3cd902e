"""Actors of dramatiq. As a program, it sends each one message."""

import os
import time

import dramatiq
from dramatiq.brokers.rabbitmq import RabbitmqBroker

dramatiq.set_broker(RabbitmqBroker(url=os.environ["AMQP_URL"], confirm_delivery=True))
attempts = []


@dramatiq.actor
def remind(due):
    print("reminded", "in time" if time.time() >= due else "too early", flush=True)


@dramatiq.actor(min_backoff=100, max_backoff=200)
def charge(order):
    attempts.append(order)
    if len(attempts) < 3:
        raise ConnectionError("the bank is away")
    print(f"charged {order} at attempt {len(attempts)}", flush=True)


@dramatiq.actor(max_retries=1, min_backoff=100, max_backoff=200)
def hopeless():
    raise ValueError("this never works")


if __name__ == "__main__":
    remind.send_with_options(args=[time.time() + 0.99], delay=1000)
    charge.send("order-7")
    hopeless.send()
