"""What operators choose: which meters, how often, how long it is kept, and whom alarms may tell, in `DATA/policy/metering.yaml`.

What the file does not say stands in `DEFAULTS`. It is read again when it changes; one with a mistake changes nothing, and the error names the line.
"""

from __future__ import annotations

import ipaddress
import logging
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from core.errors import Refused
from core.http.ssrf import Network
from core.sql.rows import Row
from core.telemetry.batches import Settings as HostSettings
from meterd.collection import yaml_lines
from meterd.collection.meters import LEVELS, OF_SERVERS, TRAFFIC, UNITS, names_of
from meterd.metrics import archive_policy
from meterd.metrics.archive_policies import SPANS
from meterd.metrics.fault import InputFault, wrong_value
from meterd.metrics.times import SECOND_NS
from meterd.metrics.validators import Check, fields, integer, listed, mapping, span, text
from meterd.metrics.validators import Path as Place

log = logging.getLogger("ringstack.metering")

FILE = "metering.yaml"
BYTES_MAX = 100_000
INTERVAL_S = (10, 3600)
POLICY = "metering"  # the archive policy that the file describes

DEFAULTS = """\
# What this cloud measures of itself. `ringstack meter config` prints what holds.
servers:                # asked of every host in one call for all guests
  interval: 1 minute
  meters: all           # or a list of names
levels:                 # volumes, snapshots, backups, images, floating addresses, objects
  interval: 5 minutes
  meters: all
traffic:                # requests to the APIs and to the object store, and the bytes of objects, each minute
  meters: all
archive_policy:         # named `metering`: how long, how finely and by which methods all this is shown
  aggregation_methods: [mean, min, max, last, sum, "rate:mean"]
  definition:
    - {granularity: 1 minute, timespan: 30 days}
    - {granularity: 5 minutes, timespan: 90 days}
    - {granularity: 1 hour, timespan: 365 days}
other_policies: {}      # a meter's name: another archive policy, for new metrics
batches:
  timespan: 400 days    # for which what nodes have signed can be verified
usage:
  timespan: 1100 days   # for which it is known who had what
webhooks:               # of alarms: they reach what is public on the Internet, at the ports 80 and 443
  allow: []             # and these networks (10.1.0.0/16), at any port
  ports: [8000, 8080, 8443]
"""


class Webhooks(NamedTuple):
    """Where alarms may tell of themselves: networks that are not public, and ports beside those of the web."""

    allow: tuple[Network, ...]
    ports: tuple[int, ...]


class Settings(NamedTuple):
    """What holds."""

    servers: HostSettings
    levels: HostSettings
    traffic: tuple[str, ...]  # meters
    policy: Row  # columns of the archive policy but its name
    other_policies: Mapping[str, str]
    batches_s: int
    usage_s: int
    webhooks: Webhooks

    def policy_of(self, meter: str) -> str:
        """The archive policy of a new metric."""
        return self.other_policies.get(meter, POLICY)


def _interval(value: Any, place: Place = ()) -> int:
    seconds = span(value, place) / SECOND_NS
    least, most = INTERVAL_S
    if not least <= seconds <= most or seconds != int(seconds):
        raise wrong_value(f"an interval has {least} to {most} whole seconds", place)
    return int(seconds)


def _seconds(value: Any, place: Place = ()) -> int:
    return span(value, place) // SECOND_NS


def _meters_of(group: Mapping[str, Mapping[str, str]]) -> Check:
    known = names_of(group)

    def name(value: Any, place: Place) -> str:
        if value not in known:
            raise InputFault(f"there is no meter {str(value)[:80]!r} here", place)
        return str(value)

    several = listed(name, most=len(known))

    def check(value: Any, place: Place = ()) -> tuple[str, ...]:
        return known if value == "all" else tuple(dict.fromkeys(several(value, place)))

    return check


def _method(value: Any, place: Place) -> str:
    if value not in archive_policy.METHODS:
        raise InputFault(f"there is no aggregation method {str(value)[:80]!r}", place)
    return str(value)


def _policy(value: Any, place: Place = ()) -> Row:
    given = fields(
        {"aggregation_methods": listed(_method, least=1), "definition": SPANS},
        ("aggregation_methods", "definition"),
    )(value, place)
    try:
        spans = archive_policy.definition_of(given["definition"])
    except ValueError as error:
        raise InputFault(str(error), (*place, "definition")) from None
    return {
        "back_window": 0,
        "definition": [list(one) for one in spans],
        "aggregation_methods": sorted(set(given["aggregation_methods"])),
    }


