"""Tells the test fixture a misspelt name from that of a queue which is not in use yet."""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Collection

from ._errors import InvalidRequestError


def check_name(name: str, known: Collection[str]) -> None:
    if name in known:
        return
    for other in known:
        if name in _slips(other) or other in _slips(name):
            # It is a guess: `cart` and `chart` may both be meant.
            warn_of_name(f"{name} is not in use, but {other} is: correct the spelling, or declare both")


def warn_of_name(text: str) -> None:
    if os.environ.get("BRUIT_STRICT_NAMES") == "1":
        raise InvalidRequestError(text)
    logging.getLogger("bruit").warning(text)


def _slips(name: str) -> set[str]:
    """A letter left out or two swapped, inside a word. Real names differ at its ends: `charge` and `charged`."""
    slips = set()
    for word in re.finditer("[a-z]{4,}", name):
        for at in range(word.start() + 1, word.end() - 1):
            slips.add(name[:at] + name[at + 1 :])
            slips.add(name[:at] + name[at + 1] + name[at] + name[at + 2 :])
    return slips
