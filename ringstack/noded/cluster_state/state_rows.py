"""The rows of the membership list, the join tokens, the ring and the lease.

They form one state with one revision, so a commit is a compare-and-swap on all of them. Each commit
also assigns the lease to the primary node that its list names.
"""

from __future__ import annotations

import secrets
from typing import NamedTuple

import sqlalchemy as sa

from core.errors import Conflict
from core.rpc.membership import decode_signed
from core.sql import rows
from core.sql.database import Connection
from ring.goal import decode_goal
from ring.store import EPOCHS_KEPT
from ringstack.noded.cluster_state import documents, tables
from ringstack.noded.cluster_state.cache import GOAL, MEMBERSHIP, NAMES, State
from ringstack.noded.cluster_state.documents import Document
from ringstack.noded.cluster_state.lease import FIRST_TERM, Fence, Lease
from ringstack.noded.cluster_state.transactions import no_cluster_state

# Its body is random, because a restored database repeats the versions.
REVISION = "cluster/revision"
PRIMARY = "primary"  # The ID of the lease.


class Snapshot(NamedTuple):
    """One revision of the state, with the newest epoch and the one that an abort returns to."""

    revision: Document
    state: State


async def read_lease(db: Connection) -> Lease | None:
    """Return the lease, or None before the activation."""
    row = await rows.by_id(db, tables.lease, PRIMARY)
    return None if row is None else Lease(row["holder"], row["term"], row["renewed_us"])


async def require_lease(db: Connection) -> Lease:
    """Return the lease, or raise Unavailable before the activation."""
    if (lease := await read_lease(db)) is None:
        raise no_cluster_state()
    return lease


async def write_lease(db: Connection, lease: Lease) -> None:
    """Replace the lease."""
    holder, term, renewed_us = lease
    await rows.update(
        db, tables.lease, PRIMARY, {"holder": holder, "term": term, "renewed_us": renewed_us}
    )


async def confirm(db: Connection) -> Lease:
    """Rewrite the lease unchanged, so that the commit confirms all rows that the caller reads.

    A PostgreSQL server that is cut off can show a commit that it could not replicate, for example
    after a restart. A failover then discards that commit. A later write is acknowledged only after
    a standby has all earlier ones.
    """
    await write_lease(db, lease := await require_lease(db))
    return lease


async def load(db: Connection) -> Snapshot:
    """Return the current state. It must not be published until `confirm` or `commit` succeeds."""
    await require_lease(db)
    stored = {name: await documents.read(db, name) for name in NAMES}
    bodies = {name: body for name, (_, body) in stored.items() if body is not None}
    number = tables.epoch.c.number
    needed = [*await rows.fetch_values(db, sa.select(sa.func.max(number)))]
    if GOAL in bodies:
        needed.append(decode_goal(bodies[GOAL], GOAL).from_epoch)
    epochs = sa.select(number, tables.epoch.c.body).where(number.in_(needed))
    state = State(bodies, dict(await rows.fetch_tuples(db, epochs)))
    return Snapshot(await documents.read(db, REVISION), state)


async def load_confirmed(db: Connection, _now_us: int) -> State:
    """Return the current state, which may be published once this write transaction commits."""
    await confirm(db)
    return (await load(db)).state


async def commit(
    db: Connection, now_us: int, base: Snapshot, state: State, fence: Fence | None
) -> None:
    """Replace the state that `load` returned.

    Raises:
        Conflict: The state has changed since (ConcurrentChange), or the lease does not match
            `fence` (LeaseChanged).
    """
    lease = await require_lease(db)
    if fence is not None:
        fence.check(lease)
    if await documents.read(db, REVISION) != base.revision:
        raise Conflict(
            "ConcurrentChange", "another command changed the cluster at the same time: try again"
        )
    await _store(db, base.state, state)
    await write_lease(db, lease.assigned(_keeper(state), now_us))


async def initialize(db: Connection, now_us: int, state: State) -> None:
    """Store the first state, in place of any that an earlier activation left."""
    for table in (tables.epoch, tables.lease):
        await rows.delete(db, table, sa.true())
    await _store(db, State({}, {}), state)
    await rows.insert(
        db,
        tables.lease,
        {"id": PRIMARY, "holder": _keeper(state), "term": FIRST_TERM, "renewed_us": now_us},
    )


def _keeper(state: State) -> str:
    return decode_signed(state.documents[MEMBERSHIP]).roster.keeper


async def _store(db: Connection, old: State, new: State) -> None:
    bodies = {name: new.documents.get(name) for name in NAMES} | {REVISION: secrets.token_bytes(16)}
    for name, body in bodies.items():
        if (stored := await documents.read(db, name)).body != body:
            await documents.write(db, name, body, expected_version=stored.version)
    for number in sorted(new.epochs.keys() - old.epochs.keys()):
        await rows.insert(db, tables.epoch, {"number": number, "body": new.epochs[number]})
    goal = new.documents.get(GOAL)
    abort_number = 0 if goal is None else decode_goal(goal, GOAL).from_epoch
    column = tables.epoch.c.number
    await rows.delete(
        db, tables.epoch, column <= max(new.epochs) - EPOCHS_KEPT, column != abort_number
    )
