"""A queue's rate limit, which the test fixture lifts if it cannot wait for it."""

from __future__ import annotations

import asyncio
import re

from ._client import AsyncClient
from ._connections import connections
from ._errors import InvalidRequestError
from ._requests import Request, names
from ._threads import now, sleep
from ._transport import _encoded

UNITS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
UNLIMITED = "1000000/s"


class RateLimit:
    def __init__(self, client: AsyncClient, queue: str) -> None:
        self._client = client
        self._queue = queue
        self._undo: Request | None = None

    async def lift_if_too_slow(self, depth: int, time_left: float) -> bool:
        """Otherwise it stays, since a test may be about that limit."""
        if self._undo or not depth:
            return False
        listed = await self._client._call(Request("/policies", names(self._queue), method="GET"))
        rate = next((it for it in listed["policies"] if it["holds"] and it["key"] in ("rate", "default:rate")), None)
        if rate is None or (depth + 1) * _interval(rate["value"]) < time_left:
            return False

        # This overrides a default, a flag and a wider pattern. It replaces only a policy that was set the same way.
        policy = {"pattern": self._queue, "key": "rate"}
        if "set_ms" in rate and policy.items() <= rate.items():
            self._undo = Request("/policies/set", {**policy, "value": rate["value"]})
        else:
            self._undo = Request("/policies/unset", policy)
        await asyncio.to_thread(self._change, Request("/policies/set", {**policy, "value": UNLIMITED}))
        return True

    async def restore(self) -> None:
        if self._undo:
            await asyncio.to_thread(self._change, self._undo)

    def _change(self, request: Request) -> None:
        """The response is empty, which a client's call does not accept."""
        transport = self._client._transport()
        node, deadline = transport.nodes.seeds[0], now() + transport.timeout
        encoded = _encoded(request, {"Host": node.authority})
        while True:
            try:
                reply = connections().exchange(node, None, encoded, transport.timeout)
                break
            except OSError:
                # A handler may have crashed the node.
                if now() > deadline:
                    raise
                sleep(0.05)
        if reply.status != 200:
            raise InvalidRequestError(f"cannot change the rate of {self._queue}: {reply.body.decode()}")


def _interval(rate: str) -> float:
    """The seconds between two deliveries at `100/h` or `5/10s`."""
    count, _, period = rate.partition("/")
    parts = re.findall(r"([\d.]*)(ms|s|m|h|d)", period)
    return sum(float(number or 1) * UNITS[unit] for number, unit in parts) / int(count)
