"""Cache of confirmed records, which the change counters of local devices keep linearizable.

The client samples the counters of a register's local replicas before it sends a read or an accept.
A record that a majority confirms is cached with the counters of its local holders. While those
counters are unchanged, these holders would confirm the record again. If they are a majority, a read
needs no message. Otherwise, `store.register.batched_read` requests the remaining confirmations.
docs/internals/local-reads.md has the proof and the assumptions.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable
from operator import attrgetter
from typing import NamedTuple

import msgspec

from core.env import CounterView
from core.limits import MIB
from core.rpc.frame import Frame
from core.rpc.link import Link
from objectd import wire
from store.cluster import Cluster, Replicas, Target
from store.majority import Majority
from store.register.register_types import Register, StoredRecord

log = logging.getLogger("ringstack.store")

CACHE_BYTES = 128 * MIB
ENTRY_OVERHEAD_BYTES = 700  # The Python objects of one entry, without the bytes that they hold.
ATTACH_RETRY_S = 1.0
UNSHARED_RETRY_S = 60.0  # For a device whose table this process cannot map.
_REVOKED = (0,)


class CounterTable:
    """A device's change counters, valid while `words[0]` equals `owner` and objectd is alive."""

    __slots__ = ("_view", "owner", "words")

    def __init__(self, view: CounterView, owner: int) -> None:
        self._view: CounterView | None = view
        self.words = view.words
        self.owner = owner

    def is_valid(self) -> bool:
        """Return True if the counters that were read before this call were still maintained."""
        view = self._view
        if view is not None and self.words[0] == self.owner and view.is_owner_alive():
            return True
        self.release()
        return False

    def release(self) -> None:
        """Unmap the table, although cache entries may still refer to this object."""
        self._view, self.words = None, _REVOKED


class Sample(NamedTuple):
    """The counters of a register's local replicas at one moment.

    `counts` maps a replica's position to its table, and to the sum of the range's and the
    register's counter in that table. `local_count` includes the local replicas without a table.
    """

    key: bytes
    stage: int
    range_word: int
    register_word: int
    replicas: Replicas
    counts: dict[int, tuple[CounterTable, int]]
    local_count: int


class Entry(msgspec.Struct, gc=False):
    """A record, the tables of the local replicas that confirmed it, and the sum of their counters.

    `watched` has the positions of those replicas in `replicas`.
    """

    record: StoredRecord
    replicas: Replicas
    watched: tuple[int, ...]
    is_quorum: bool
    stage: int
    range_word: int
    register_word: int
    tables: tuple[CounterTable, ...]
    total: int
    size_bytes: int


