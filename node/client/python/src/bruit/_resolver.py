"""Keeps a slow DNS server from holding up requests: while a lookup is slow, the addresses before it are used."""

from __future__ import annotations

import asyncio
import socket
import time
from typing import Any

import aiohttp

# In seconds. A lookup that takes longer counts as slow.
PROMPT = 0.25

Question = tuple[str, int, socket.AddressFamily]


class Resolver(aiohttp.ThreadedResolver):
    def __init__(self) -> None:
        super().__init__()
        self._lookups: dict[Question, asyncio.Task[OSError | None]] = {}
        self._addresses: dict[Question, list[Any]] = {}

    async def resolve(self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET) -> list[Any]:
        question = (host, port, family)
        lookup = self._lookups[question] = self._lookups.get(question) or asyncio.create_task(self._look_up(question))
        await asyncio.wait([lookup], timeout=PROMPT if question in self._addresses else None)
        if question not in self._addresses and (error := await lookup):
            raise error
        return self._addresses[question]

    async def _look_up(self, question: Question) -> OSError | None:
        began = time.monotonic()
        try:
            self._addresses[question] = await super().resolve(*question)
        except OSError as error:
            # A prompt error says that the name is gone. A late one only says that the servers are.
            if time.monotonic() - began < PROMPT:
                self._addresses.pop(question, None)
            return error
        finally:
            del self._lookups[question]
        return None
