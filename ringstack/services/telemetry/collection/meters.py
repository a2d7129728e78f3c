"""Catalogue of meters by resource type, with Ceilometer's names and units. Pure."""

from __future__ import annotations

from collections.abc import Mapping

BYTES, REQUESTS, PACKETS, NS, MIB, GIB = "B", "request", "packet", "ns", "MiB", "GiB"

SERVER_METERS: Mapping[str, Mapping[str, str]] = {
    "instance": {
        "cpu": NS,
        "cpu_util": "%",
        "vcpus": "vcpu",
        "power.state": "",
        **dict.fromkeys(("memory", "memory.usage", "memory.available", "memory.resident"), MIB),
        **dict.fromkeys(("memory.swap.in", "memory.swap.out"), MIB),
        **dict.fromkeys(("disk.root.size", "disk.ephemeral.size"), GIB),
    },
    "instance_disk": {
        **dict.fromkeys(("disk.device.read.bytes", "disk.device.write.bytes"), BYTES),
        **dict.fromkeys(("disk.device.read.requests", "disk.device.write.requests"), REQUESTS),
        **dict.fromkeys(("disk.device.read.latency", "disk.device.write.latency"), NS),
        **dict.fromkeys(
            ("disk.device.capacity", "disk.device.allocation", "disk.device.usage"), BYTES
        ),
    },
    "instance_network_interface": {
        f"network.{way}.{counter}": unit
        for way in ("incoming", "outgoing")
        for counter, unit in {
            "bytes": BYTES,
            "packets": PACKETS,
            "packets.drop": PACKETS,
            "packets.error": PACKETS,
        }.items()
    },
}
LEVELS: Mapping[str, Mapping[str, str]] = {
    "volume": dict.fromkeys(("volume.size", "volume.snapshot.size", "volume.backup.size"), GIB),
    "image": {"image.size": BYTES},
    "network": {"ip.floating": "ip"},
    "queue": {
        **{f"queue.messages.{state}": "message" for state in ("visible", "in_flight", "delayed")},
        "queue.oldest_message.age": "s",
    },
    "swift_account": {
        "storage.objects": "object",
        "storage.objects.size": BYTES,
        "storage.objects.containers": "container",
        "storage.containers.objects": "object",
        "storage.containers.objects.size": BYTES,
    },
}
# Requests, bytes in and bytes out. Bucket meters have separate names, so that sums count nothing
# twice.
ACCOUNT_METERS = (
    "storage.api.request",
    "storage.objects.incoming.bytes",
    "storage.objects.outgoing.bytes",
)
BUCKET_METERS = tuple(name.replace("storage.", "storage.containers.") for name in ACCOUNT_METERS)
API_REQUEST, API_ERRORS, API_DURATION = "api.request", "api.request.errors", "api.request.duration"
TRAFFIC: Mapping[str, Mapping[str, str]] = {
    "identity": {API_REQUEST: REQUESTS, API_ERRORS: REQUESTS, API_DURATION: "s"},
    "swift_account": dict(
        zip(ACCOUNT_METERS + BUCKET_METERS, (REQUESTS, BYTES, BYTES) * 2, strict=True)
    ),
}
UNITS: Mapping[str, str] = {
    name: unit
    for group in (SERVER_METERS, LEVELS, TRAFFIC)
    for meters in group.values()
    for name, unit in meters.items()
}


def names_of(group: Mapping[str, Mapping[str, str]]) -> tuple[str, ...]:
    """Return the names of all meters in a group."""
    return tuple(name for meters in group.values() for name in meters)
