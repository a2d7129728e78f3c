"""The metrics of a storage daemon. They come from counters in memory, never from a scan."""

from __future__ import annotations

import contextlib
import os
from collections import Counter
from collections.abc import Iterator

from core.observability import metric_catalog as catalog
from core.observability.metric_catalog import Sample
from core.real import RealDisk
from objectd import wire
from objectd.device import Device
from objectd.rpc.server import ObjectServer

# `wire` defines its operations before the reply statuses, which reuse the same numbers.
_CONSTANTS = [name for name, value in vars(wire).items() if isinstance(value, int)]
OPERATION_NAMES: dict[int, str] = {
    getattr(wire, name): name.lower()
    for name in _CONSTANTS[_CONSTANTS.index("PREPARE") : _CONSTANTS.index("OK")]
}


def collect(server: ObjectServer) -> Iterator[Sample]:
    """Yield the samples of the served devices, and the call counts by operation."""
    for device in server.devices.values():
        yield from _device_samples(device)
    calls = Counter[str]()
    for operation, count in server.calls.items():
        calls[OPERATION_NAMES.get(operation, "other")] += count
    for name, count in sorted(calls.items()):
        yield catalog.STORAGE_CALLS.sample(count, name)


def _device_samples(device: Device) -> Iterator[Sample]:
    status = device.status()
    values: dict[catalog.Metric, float] = {
        catalog.DEVICE_WRITABLE: status.writable,
        catalog.DEVICE_RESYNCING: bool(status.doubt),
        catalog.DEVICE_USED: status.log_bytes,
        catalog.DEVICE_LIVE: status.live_bytes,
        catalog.DEVICE_BLOBS: status.blob_count,
        catalog.DEVICE_REGISTERS: status.register_count,
        catalog.DEVICE_DAMAGED: status.damaged,
        catalog.DEVICE_DAMAGE_FOUND: device.damage.detected_count,
        catalog.SCRUB_PROGRESS: status.scrubbed,
        catalog.SCRUB_ROUNDS: status.scrub_rounds,
    }
    # The space of a failed disk is unknown, and must not look like a full disk.
    if status.writable and isinstance(device.disk, RealDisk):
        with contextlib.suppress(OSError):
            file_system = os.statvfs(device.disk.root)
            values[catalog.DEVICE_SIZE] = file_system.f_blocks * file_system.f_frsize
            values[catalog.DEVICE_FREE] = status.free_bytes
    for metric, value in values.items():
        yield metric.sample(value, device.identity.name)
