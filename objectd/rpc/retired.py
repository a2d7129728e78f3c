"""Removal of the rows of retired ranges, which a split or merge has replaced or abandoned.

The fence at `wire.RETIRED_STAGE` stays, so that no late write or repair brings a row back.
"""

from __future__ import annotations

import logging

from core.errors import Corrupt
from objectd import wire
from objectd.device import Device
from objectd.index import rows
from objectd.rpc.blobs import Spawn
from objectd.rpc.ring import purge_range

log = logging.getLogger("ringstack.objectd")


class RetiredRanges:
    """Background purges of the retired ranges on the devices of one process."""

    def __init__(self, spawn: Spawn) -> None:
        self._spawn = spawn
        self._purging: set[tuple[Device, bytes]] = set()

    def resume(self, device: Device) -> None:
        """Continue the purges that were unfinished when the device was closed."""
        try:
            device.flush_stats()
            unfinished = [
                key[rows.PARTITIONED_BYTES :]
                for key, value in device.index.scan(
                    rows.STATS_TABLE, rows.after_table(rows.STATS_TABLE)
                )
                if _needs_purge(rows.unpack_stats(value))
            ]
        except Corrupt as error:
            device.on_index_corrupt(error)
            return
        for range_id in unfinished:
            self.purge_if_retired(device, range_id)

    def purge_if_retired(self, device: Device, range_id: bytes) -> None:
        """Start removing a range's rows if the range is durably retired."""
        if _needs_purge(device.stats(range_id)) and (device, range_id) not in self._purging:
            self._purging.add((device, range_id))
            self._spawn(self._purge(device, range_id))

    async def _purge(self, device: Device, range_id: bytes) -> None:
        try:
            await purge_range(device, range_id)
        except Corrupt as error:
            device.on_index_corrupt(error)
        except OSError as error:  # Repair repeats the fence, which starts another purge.
            log.warning("%s cannot remove a retired range: %s", device.identity.name, error)
        finally:
            self._purging.discard((device, range_id))


def _needs_purge(stats: rows.StatsRow) -> bool:
    return stats.stage == wire.RETIRED_STAGE and stats.stored_count > 0
