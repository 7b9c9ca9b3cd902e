"""aio-pika's RPC, with the server at the first URL and the caller at the second."""

import asyncio
import sys

import aio_pika
from aio_pika.exceptions import MessageProcessError
from aio_pika.patterns import RPC


async def divide(*, a, b):
    return a // b


async def main(server_url, caller_url):
    async with await aio_pika.connect_robust(server_url) as here, await aio_pika.connect_robust(caller_url) as there:
        server, caller = await RPC.create(await here.channel()), await RPC.create(await there.channel())
        await server.register("divide", divide, auto_delete=True)
        print(await asyncio.gather(*(caller.proxy.divide(a=12, b=b) for b in range(1, 5))))
        try:
            await caller.proxy.divide(a=1, b=0)
        except ZeroDivisionError:
            print("the server's error")
        try:
            await caller.proxy.unknown()
        except MessageProcessError:
            print("no such method")

        # A request that nobody takes comes back as a dead letter.
        await (await here.channel()).declare_queue("unserved", auto_delete=True, arguments={"x-dead-letter-exchange": RPC.DLX_NAME})
        try:
            await caller.call("unserved", expiration=1)
        except asyncio.TimeoutError:
            print("expired")
        await caller.close()
        await server.close()


asyncio.run(main(*sys.argv[1:]))
