"""A cache of the payloads of recently used log entries, shared by all projects. Pure."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping

CAPACITY_BYTES = 32 * 1024 * 1024
OVERHEAD_BYTES = 200  # The approximate memory that a payload needs beside its bytes.

Payloads = Mapping[bytes, bytes]  # Encoded payloads by digest.


class PayloadCache:
    """Payloads by project and entry number. The least recently used entry is evicted first."""

    def __init__(self, capacity_bytes: int = CAPACITY_BYTES) -> None:
        self._capacity_bytes = capacity_bytes
        self._entries: OrderedDict[tuple[str, int], Payloads] = OrderedDict()
        self.size_bytes = 0

    def get(self, project_id: str, number: int) -> Payloads | None:
        """Return the payloads of an entry, or None if they are not cached."""
        payloads = self._entries.get((project_id, number))
        if payloads is not None:
            self._entries.move_to_end((project_id, number))
        return payloads

    def put(self, project_id: str, number: int, payloads: Payloads) -> None:
        """Cache the payloads of an entry."""
        self.discard(project_id, number)
        if payloads:
            self._entries[project_id, number] = payloads
            self.size_bytes += _size_of(payloads)
        while self.size_bytes > self._capacity_bytes:
            self.size_bytes -= _size_of(self._entries.popitem(last=False)[1])

    def discard(self, project_id: str, number: int) -> None:
        """Evict an entry if it is cached."""
        self.size_bytes -= _size_of(self._entries.pop((project_id, number), {}))


def _size_of(payloads: Payloads) -> int:
    return sum(map(len, payloads.values())) + OVERHEAD_BYTES * len(payloads)