def _meter(value: Any, place: Place) -> str:
    if value not in UNITS:
        raise InputFault(f"there is no meter {str(value)[:80]!r}", place)
    return str(value)


def _network(value: Any, place: Place) -> Network:
    try:
        return ipaddress.ip_network(text(64, 1)(value, place))
    except ValueError as error:
        raise InputFault(str(error), place) from None


CHECK = fields(
    {
        "servers": fields({"interval": _interval, "meters": _meters_of(OF_SERVERS)}),
        "levels": fields({"interval": _interval, "meters": _meters_of(LEVELS)}),
        "traffic": fields({"meters": _meters_of(TRAFFIC)}),
        "archive_policy": _policy,
        "other_policies": mapping(_meter, text(255, 1), len(UNITS)),
        "batches": fields({"timespan": _seconds}),
        "usage": fields({"timespan": _seconds}),
        "webhooks": fields({"allow": listed(_network), "ports": listed(integer(1, 65_535))}),
    }
)


def read(written: str) -> Settings:
    """The settings in a text; the defaults where it says nothing. Raises Refused, whose message names the line."""
    found, given = yaml_lines.read(DEFAULTS, CHECK), yaml_lines.read(written, CHECK)
    for name, value in given.items():
        is_part = name in {"servers", "levels", "traffic", "batches", "usage", "webhooks"}
        found[name] = found[name] | value if is_part else value
    servers, levels = (
        HostSettings(found[name]["interval"], found[name]["meters"])
        for name in ("servers", "levels")
    )
    return Settings(
        servers,
        levels,
        found["traffic"]["meters"],
        found["archive_policy"],
        found["other_policies"],
        found["batches"]["timespan"],
        found["usage"]["timespan"],
        Webhooks(tuple(found["webhooks"]["allow"]), tuple(found["webhooks"]["ports"])),
    )


def load(path: Path) -> Settings:
    """The settings in a file; the defaults when there is none. Raises Refused."""
    try:
        raw = path.read_bytes()
    except FileNotFoundError:
        return read("")
    except OSError as error:
        raise Refused("BadSettings", f"{path}: {error}") from None
    if len(raw) > BYTES_MAX:
        raise Refused("BadSettings", f"{path} is longer than {BYTES_MAX} bytes")
    try:
        return read(raw.decode())
    except UnicodeDecodeError:
        raise Refused("BadSettings", f"{path} is not in UTF-8") from None
    except Refused as error:
        raise Refused("BadSettings", f"{path}, {error.message}") from None


class SettingsFile:
    """The settings as they are now."""

    def __init__(self, directory: Path | None) -> None:
        self._path = None if directory is None else directory / FILE
        self._stamp: tuple[int, int, int] | None = None
        self._settings = read("")

    def now(self) -> Settings:
        """What holds. After a mistake in the file that is what held before."""
        if self._path is None:
            return self._settings
        try:
            found = self._path.stat()
            stamp = found.st_ino, found.st_size, found.st_mtime_ns
        except OSError:
            stamp = 0, 0, 0
        if stamp != self._stamp:
            self._stamp = stamp
            try:
                self._settings = load(self._path)
            except Refused as error:
                log.error("what is measured stays as it was: %s", error.message)
        return self._settings


@cache
def file_in(directory: Path | None) -> SettingsFile:
    """The same for all who have no place to keep it."""
    return SettingsFile(directory)


def shown(settings: Settings) -> str:
    """Settings as the file has them."""

    def part(found: HostSettings) -> dict[str, Any]:
        return {"interval": f"{found.interval_s} s", "meters": list(found.meters)}

    spans = archive_policy.spans_of(settings.policy)
    told = {
        "servers": part(settings.servers),
        "levels": part(settings.levels),
        "traffic": {"meters": list(settings.traffic)},
        "archive_policy": {
            "aggregation_methods": settings.policy["aggregation_methods"],
            "definition": [
                {
                    name: value if name == "points" else f"{int(value) // SECOND_NS} s"
                    for name, value in one._asdict().items()
                    if value is not None
                }
                for one in spans
            ],
        },
        "other_policies": dict(settings.other_policies),
        "batches": {"timespan": f"{settings.batches_s} s"},
        "usage": {"timespan": f"{settings.usage_s} s"},
        "webhooks": {
            "allow": [str(one) for one in settings.webhooks.allow],
            "ports": list(settings.webhooks.ports),
        },
    }
    written: str = yaml.safe_dump(told, sort_keys=False, width=100)
    return written
