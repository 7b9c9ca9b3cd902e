"""The times of a cron expression in a time zone."""

from __future__ import annotations

import sys
from datetime import datetime, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

from ._errors import InvalidRequestError

NICKNAMES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


class Schedule:
    def __init__(self, cron: str, zone: str | tzinfo | None) -> None:
        try:
            self._zone = ZoneInfo(zone) if isinstance(zone, str) else _without_pytz(zone or timezone.utc)
        except (KeyError, ValueError, OSError):
            advice = "write a name such as 'Europe/Berlin', and install tzdata if the system has no zones"
            raise InvalidRequestError(f"zone={zone!r} is unknown: {advice}") from None

        self._cron = cron
        self._fields = NICKNAMES.get(str(cron).lower(), str(cron)).split()
        # The library has cron's rules for daylight saving time only for five fields.
        if len(self._fields) == 6 and self._fields[0] == "0":
            del self._fields[0]
        self.next_after(datetime.now(timezone.utc))

    def next_after(self, time: datetime) -> datetime:
        """In UTC, since Python compares two times of one zone by their wall clock."""
        # Most programs have no schedule, and need not load this.
        from cronsim import CronSim, CronSimError

        try:
            times = (it.astimezone(timezone.utc) for it in CronSim(" ".join(self._fields), time.astimezone(self._zone)))
            # In an hour that repeats, the library starts with the times of its first pass.
            return next(it for it in times if it > time)
        except (CronSimError, StopIteration) as error:
            why = str(error).lower() or "it never matches"
            advice = "write minute, hour, day, month and weekday, such as '0 3 * * *'"
            raise InvalidRequestError(f"cron={self._cron!r} is invalid ({why}): {advice}") from None

    def has(self, time: datetime) -> bool:
        return self.next_after(time - timedelta(seconds=1)) == time


def _without_pytz(zone: tzinfo) -> tzinfo:
    """The library attaches a zone with `replace`, under which one of pytz keeps its offset when the clocks change."""
    pytz = sys.modules.get("pytz")
    if not pytz or not isinstance(zone, pytz.tzinfo.DstTzInfo):
        return zone
    # From its own data, since the system may have none.
    with pytz.open_resource(zone.zone) as file:
        return ZoneInfo.from_file(file, key=zone.zone)
