"""Change counters, which let local clients check without a message that a register is unchanged.

An open device shares one table of counters. A register and a range each map to one counter, which
they share with unrelated names. docs/internals/local-reads.md specifies the protocol.

- A counter is raised when a log record becomes durable. That is before the record is acknowledged,
  and in the same event loop callback that applies it.
- The table is revoked by any change that concerns the whole device. The end of the process also
  revokes it. A client then requests a new table.
"""

from __future__ import annotations

from collections.abc import Callable

from core.env import Env, SharedCounters
from objectd import wire
from objectd.log import record as records

_RANGE_KINDS = frozenset({records.FENCE, records.FLOOR, records.FORGET})
# Record kinds that cannot change the result of a register read.
_UNRELATED_KINDS = frozenset(
    {
        records.BLOB,
        records.DROP,
        records.DROP_PIECES,
        records.TOUCH,
        records.GENERATION,
        records.CEILING,
    }
)


class ChangeCounters:
    """The counter table of one open device, which exists only after a client has requested it."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._table: SharedCounters | None = None

    def share(self) -> wire.CounterTable | None:
        """Return the description of the current table, or None if memory cannot be shared."""
        if self._table is None:
            self._table = self._env.share_counters(wire.COUNTER_WORDS)
        table = self._table
        return None if table is None else wire.CounterTable(table.handle, table.owner)

    def on_record(self, kind: int, key: bytes) -> None:
        """Raise the counter that covers a durable log record.

        A kind that this module does not list revokes the table, so a new kind is safe by default.
        """
        if self._table is None or kind in _UNRELATED_KINDS:
            return
        if kind == records.REGISTER:
            self.raise_register(key)
        elif kind in _RANGE_KINDS:
            self.raise_range(key[: wire.RANGE_BYTES])
        else:
            self.revoke()

    def raising_before(
        self, acknowledge: Callable[[], None], kind: int, key: bytes
    ) -> Callable[[], None]:
        """Return a callback that runs `on_record` and then `acknowledge`."""

        def durable() -> None:
            self.on_record(kind, key)
            acknowledge()

        return durable

    def raise_register(self, key: bytes) -> None:
        """Raise the counter of the register whose range ID and name form `key`."""
        if self._table is not None:
            self._table.increment(wire.counter_of(key))

    def raise_range(self, range_id: bytes) -> None:
        """Raise the counter that covers all registers of a range."""
        if self._table is not None:
            self._table.increment(wire.counter_of(range_id))

    def revoke(self) -> None:
        """Invalidate every cached record that this device has confirmed."""
        table, self._table = self._table, None
        if table is not None:
            table.close()
