"""The creation of a key with a given history, whose version IDs and times are kept."""

from __future__ import annotations

from collections.abc import Sequence

from core.env import Env
from core.errors import Conflict
from store import names
from store.objects.decision import VersionedMutation
from store.pending_changes import ObjectChange
from store.record import ObjectRecord
from store.register.register_types import NewRecord, StoredRecord


class HistoryMutation(VersionedMutation):
    """The mutation that stores `history`, newest first, unless the key has any version.

    `inline` is the body of the newest version, and `stamp` the lowest stamp of all their blobs.
    """

    def __init__(
        self, env: Env, history: Sequence[ObjectRecord], inline: bytes, stamp: int
    ) -> None:
        super().__init__(env, None)
        self._history = history
        self._inline = inline
        self._stamp = stamp

    def __call__(self, current: StoredRecord) -> NewRecord:
        """Return the new record, or raise Conflict."""
        if current.exists:
            raise Conflict("ObjectExists", "an object with this name already exists")
        self.new_record, *older = self._history
        if older:
            self.pages.open(current)
            self.new_record = self.pages.close(
                [self.new_record, *map(self._strip_long_fields, older)]
            )
        return names.object_entry(self.new_record, self._inline, stamp=self._stamp)

    def describe(self) -> Sequence[ObjectChange]:
        """Return no change, because the versions have already had their events."""
        return ()
