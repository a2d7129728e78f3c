"""Fast creation of many records, which are written to the devices without a proxy."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping

from objectd import wire
from objectd.device import Device
from store import envelope, names
from store.record import ObjectRecord
from store.register.register_types import NewRecord

TOMBSTONE = NewRecord(envelope.NIL, flags=wire.TOMBSTONE)


def small_object(size: int = 1, expires_s: int = 0) -> NewRecord:
    """Return the entry of an object with an inline body of `size` bytes."""
    record = ObjectRecord(1, size, "etag", "a/b", {}, (), size, expires_s)
    return names.object_entry(record, bytes(size))


async def write_registers(
    devices: Iterable[Device], range_id: bytes, entries: Mapping[str, NewRecord], ballot: bytes
) -> None:
    """Store the entries at `ballot` on each device, and wait until they are durable."""
    loop = asyncio.get_running_loop()
    accepts = []
    for name, entry in entries.items():
        meta = envelope.encode_envelope(
            envelope.child_envelope(envelope.EMPTY, ballot, entry.record)
        )
        body = entry.summary + meta + entry.inline
        call = wire.Accept(
            *(range_id, name.encode(), ballot, entry.flags, entry.size, entry.expires_s),
            *(wire.digest_of(body), len(entry.summary), len(meta)),
        )
        accepts.append((call, body))
    for device in devices:
        written = [loop.create_future() for _ in accepts]
        for (call, body), future in zip(accepts, written, strict=True):
            device.write_register(call, body, future.set_result)
        for future in written:
            assert await future is None
