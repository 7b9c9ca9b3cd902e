"""A service of FastStream at the first URL, and its caller at the second."""

import asyncio
import sys

from faststream.rabbit import ExchangeType, RabbitBroker, RabbitExchange, RabbitQueue

service, caller = (RabbitBroker(url, logger=None) for url in sys.argv[1:])
events = RabbitExchange("events", type=ExchangeType.TOPIC)
seen = []


@service.subscriber(RabbitQueue("billing", routing_key="order.*"), events)
@service.publisher("invoices")
async def bill(order: int) -> str:
    return f"invoice {order}"


@service.subscriber(RabbitQueue("audit", routing_key="#", exclusive=True), events)
async def audit(event: int) -> None:
    seen.append(f"audit {event}")


@caller.subscriber("invoices")
async def file_invoice(invoice: str) -> None:
    seen.append(invoice)


@service.subscriber("squares")
async def square(number: int) -> int:
    return number * number


async def main():
    await service.start()
    await caller.start()
    await caller.publish(1, exchange=events, routing_key="order.paid")
    await caller.publish(2, exchange=events, routing_key="user.joined")
    while len(seen) < 3:
        await asyncio.sleep(0.05)
    print(sorted(seen))
    print([await (await caller.request(number, "squares", timeout=60)).decode() for number in range(4)])
    await caller.stop()
    await service.stop()


asyncio.run(main())
