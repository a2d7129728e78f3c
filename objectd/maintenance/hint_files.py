"""Background writing of hint files for sealed segments, at a limited rate."""

from __future__ import annotations

import asyncio
import logging

from core.errors import Corrupt
from core.limits import MIB
from objectd.device import Device
from objectd.log.hints import HintWriter, hint_path
from objectd.log.writer import DIRECTORY

log = logging.getLogger("ringstack.objectd")

RATE_BYTES_S = 64 * MIB
# Pause as a multiple of the batch duration. Hints are not urgent, and small records cost more time
# than their size suggests.
PAUSE_FACTOR = 9


async def write_missing(device: Device) -> int:
    """Write hints for sealed segments that have none, and return how many.

    Raises:
        OSError: A disk operation failed.
    """
    written = 0
    existing_files = set(device.disk.list_directory(DIRECTORY))
    for segment in device.log.segments:
        if segment == device.log.active or segment in device.hint_checked:
            continue
        # After this pass the segment either has a hint or is not worth one.
        device.hint_checked.add(segment)
        if hint_path(segment).removeprefix(f"{DIRECTORY}/") not in existing_files:
            written += await _write(device, segment)
    return written


async def _write(device: Device, segment: int) -> bool:
    loop = asyncio.get_running_loop()
    writer = HintWriter(device.log, segment)
    try:
        began_s = loop.time()
        while covered_bytes := await device.env.offload(writer.step):
            if not writer.is_worthwhile:
                return False
            await asyncio.sleep(
                max(covered_bytes / RATE_BYTES_S, PAUSE_FACTOR * (loop.time() - began_s))
            )
            began_s = loop.time()
    except Corrupt as error:
        log.info(
            "%s: could not build the hint file of segment %d: %s",
            device.identity.name,
            segment,
            error.message,
        )
        return False
    if segment not in device.log.segments:  # Compaction removed the segment meanwhile.
        return False
    data = writer.finish()
    await device.env.offload(lambda: device.disk.write_file(hint_path(segment), data))
    if segment not in device.log.segments:
        device.disk.remove(hint_path(segment))
    return True
