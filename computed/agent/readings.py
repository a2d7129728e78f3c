"""What libvirt says of guests, as meters by the names and in the units that Ceilometer gave them. Pure.

Statistics come in the form of `virConnectGetAllDomainStats`: `{"cpu.time": 12, "net.0.name": "tap1", …}`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from core.telemetry.batches import DISK, INTERFACE, SERVER, Reading

Statistics = Mapping[str, Any]

KIB = 1024
DISK_METERS = {
    "disk.device.read.bytes": "rd.bytes",
    "disk.device.read.requests": "rd.reqs",
    "disk.device.read.latency": "rd.times",
    "disk.device.write.bytes": "wr.bytes",
    "disk.device.write.requests": "wr.reqs",
    "disk.device.write.latency": "wr.times",
    "disk.device.capacity": "capacity",
    "disk.device.allocation": "allocation",
    "disk.device.usage": "physical",
}
INTERFACE_METERS = {
    "network.incoming.bytes": "rx.bytes",
    "network.incoming.packets": "rx.pkts",
    "network.incoming.packets.drop": "rx.drop",
    "network.incoming.packets.error": "rx.errs",
    "network.outgoing.bytes": "tx.bytes",
    "network.outgoing.packets": "tx.pkts",
    "network.outgoing.packets.drop": "tx.drop",
    "network.outgoing.packets.error": "tx.errs",
}
MEMORY_METERS = {  # MiB here, KiB there
    "memory": "balloon.current",
    "memory.available": "balloon.available",
    "memory.resident": "balloon.rss",
    "memory.swap.in": "balloon.swap_in",
    "memory.swap.out": "balloon.swap_out",
}


class Busy(NamedTuple):
    """For how long the processors of a guest had been busy at an instant, all together."""

    at_us: int
    busy_ns: int


def cpu_ns(stats: Statistics) -> int | None:
    """What a guest's processors have used since it was started; None for one that is off.

    Where they are not counted one by one, it is what the whole machine has used, its devices included.
    """
    count = stats.get("vcpu.maximum", 0)
    each = [stats.get(f"vcpu.{at}.time") for at in range(count)]
    known = [one for one in each if one is not None]
    if known and len(known) == stats.get("vcpu.current", count):
        return int(sum(known))
    whole: int | None = stats.get("cpu.time")
    return whole


def busy_ns(stats: Statistics) -> int | None:
    """The same, and for how long they had something to do while the host let them wait: what a guest itself calls busy."""
    used_ns = cpu_ns(stats)
    if used_ns is None:
        return None
    count = stats.get("vcpu.maximum", 0)
    return used_ns + int(sum(stats.get(f"vcpu.{at}.delay", 0) for at in range(count)))


def cpu_util(before: Busy | None, now: Busy, vcpus: int) -> float | None:
    """Percent of the time since the last look in which a guest's processors were busy.

    None when it has begun anew since, or nobody had looked.
    """
    if before is None or now.at_us <= before.at_us or now.busy_ns < before.busy_ns or vcpus < 1:
        return None
    share = (now.busy_ns - before.busy_ns) / ((now.at_us - before.at_us) * 1000 * vcpus)
    return min(100.0, 100 * share)


def of_server(server_id: str, stats: Statistics, before: Busy | None, at_us: int) -> Reading:
    """Of the server as a whole."""
    vcpus = stats.get("vcpu.current", stats.get("vcpu.maximum"))
    found = {name: stats.get(key) for name, key in MEMORY_METERS.items()}
    found = {name: kib / KIB for name, kib in found.items() if kib is not None}
    free = stats.get("balloon.usable", stats.get("balloon.unused"))
    if free is not None and "memory.available" in found:
        found["memory.usage"] = found["memory.available"] - free / KIB
    now_ns = busy_ns(stats)
    if now_ns is not None:
        found["cpu_util"] = cpu_util(before, Busy(at_us, now_ns), vcpus or 0)
    found |= {"cpu": cpu_ns(stats), "vcpus": vcpus, "power.state": stats.get("state.state")}
    return Reading(server_id, SERVER, "", _known(found))


def of_parts(server_id: str, stats: Statistics) -> Iterator[Reading]:
    """Of its disks and interfaces."""
    for group, kind, meters in (
        ("block", DISK, DISK_METERS),
        ("net", INTERFACE, INTERFACE_METERS),
    ):
        for at in range(stats.get(f"{group}.count", 0)):
            part = stats.get(f"{group}.{at}.name")
            values = {name: stats.get(f"{group}.{at}.{key}") for name, key in meters.items()}
            if part and (known := _known(values)):
                yield Reading(server_id, kind, str(part), known)


def _known(values: Mapping[str, float | None]) -> dict[str, float]:
    return {name: float(value) for name, value in values.items() if value is not None}


def chosen(readings: Iterator[Reading], meters: frozenset[str]) -> Iterator[Reading]:
    """What an operator wants to have of it."""
    for one in readings:
        values = {name: value for name, value in one.values.items() if name in meters}
        if values:
            yield Reading(one.server_id, one.kind, one.part, values)
