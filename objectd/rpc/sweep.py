"""RPC handlers for the orphan sweep: passes, blob references and blob touches."""

from __future__ import annotations

import itertools
import logging
from collections.abc import Callable, Coroutine
from typing import Any

from core.errors import Corrupt
from core.limits import MIB
from core.rpc.frame import Frame
from core.rpc.link import ServerConnection
from objectd import maintenance_wire, wire
from objectd.device import Device
from objectd.generation import ReferenceRow
from objectd.index import rows
from objectd.index.rows import RegisterRow
from objectd.rpc.blobs import status_of

log = logging.getLogger("ringstack.objectd")

SCANNED_MAX = 4000  # Maximum rows scanned per page.
PAGE_BYTES = 2 * MIB

Spawn = Callable[[Coroutine[Any, Any, None]], None]


class SweepCalls:
    """Handlers for sweep calls. `spawn` runs coroutines that wait for the disk."""

    def __init__(self, spawn: Spawn) -> None:
        self._spawn = spawn
        self.operations = {
            wire.GENERATION: self._generation,
            wire.BEGIN_SWEEP: self._begin,
            wire.REFERENCES: self._references,
            wire.END_SWEEP: self._end,
            wire.TOUCH: self._touch,
        }

    @staticmethod
    def _generation(device: Device, connection: ServerConnection, call: Frame) -> None:
        generation = device.generation
        state = maintenance_wire.GenerationState(
            generation.number, generation.started_us, generation.complete
        )
        connection.reply(call, wire.OK, wire.encode(state))

    def _begin(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        """Raise the sweep generation, unless the device has already reached it."""
        message = maintenance_wire.decode_sweep(call.head)
        if message.number <= device.generation.number:
            self._generation(device, connection, call)
            return

        def done(error: OSError | None) -> None:
            if error is None:
                self._generation(device, connection, call)
            else:
                connection.reply(call, status_of(error))

        device.generation.raise_to(message.number, done)

    @staticmethod
    def _end(device: Device, connection: ServerConnection, call: Frame) -> None:
        device.generation.end_pass(maintenance_wire.decode_sweep(call.head).number)
        connection.reply(call, wire.OK)

    def _references(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = maintenance_wire.decode_references_call(call.head)
        generation = device.generation
        if not _can_serve(device, message):
            connection.reply(call, wire.ABSENT)
            return
        walk = generation.replaced_records if message.replaced else generation.current_records
        scanned_count = size = 0
        last, references = b"", list[ReferenceRow]()
        for reference in itertools.islice(walk(message.after), SCANNED_MAX):
            scanned_count += 1
            last = reference.key
            if reference.row is not None:
                references.append(reference)
                size += reference.row.meta_bytes
                if size > PAGE_BYTES:
                    break
        more = scanned_count == SCANNED_MAX or size > PAGE_BYTES
        self._spawn(_send_references(device, connection, call, references, last if more else b""))

    @staticmethod
    def _touch(device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_touch(call.head)
        stamps: list[int | None] = []

        def done(error: OSError | None) -> None:
            connection.reply(call, status_of(error), b"", wire.encode(stamps))

        device.generation.touch(message.blobs, stamps, done)


async def _send_references(
    device: Device,
    connection: ServerConnection,
    call: Frame,
    references: list[ReferenceRow],
    after: bytes,
) -> None:
    """Reply with the records' metadata.

    Metadata that is not stored in the index is read from the log and verified.
    """
    await connection.writable()
    message = maintenance_wire.decode_references_call(call.head)
    referencing: list[maintenance_wire.ReferencingRecord] = []
    for reference in references:
        try:
            meta = await _read_current_meta(device, reference, replaced=message.replaced)
        except (OSError, Corrupt) as error:
            log.error(
                "%s: cannot read a record that references blobs: %s", device.identity.name, error
            )
            connection.reply(call, wire.CORRUPT)
            return
        if meta:
            referencing.append(_referencing_record(reference, meta, replaced=message.replaced))
    if not _can_serve(device, message):
        connection.reply(call, wire.ABSENT)
        return
    connection.reply(
        call, wire.OK, b"", wire.encode(maintenance_wire.ReferencesPage(referencing, after))
    )


def _can_serve(device: Device, message: maintenance_wire.ReferencesCall) -> bool:
    """Return True if the device can list all blob references for the requested sweep pass.

    The device must be in that pass and have tracked every record replaced since it began. With pass
    number 0, only current records can be listed.
    """
    generation = device.generation
    if not message.number:
        return not message.replaced
    return generation.number == message.number and generation.complete


def _referencing_record(
    reference: ReferenceRow, meta: bytes, *, replaced: bool
) -> maintenance_wire.ReferencingRecord:
    assert reference.row is not None
    if replaced:
        return maintenance_wire.ReferencingRecord(b"", b"", reference.row.ballot, meta)
    range_id, key = reference.key[: wire.RANGE_BYTES], reference.key[wire.RANGE_BYTES :]
    return maintenance_wire.ReferencingRecord(
        range_id, reference.row.name or key, reference.row.ballot, meta
    )


async def _read_current_meta(device: Device, reference: ReferenceRow, *, replaced: bool) -> bytes:
    """Return a register's metadata, or b"" if the record was replaced and is now unreadable.

    A replaced record appears later, in the listing of replaced records. Any other read failure
    raises OSError or Corrupt.
    """
    row = reference.row
    while True:
        assert row is not None
        try:
            return await _read_meta(device, row)
        except (OSError, Corrupt):
            value = device.index.get(rows.REGISTER_TABLE + reference.key)
            current = None if replaced or value is None else rows.unpack_register(value)
            if replaced or current == row:
                raise
            if current is None or current.ballot != row.ballot:
                return b""
            row = current  # Compaction moved the record meanwhile.


async def _read_meta(device: Device, row: RegisterRow) -> bytes:
    """Return a row's metadata. Raise OSError or Corrupt if it is unreadable."""
    if row.damaged:
        raise Corrupt("Damaged", "its body is lost on this device")
    if row.meta or not row.meta_bytes:
        return row.meta
    body = await device.log.read(row.position.segment, row.body_offset, row.total_body_bytes)
    if wire.digest_of(body) != row.digest:
        raise Corrupt("BadRecord", "its body failed verification")
    return body[row.summary_bytes : row.summary_bytes + row.meta_bytes]
