"""Operator settings for metering, in `DATA/policy/metering.yaml`.

They cover meters, intervals, retention and allowed webhook targets. Missing settings come from
`DEFAULTS`. The file is reloaded when it changes. An invalid file is ignored, and the error names
the line.
"""

from __future__ import annotations

import ipaddress
import logging
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Annotated, Any, NamedTuple, TypedDict

import yaml

from core.errors import Refused
from core.http.ssrf import Network
from core.telemetry.batches import Settings as HostSettings
from ringstack.services.telemetry import yaml_lines
from ringstack.services.telemetry.collection import meters
from ringstack.services.telemetry.metrics import archive_policy
from ringstack.services.telemetry.metrics.fault import InputFault, invalid_value
from ringstack.services.telemetry.metrics.times import SECOND_NS
from ringstack.services.telemetry.metrics.validators import (
    Check,
    fields,
    integer,
    list_of,
    mapping,
    span,
    text,
    typed_fields,
)
from ringstack.services.telemetry.metrics.validators import Path as ValuePath
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.tables.metric import ArchivePolicyRow

log = logging.getLogger("ringstack.metering")

FILE = "metering.yaml"
BYTES_MAX = 100_000
INTERVAL_S = (10, 3600)
POLICY = "metering"  # Name of the archive policy that the file defines.

DEFAULTS = """\
# Metering settings. `ringstack meter config` prints the effective values.
servers:                # polled with one call per host for all of its guests
  interval: 1 minute
  meters: all           # or a list of names
levels:                 # volumes, snapshots, backups, images, floating IPs, objects, queues
  interval: 5 minutes
  meters: all
traffic:                # API requests, object requests and object bytes, counted per minute
  meters: all
archive_policy:         # retention, granularity and aggregation of the `metering` policy
  aggregation_methods: [mean, min, max, last, sum, "rate:mean"]
  definition:
    - {granularity: 1 minute, timespan: 30 days}
    - {granularity: 5 minutes, timespan: 90 days}
    - {granularity: 1 hour, timespan: 365 days}
other_policies: {}      # maps a meter name to a different archive policy for new metrics
batches:
  timespan: 400 days    # how long signed batches from nodes remain verifiable
usage:
  timespan: 1100 days   # how long usage records are retained
webhooks:               # alarm webhooks may call public addresses on ports 80 and 443
  allow: []             # additional networks (such as 10.1.0.0/16), on any port
  ports: [8000, 8080, 8443]
"""


class Webhooks(NamedTuple):
    """Non-public networks and additional ports that alarm webhooks may reach."""

    allow: tuple[Network, ...]
    ports: tuple[int, ...]


class Settings(NamedTuple):
    """Effective metering settings."""

    servers: HostSettings
    levels: HostSettings
    traffic: tuple[str, ...]  # Names of the enabled traffic meters.
    policy: ArchivePolicyRow
    other_policies: Mapping[str, str]
    batches_s: int
    usage_s: int
    webhooks: Webhooks

    def policy_of(self, meter: str) -> str:
        """Return the name of the archive policy for a meter's new metrics."""
        return self.other_policies.get(meter, POLICY)


def _interval(value: Any, path: ValuePath = ()) -> int:
    seconds = span(value, path) / SECOND_NS
    minimum, maximum = INTERVAL_S
    if not minimum <= seconds <= maximum or seconds != int(seconds):
        reason = f"the interval must be an integer from {minimum} to {maximum} seconds"
        raise invalid_value(reason, path)
    return int(seconds)


def _seconds(value: Any, path: ValuePath = ()) -> int:
    return span(value, path) // SECOND_NS


def _meters_of(group: Mapping[str, Mapping[str, str]]) -> Check:
    meter_names = meters.names_of(group)

    def name(value: Any, item_path: ValuePath) -> str:
        if value not in meter_names:
            raise InputFault(f"meter {str(value)[:80]!r} is not valid here", item_path)
        return str(value)

    check_list = list_of(name, max_items=len(meter_names))

    def check(value: Any, path: ValuePath = ()) -> tuple[str, ...]:
        return meter_names if value == "all" else tuple(dict.fromkeys(check_list(value, path)))

    return check


def _method(value: Any, path: ValuePath) -> str:
    if not isinstance(value, str) or value not in archive_policy.METHODS:
        raise InputFault(f"unknown aggregation method {str(value)[:80]!r}", path)
    return value


class PolicySection(TypedDict):
    """The `archive_policy` section of the settings file."""

    aggregation_methods: Annotated[list[str], list_of(_method, min_items=1)]
    definition: archive_policy.Definition


def _policy(value: Any, path: ValuePath = ()) -> ArchivePolicyRow:
    parsed = typed_fields(PolicySection)(value, path)
    try:
        spans = archive_policy.definition_of(parsed["definition"])
    except ValueError as error:
        raise InputFault(str(error), (*path, "definition")) from None
    return {
        "name": POLICY,
        "back_window": 0,
        "definition": [list(archive_span) for archive_span in spans],
        "aggregation_methods": sorted(set(parsed["aggregation_methods"])),
    }


