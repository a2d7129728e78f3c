"""Conversion of libvirt statistics to meters with Ceilometer's names and units. Pure.

The input has the form of `virConnectGetAllDomainStats`, such as `{"cpu.time": 12, "net.0.name":
"tap1"}`.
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
MEMORY_METERS = {  # The meters are in MiB, and libvirt reports KiB.
    "memory": "balloon.current",
    "memory.available": "balloon.available",
    "memory.resident": "balloon.rss",
    "memory.swap.in": "balloon.swap_in",
    "memory.swap.out": "balloon.swap_out",
}


class CpuSample(NamedTuple):
    """The total busy time of a guest's CPUs at one instant."""

    at_us: int
    busy_ns: int


def cpu_ns(stats: Statistics) -> int | None:
    """Return a guest's CPU time since it started, in nanoseconds, or None if it is off.

    The result is the sum of the per-vCPU counters. If any is missing, it is the time of the whole
    domain, which includes device emulation.
    """
    count = stats.get("vcpu.maximum", 0)
    reported_times = [stats.get(f"vcpu.{index}.time") for index in range(count)]
    vcpu_times = [time_ns for time_ns in reported_times if time_ns is not None]
    if vcpu_times and len(vcpu_times) == stats.get("vcpu.current", count):
        return int(sum(vcpu_times))
    domain_time: int | None = stats.get("cpu.time")
    return domain_time


def busy_ns(stats: Statistics) -> int | None:
    """Return a guest's CPU time plus its steal time, which the guest counts as busy."""
    used_ns = cpu_ns(stats)
    if used_ns is None:
        return None
    count = stats.get("vcpu.maximum", 0)
    return used_ns + int(sum(stats.get(f"vcpu.{index}.delay", 0) for index in range(count)))


def cpu_util(before: CpuSample | None, now: CpuSample, vcpus: int) -> float | None:
    """Return the percentage of time that a guest's CPUs were busy since `before`.

    Return None if there is no earlier sample or the guest has restarted.
    """
    if before is None or now.at_us <= before.at_us or now.busy_ns < before.busy_ns or vcpus < 1:
        return None
    fraction = (now.busy_ns - before.busy_ns) / ((now.at_us - before.at_us) * 1000 * vcpus)
    return min(100.0, 100 * fraction)


def server_readings(
    server_id: str, stats: Statistics, before: CpuSample | None, at_us: int
) -> Reading:
    """Return the server-level CPU, memory and power meters of a guest."""
    vcpus = stats.get("vcpu.current", stats.get("vcpu.maximum"))
    values = {name: stats.get(key) for name, key in MEMORY_METERS.items()}
    values = {name: kib / KIB for name, kib in values.items() if kib is not None}
    free = stats.get("balloon.usable", stats.get("balloon.unused"))
    if free is not None and "memory.available" in values:
        values["memory.usage"] = values["memory.available"] - free / KIB
    now_ns = busy_ns(stats)
    if now_ns is not None:
        values["cpu_util"] = cpu_util(before, CpuSample(at_us, now_ns), vcpus or 0)
    values |= {"cpu": cpu_ns(stats), "vcpus": vcpus, "power.state": stats.get("state.state")}
    return Reading(server_id, SERVER, "", _drop_missing(values))


def device_readings(server_id: str, stats: Statistics) -> Iterator[Reading]:
    """Yield the readings of a guest's disks and interfaces."""
    for group, kind, meters in (
        ("block", DISK, DISK_METERS),
        ("net", INTERFACE, INTERFACE_METERS),
    ):
        for index in range(stats.get(f"{group}.count", 0)):
            device = stats.get(f"{group}.{index}.name")
            values = {name: stats.get(f"{group}.{index}.{key}") for name, key in meters.items()}
            if device and (present := _drop_missing(values)):
                yield Reading(server_id, kind, str(device), present)


def _drop_missing(values: Mapping[str, float | None]) -> dict[str, float]:
    return {name: float(value) for name, value in values.items() if value is not None}


def enabled_readings(readings: Iterator[Reading], meters: frozenset[str]) -> Iterator[Reading]:
    """Yield the readings restricted to the meters that the operator has enabled."""
    for reading in readings:
        values = {name: value for name, value in reading.values.items() if name in meters}
        if values:
            yield Reading(reading.server_id, reading.kind, reading.part, values)
