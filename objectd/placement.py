"""The ring epoch in force in this process, and validation of range calls.

An epoch is stored durably before it takes effect, because calls for an older replica set are then
rejected permanently. Calls for a newer replica set are rejected until the caller has sent that
epoch. A damaged file of a newer epoch counts as a known epoch, so no older epoch is used instead.
"""

from __future__ import annotations

from collections.abc import Callable

from objectd import wire
from ring.epoch import Epoch

CACHED_MAX = 100_000

PersistEpoch = Callable[[Epoch], None]


class Placement:
    """The ring epoch that this process currently uses.

    `persist` stores a newer epoch durably, and may raise OSError or Conflict. While the current
    epoch's number is below `min_epoch`, calls that name a replica set are rejected.
    """

    def __init__(self, epoch: Epoch, persist: PersistEpoch, *, min_epoch: int = 0) -> None:
        self.epoch = epoch
        self._persist = persist
        self._min_epoch = min_epoch
        self._config_by_range: dict[bytes, int] = {}

    def install(self, epoch: Epoch) -> bool:
        """Store and activate a newer epoch. Return False if it is not newer."""
        if epoch.number <= self.epoch.number:
            return False
        self._persist(epoch)
        self.epoch = epoch
        self._config_by_range.clear()
        return True

    def rejection_status(self, range_id: bytes, config: int) -> int | None:
        """Return an error status if the caller uses a different replica set for a range.

        `config` is the number of the epoch in which the caller's replica set took effect. The
        result is OLD_RING if the caller's ring is outdated, NEW_RING if this process's ring is
        outdated, and None if the call may proceed.
        """
        if config == wire.ANY_CONFIG:
            return None
        if self.epoch.number < self._min_epoch:
            return wire.NEW_RING
        since = self._config_by_range.get(range_id)
        if since is None:
            since = self.epoch.since[self.epoch.partition(range_id)]
            if len(self._config_by_range) >= CACHED_MAX:
                self._config_by_range.clear()
            self._config_by_range[range_id] = since
        if config == since:
            return None
        return wire.OLD_RING if config < since else wire.NEW_RING
