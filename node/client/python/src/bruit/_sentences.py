"""The one place that reads the words of a refusal, which are all that is left behind a proxy that strips headers."""

from __future__ import annotations

import re
from typing import NamedTuple

NUMBERED = re.compile(r"message ([1-9][0-9]{0,8}): ")
BEGINNINGS = {
    "message_too_large": re.compile(r"headers and body may have (?P<bytes>[0-9]{1,18}) "),
    "body_too_large": re.compile(r"the body is beyond --max-body-size|BODY_TOO_BIG"),
    "delay_too_long": re.compile(
        r"(delay|at)=\S+ is (out of range: write \S+ to|too far ahead: write a time within) (?P<time>\S+)"
    ),
    "auth_unavailable": re.compile(r"AUTH_FAILED"),
    "untrusted": re.compile(r"untrusted client"),
    "full": re.compile(r'(channel|quota) [^"]* is full'),
}
BY_STATUS = {400: "invalid", 401: "unauthorized", 403: "forbidden", 404: "not_found", 503: "unavailable"}
MILLISECONDS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}


class Refusal(NamedTuple):
    code: str
    at: int | None
    limit: int | None


def of_sentence(status: int, text: str) -> Refusal:
    index = None
    if numbered := NUMBERED.match(text):
        index, text = int(numbered[1]) - 1, text[numbered.end() :]
    for code, beginning in BEGINNINGS.items():
        if found := beginning.match(text):
            return Refusal(code, index, _limit(found.groupdict()))
    return Refusal(BY_STATUS.get(status, "other"), index, None)


def _limit(found: dict[str, str]) -> int | None:
    if "time" in found:
        parts = re.findall(r"([0-9]{1,18}(?:\.[0-9]+)?)(ms|[smhd])", found["time"])
        return round(sum(float(number) * MILLISECONDS[unit] for number, unit in parts))
    return int(found["bytes"]) if "bytes" in found else None
