"""Queries for the registers that hold pending changes. Each device has an index of them."""

from __future__ import annotations

import asyncio

from core.errors import Moved, Unavailable
from core.rpc.frame import Frame
from objectd import change_wire, wire
from store import envelope
from store.cluster import Cluster, Target
from store.pending_changes import ChangeList
from store.register.ranges import MOVED_TRIES, raise_if_stale
from store.round import Round

PAGE_ROWS = 500
TIMEOUT_S = 5.0


async def rows_of_device(target: Target, cursor: bytes) -> tuple[list[wire.ExpiredRow], bytes]:
    """Return a page of one device's registers with pending changes, or raise Unavailable.

    The rows are only hints, because the device may hold outdated or unconfirmed records. The
    second result is the cursor of the next page, or empty after the last page.
    """
    call = change_wire.PendingCall(PAGE_ROWS, cursor)
    frame = await _call(target, wire.PENDING_CHANGES, wire.encode(call))
    if frame.status != wire.OK:
        return [], b""
    return wire.decode_expired(frame.body), bytes(frame.head)


async def changes_on_device(target: Target, row: wire.ExpiredRow) -> ChangeList | None:
    """Return the unconfirmed changes that one device holds for a row, or raise Unavailable."""
    call = wire.Read(row.range_id, row.name, row.stage, wire.WANT_META, wire.ANY_CONFIG)
    frame = await _call(target, wire.READ, wire.encode(call))
    if frame.status != wire.OK:
        return None
    state = wire.decode_replica_state(frame.head)
    meta = frame.body[state.summary_bytes : state.summary_bytes + state.meta_bytes]
    return envelope.decode_envelope(meta).changes


async def names_in_fenced_range(cluster: Cluster, range_id: bytes, stage: int) -> list[bytes]:
    """Return every name of a range that may have committed a pending change below `stage`.

    Each replica fences the range before it responds, so no such change can commit afterwards.

    Raises:
        Stale: The range is fenced at a later stage.
        Unavailable: No majority responds.
    """
    names: set[bytes] = set()
    cursor = b""
    while True:
        frames = await _query_majority(cluster, range_id, stage, cursor)
        names.update(row.name for frame in frames for row in wire.decode_expired(frame.body))
        cursor = min((bytes(frame.head) for frame in frames if frame.head), default=b"")
        if not cursor:
            return sorted(names)


async def _query_majority(
    cluster: Cluster, range_id: bytes, stage: int, cursor: bytes
) -> list[Frame]:
    for _ in range(MOVED_TRIES):
        targets, majority, config = cluster.index_replicas(range_id)
        head = wire.encode(change_wire.PendingCall(PAGE_ROWS, cursor, range_id, stage, config))
        replies = await Round(
            targets,
            wire.PENDING_CHANGES,
            lambda _: head,  # noqa: B023 - The round ends in this iteration.
            enough=majority.granted,
        ).run(timeout_s=TIMEOUT_S, refused_wait_s=TIMEOUT_S)
        try:
            raise_if_stale(replies)
        except Moved as moved:
            await cluster.wait_for_epoch(moved.epoch)
            continue
        if majority.granted(replies):
            return [frame for frame in replies.values() if frame.status == wire.OK]
        break
    raise Unavailable("NoMajority", "no majority of the index replicas is responding")


async def _call(target: Target, operation: int, head: bytes) -> Frame:
    try:
        async with asyncio.timeout(TIMEOUT_S):
            return await target.link.request(operation, target.device, head)
    except TimeoutError:
        raise Unavailable("NoAnswer", "a device did not respond") from None
