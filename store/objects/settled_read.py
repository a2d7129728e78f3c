"""Reads that protect an object from a write that failed before versioning was enabled.

A minority of the replicas may hold such a write, and any later round can adopt it. It would replace
the object without keeping a version. A read therefore writes an older record back once, at a ballot
above every ballot from before versioning, so the object that a client has seen cannot vanish.
"""

from __future__ import annotations

from core.ballot import stage_of
from core.errors import Full
from objectd import wire
from store.register.mutation_attempt import Attempt
from store.register.register_types import Register, StoredRecord, unchanged_record
from store.register.registers import Registers


async def read_settled(registers: Registers, register: Register, stage: int) -> StoredRecord:
    """Return a register's record, which no write from below `stage` can replace any more.

    The errors are those of `Registers.mutate`. On full devices, the record is only read.
    """
    stored = await registers.read(register)
    if not stored.exists or stage_of(stored.ballot) >= stage:
        return stored
    try:
        outcome = await registers.mutate(
            register,
            lambda current: unchanged_record(current)._replace(frees_space=True),
            attempt=Attempt(wire.WANT_ALL, resumable=True),
        )
    except Full:
        return stored
    return outcome.before._replace(ballot=outcome.ballot)
