"""Device calls for background work, with long timeouts and explicit failures.

A hung device keeps its connections, so work on many partitions would wait for it at each one. After
a timeout, the device is therefore retried only occasionally and with a short timeout, until it
responds.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from core.ballot import is_on_all_replicas
from core.env import Buffer
from core.errors import Unavailable
from core.rpc.frame import Frame
from core.rpc.link import Link
from objectd import maintenance_wire, wire
from store.cluster import Target

TIMEOUT_S = 10.0
RETRY_TIMEOUT_S = 1.0  # Timeout for a device that timed out before.


async def call_with_timeout(
    link: Link, operation: int, device: int, head: bytes, body: Buffer = b""
) -> Frame:
    """Call a device and return its response, regardless of the status.

    Raises:
        Unavailable: The device does not respond in time.
    """
    loop = asyncio.get_running_loop()
    until_s = link.silent_until_s.get(device)
    if until_s is None or until_s <= loop.time():
        try:
            async with asyncio.timeout(TIMEOUT_S if until_s is None else RETRY_TIMEOUT_S):
                return await link.request(operation, device, head, body)
        except TimeoutError:
            link.silent_until_s[device] = loop.time() + TIMEOUT_S
    raise Unavailable("NoAnswer", f"device {device} is not responding")


async def call_for_body(link: Link, operation: int, device: int, head: bytes) -> bytes | memoryview:
    """Call a device and return the response body. Raise Unavailable on failure."""
    return (await call_device(link, operation, device, head)).body


async def call_device(link: Link, operation: int, device: int, head: bytes) -> Frame:
    """Call a device and return the response frame. Raise Unavailable on failure."""
    frame = await call_with_timeout(link, operation, device, head)
    if frame.status not in {wire.OK, wire.STALE}:
        raise Unavailable("NoAnswer", f"device {device} returned status {frame.status}")
    return frame


def newest_common_floor(floors: Iterable[bytes]) -> bytes:
    """Return the highest of the tombstone `floors` known to have reached every replica.

    Return b"" if there is no such floor.
    """
    return max(filter(is_on_all_replicas, floors), default=b"")


async def share_generation(device: Target, source: Target) -> None:
    """Raise the garbage collection generation of `source` to that of `device`.

    `device` would otherwise reject data copied from `source` as coming from an earlier generation.
    The generations differ after a sweep was interrupted at its start. That sweep resumes only when
    all devices are up, and copying must not wait for it.

    Raises:
        Unavailable: One of the devices does not respond.
    """
    state = maintenance_wire.decode_generation(await _call_for_head(device, wire.GENERATION, b""))
    if state.number:
        await _call_for_head(
            source, wire.BEGIN_SWEEP, wire.encode(maintenance_wire.SweepCall(state.number))
        )


async def _call_for_head(target: Target, operation: int, head: bytes) -> bytes | memoryview:
    return (await call_device(target.link, operation, target.device, head)).head