def _meter(value: Any, path: ValuePath) -> str:
    if value not in meters.UNITS:
        raise InputFault(f"unknown meter {str(value)[:80]!r}", path)
    return str(value)


def _network(value: Any, path: ValuePath) -> Network:
    try:
        return ipaddress.ip_network(text(64, 1)(value, path))
    except ValueError as error:
        raise InputFault(str(error), path) from None


FILE_SCHEMA = fields(
    {
        "servers": fields({"interval": _interval, "meters": _meters_of(meters.SERVER_METERS)}),
        "levels": fields({"interval": _interval, "meters": _meters_of(meters.LEVELS)}),
        "traffic": fields({"meters": _meters_of(meters.TRAFFIC)}),
        "archive_policy": _policy,
        "other_policies": mapping(_meter, text(255, 1), len(meters.UNITS)),
        "batches": fields({"timespan": _seconds}),
        "usage": fields({"timespan": _seconds}),
        "webhooks": fields({"allow": list_of(_network), "ports": list_of(integer(1, 65_535))}),
    }
)


def parse_settings(source: str) -> Settings:
    """Parse settings over the defaults, or raise Refused with the line number."""
    merged, overrides = yaml_lines.read(DEFAULTS, FILE_SCHEMA), yaml_lines.read(source, FILE_SCHEMA)
    for name, value in overrides.items():
        is_section = name in {"servers", "levels", "traffic", "batches", "usage", "webhooks"}
        merged[name] = merged[name] | value if is_section else value
    servers, levels = (
        HostSettings(merged[name]["interval"], merged[name]["meters"])
        for name in ("servers", "levels")
    )
    return Settings(
        servers,
        levels,
        merged["traffic"]["meters"],
        merged["archive_policy"],
        merged["other_policies"],
        merged["batches"]["timespan"],
        merged["usage"]["timespan"],
        Webhooks(tuple(merged["webhooks"]["allow"]), tuple(merged["webhooks"]["ports"])),
    )


def load(path: Path) -> Settings:
    """Load the settings, or the defaults if the file is missing.

    Raises:
        Refused: The file is unreadable or invalid.
    """
    try:
        raw = path.read_bytes()
    except FileNotFoundError:
        return parse_settings("")
    except OSError as error:
        raise Refused("BadSettings", f"{path}: {error}") from None
    if len(raw) > BYTES_MAX:
        raise Refused("BadSettings", f"{path} is longer than {BYTES_MAX} bytes")
    try:
        return parse_settings(raw.decode())
    except UnicodeDecodeError:
        raise Refused("BadSettings", f"{path} is not valid UTF-8") from None
    except Refused as error:
        raise Refused("BadSettings", f"{path}, {error.message}") from None


class SettingsFile:
    """Settings that are reloaded when their file changes."""

    def __init__(self, directory: Path | None) -> None:
        self._path = None if directory is None else directory / FILE
        self._stamp: tuple[int, int, int] | None = None
        self._settings = parse_settings("")

    def current(self) -> Settings:
        """Return the current settings, or the previous ones if the file is invalid."""
        if self._path is None:
            return self._settings
        try:
            file_stat = self._path.stat()
            stamp = file_stat.st_ino, file_stat.st_size, file_stat.st_mtime_ns
        except OSError:
            stamp = 0, 0, 0
        if stamp != self._stamp:
            self._stamp = stamp
            try:
                self._settings = load(self._path)
            except Refused as error:
                log.error("invalid metering settings, keeping the previous ones: %s", error.message)
        return self._settings


_shared_file = cache(SettingsFile)


def settings_of(service: Service) -> Settings:
    """Return the operator's current settings, from one SettingsFile per process."""
    return _shared_file(service.policy_dir).current()


def dump_settings(settings: Settings) -> str:
    """Serialise settings as YAML in the file's format."""

    def part(host_settings: HostSettings) -> dict[str, Any]:
        return {"interval": f"{host_settings.interval_s} s", "meters": list(host_settings.meters)}

    spans = archive_policy.spans_of(settings.policy)
    document = {
        "servers": part(settings.servers),
        "levels": part(settings.levels),
        "traffic": {"meters": list(settings.traffic)},
        "archive_policy": {
            "aggregation_methods": settings.policy["aggregation_methods"],
            "definition": [
                {
                    name: value if name == "points" else f"{int(value) // SECOND_NS} s"
                    for name, value in archive_span._asdict().items()
                    if value is not None
                }
                for archive_span in spans
            ],
        },
        "other_policies": dict(settings.other_policies),
        "batches": {"timespan": f"{settings.batches_s} s"},
        "usage": {"timespan": f"{settings.usage_s} s"},
        "webhooks": {
            "allow": [str(network) for network in settings.webhooks.allow],
            "ports": list(settings.webhooks.ports),
        },
    }
    source: str = yaml.safe_dump(document, sort_keys=False, width=100)
    return source