class RecordCache:
    """An LRU cache of at most `bytes_max` bytes of records.

    `is_local` returns True for a link to an objectd on this machine.
    """

    def __init__(
        self,
        cluster: Cluster,
        bytes_max: int = CACHE_BYTES,
        is_local: Callable[[Link], bool] = attrgetter("is_local"),
    ) -> None:
        self._cluster = cluster
        self._bytes_max = bytes_max
        self.is_local = is_local
        self._entries: OrderedDict[bytes, Entry] = OrderedDict()  # By range ID plus name.
        self._placement = cluster.placement
        # A device ID can be reused at another address, so the key includes the links.
        self._tables: dict[Target, CounterTable] = {}
        self._next_attach_s: dict[Target, float] = {}
        self.size_bytes = 0
        self.hits = 0

    def get(self, register: Register) -> StoredRecord | None:
        """Return the register's current record, or None if that requires a message."""
        entry = self.unchanged_entry(register)
        if entry is None or not entry.is_quorum:
            return None
        self.hits += 1
        return entry.record

    def unchanged_entry(self, register: Register) -> Entry | None:
        """Return the register's entry, if its watched replicas still hold the record."""
        key = register.range_id + register.name
        entry = self._entries.get(key)
        if entry is None:
            return None
        if register.stage < entry.stage or not _is_unchanged(entry):
            self._remove(key)
            return None
        self._entries.move_to_end(key)
        return entry

    def sample(self, register: Register, replicas: Replicas) -> Sample:
        """Sample the counters before a round."""
        if self._placement is not self._cluster.placement:
            self._placement = self._cluster.placement
            while self._tables:
                self._tables.popitem()[1].release()
            self._next_attach_s.clear()
        key = register.range_id + register.name
        range_word, register_word = wire.counter_of(register.range_id), wire.counter_of(key)
        counts, unmapped = {}, 0
        for position, target in enumerate(replicas.targets):
            table = self._tables.get(target)
            if table is not None and table.words[0] == table.owner:
                counts[position] = table, table.words[range_word] + table.words[register_word]
            elif self.is_local(target.link):
                unmapped += 1
                self._attach(target)
        local_count = len(counts) + unmapped
        return Sample(key, register.stage, range_word, register_word, replicas, counts, local_count)

    def put(
        self, sample: Sample, holders: Iterable[int], record: StoredRecord, *, written: bool
    ) -> None:
        """Cache a record that the replicas at the positions `holders` confirmed after `sample`.

        With `written`, those replicas accepted the record at a ballot that was first sent after the
        sample. Each of them has then raised the register's counter once for that record.
        """
        key = sample.key
        self._remove(key)
        watched = tuple([position for position in holders if position in sample.counts])
        is_quorum = _is_quorum(sample.replicas.majority, watched)
        if not is_quorum and len(watched) < sample.local_count:
            return  # The next read can produce an entry that needs fewer confirmations.
        size_bytes = ENTRY_OVERHEAD_BYTES + len(key)
        size_bytes += len(record.record) + len(record.inline) + len(record.summary)
        tables = tuple([sample.counts[position][0] for position in watched])
        total = sum([sample.counts[position][1] + written for position in watched])
        self._entries[key] = Entry(
            record,
            sample.replicas,
            watched,
            is_quorum,
            sample.stage,
            sample.range_word,
            sample.register_word,
            tables,
            total,
            size_bytes,
        )
        self.size_bytes += size_bytes
        while self.size_bytes > self._bytes_max:
            self.size_bytes -= self._entries.popitem(last=False)[1].size_bytes

    def _remove(self, key: bytes) -> None:
        entry = self._entries.pop(key, None)
        if entry is not None:
            self.size_bytes -= entry.size_bytes

    def _attach(self, target: Target) -> None:
        """Request a device's table in the background, unless it was requested recently."""
        revoked = self._tables.pop(target, None)
        if revoked is not None:
            revoked.release()
        now_s = asyncio.get_running_loop().time()
        if not target.link.up or now_s < self._next_attach_s.get(target, now_s):
            return
        self._next_attach_s[target] = now_s + ATTACH_RETRY_S

        def reply(frame: Frame) -> None:
            if frame.status != wire.OK:
                return
            shared = wire.decode_counter_table(frame.head)
            view = self._cluster.env.open_counters(shared.handle)
            if view is None or len(view.words) != wire.COUNTER_WORDS:
                log.info("cannot map the change counters of device %d", target.device)
                self._next_attach_s[target] = now_s + UNSHARED_RETRY_S
            else:
                self._tables[target] = CounterTable(view, shared.owner)
                self._next_attach_s.pop(target, None)

        target.link.call(wire.COUNTERS, target.device, b"", b"", reply)


def _is_quorum(majority: Majority, positions: Collection[int]) -> bool:
    return majority.is_met_by(positions)


def _is_unchanged(entry: Entry) -> bool:
    """Return True if no confirming replica has changed.

    Counters never decrease, so their sum is unchanged only if each counter is.
    """
    total = 0
    for table in entry.tables:
        words = table.words
        if words[0] == table.owner:
            total += words[entry.range_word] + words[entry.register_word]
        if not table.is_valid():
            return False
    return total == entry.total
