"""A register client with a record cache, on a local cluster."""

from __future__ import annotations

from objectd import wire
from store.register.record_cache import RecordCache
from store.register.register_types import NewRecord, Register
from store.register.registers import Registers
from tests.support.local_cluster import LocalCluster

REGISTER = Register(b"r" * 16, b"name", 0)
RECORD = NewRecord(b"\xa1r", b"\xa1s", b"inline", wire.LIVE, 6, 99)


def calls(local: LocalCluster, operation: int) -> list[int]:
    return [server.calls.get(operation, 0) for server in local.servers.values()]


async def attached(local: LocalCluster, bytes_max: int = 1 << 20) -> Registers:
    """Return a client that has received the tables of all three devices."""
    registers = Registers(local.cluster, RecordCache(local.cluster, bytes_max))
    await registers.read(REGISTER._replace(name=b"other"))
    for target in local.cluster.targets:  # Replies arrive in order.
        await target.link.request(wire.STATUS, 0, b"")
    return registers
