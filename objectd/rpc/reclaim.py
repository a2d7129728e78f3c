"""RPC handlers for tombstone reclamation: raise floors, list and remove names.

Each call names a replica set of its range, and is rejected if this process uses a different one.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from core.ballot import is_reached
from core.rpc.frame import Frame
from core.rpc.link import ServerConnection
from objectd import maintenance_wire, wire
from objectd.device import Device
from objectd.rpc.blobs import status_of
from objectd.rpc.ring import mark_failed

log = logging.getLogger("ringstack.objectd")

RejectMisplaced = Callable[[ServerConnection, Frame, bytes, int], bool]


class ReclaimCalls:
    """Handlers for reclaim calls.

    `misplaced` rejects a call that is addressed to another replica set.
    """

    def __init__(self, misplaced: RejectMisplaced) -> None:
        self._reject_misplaced = misplaced
        self.operations = {
            wire.FLOOR: self._floor,
            wire.TOMBSTONES: self._tombstones,
            wire.HOLDS: self._holds,
            wire.RECLAIM: self._reclaim,
        }

    def _floor(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = maintenance_wire.decode_floor(call.head)
        if self._reject_misplaced(connection, call, message.range_id, message.config):
            return
        local_floor = device.stats(message.range_id).floor
        if (
            message.common_floor
            and not is_reached(message.common_floor, local_floor)
            and not device.state.doubt
        ):
            log.error(
                "%s is an older copy: its tombstone floor is behind a previously recorded value",
                device.identity.name,
            )
            connection.reply(call, wire.FAILED)
            try:
                device.begin_doubt()
            except OSError as error:  # The device cannot even persist its doubt.
                device.index_incomplete = True
                mark_failed(device, error)
            return
        if local_floor >= message.floor:
            connection.reply(call, wire.OK)
            return
        device.reclaim.write_floor(
            message.range_id,
            message.floor,
            lambda error: connection.reply(call, status_of(error)),
        )

    def _tombstones(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = maintenance_wire.decode_tombstones_call(call.head)
        if not self._reject_misplaced(connection, call, message.range_id, message.config):
            page = device.reclaim.tombstones(message)
            connection.reply(call, wire.OK, b"", wire.encode(page))

    def _holds(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = maintenance_wire.decode_rows(call.head)
        if not self._reject_misplaced(connection, call, message.range_id, message.config):
            tombstone_flags = device.reclaim.holds_tombstones(message.range_id, message.rows)
            connection.reply(call, wire.OK, b"", wire.encode(tombstone_flags))

    def _reclaim(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = maintenance_wire.decode_rows(call.head)
        if self._reject_misplaced(connection, call, message.range_id, message.config):
            return
        names = device.reclaim.reclaimable(message.range_id, message.rows)
        reply_body = wire.encode(len(names))
        if not names:
            connection.reply(call, wire.OK, b"", reply_body)
            return
        if message.floor > device.stats(message.range_id).floor:
            device.reclaim.write_floor(message.range_id, message.floor, _ignore_result)
        device.reclaim.write_forget(
            message.range_id,
            names,
            lambda error: connection.reply(call, status_of(error), b"", reply_body),
        )


def _ignore_result(_: OSError | None) -> None:
    """Ignore the result of a floor write. If it fails, the following FORGET write fails too."""
