"""Checks of sharded containers: the names in each shard, and the ranges that hold stale copies.

A split or merge copies records. Its children hold stale copies until it is published, and its
parents afterwards. Their replicas may differ, and their records may reference deleted blobs.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

import msgspec

from core.errors import RingstackError
from objectd import wire
from ring.epoch import account_range_id
from ringstack.fsck.ranges import NAMES_SHOWN
from ringstack.fsck.survey import READ_CONCURRENCY, Survey, fetch_stats, list_rows, row_pages
from store import envelope, names, shards
from store.cluster import Target
from store.concurrent import map_concurrently
from store.record import ContainerRecord
from store.split.splitter import CLEANUP_RANGE


async def is_stale(survey: Survey, range_id: bytes) -> bool:
    """Return True if a split has left a range unused, whether or not it is retired yet."""
    # A cleanup record is deleted only after its ranges are retired, so it must be read first.
    if range_id in await _unused_ranges(survey):
        return True
    for target in survey.reachable_replicas(range_id):
        with contextlib.suppress(RingstackError):  # Other checks report the device.
            (stats,) = await fetch_stats(target, [range_id])
            if stats.stage == wire.RETIRED_STAGE:
                return True
    return False


async def _unused_ranges(survey: Survey) -> set[bytes]:
    """Return the ranges of unfinished splits that are not in their container's shard map."""
    cleanup_names: set[str] = set()
    for target in survey.reachable_replicas(CLEANUP_RANGE):
        with contextlib.suppress(RingstackError):
            async for page in row_pages(target, CLEANUP_RANGE):
                cleanup_names.update(row.name for row in page if row.flags & wire.LIVE)
    unused: set[bytes] = set()
    for name in cleanup_names:
        cleanup = await _newest_record(survey, CLEANUP_RANGE, name)
        if cleanup is None:
            continue
        attributes = names.decode_object(cleanup).attributes
        account_range = account_range_id(attributes["account"])
        container = await _newest_record(survey, account_range, attributes["container"])
        record = None if container is None else names.decode_container(container)
        range_ids = [bytes.fromhex(text) for text in attributes["ranges"].split()]
        unused.update(shards.unused_ranges(record, range_ids))
    return unused


async def _newest_record(survey: Survey, range_id: bytes, name: str) -> bytes | None:
    meta = await survey.newest_meta(range_id, name.encode(), wire.LIVE)
    return bytes(envelope.decode_envelope(meta).record) if meta else None


async def check_shards(survey: Survey) -> None:
    """Report every replica of a published shard that stores names outside the shard's interval."""

    async def check_range(range_id: bytes) -> None:
        try:
            async for name, record in containers_in(survey, range_id):
                await _check_container(survey, name, record)
        except RingstackError as error:
            survey.report.add_finding("away", f"range {range_id.hex()}: {error.message}")

    range_ids = list(survey.ranges)
    batch_size = READ_CONCURRENCY * 16
    for start in range(0, len(range_ids), batch_size):
        survey.progress("shards", start, len(range_ids))
        batch = range_ids[start : start + batch_size]
        await map_concurrently(batch, check_range, concurrency=READ_CONCURRENCY)


async def containers_in(
    survey: Survey, range_id: bytes
) -> AsyncIterator[tuple[str, ContainerRecord]]:
    """Yield the name and record of each container in a range, if it is an account's range.

    No list of accounts exists, so an account's range is recognized by the type of its first row.
    """
    for target in survey.reachable_replicas(range_id)[:1]:
        first = await list_rows(target, range_id, limit=1, dead=False)
        if not first.rows or _listed_container(first.rows[0]) is None:
            return
        async for page in row_pages(target, range_id):
            for row in page:
                record = _listed_container(row)
                if record is not None and record.shards:  # A listing has only the first shard.
                    stored = await _newest_record(survey, range_id, row.name)
                    record = None if stored is None else names.decode_container(stored)
                if record is not None:
                    yield row.name, record


def _listed_container(row: wire.Row[object]) -> ContainerRecord | None:
    try:
        return msgspec.convert(row.summary, ContainerRecord)
    except msgspec.ValidationError:
        return None


async def _check_container(survey: Survey, container: str, record: ContainerRecord) -> None:
    for position, shard in enumerate(record.shards):
        for target in survey.reachable_replicas(shard.range_id):
            misplaced = [
                name
                for name in await _outermost_names(target, shard.range_id)
                if shards.shard_index(record.shards, name.encode()) != position
            ]
            if misplaced:
                survey.report.add_finding(
                    "misplaced",
                    f"{survey.device_names[target.device]}: shard {shard.range_id.hex()} of "
                    f"container {container!r} does not cover {', '.join(map(repr, misplaced))}",
                )


async def _outermost_names(target: Target, range_id: bytes) -> list[str]:
    """Return a range's first and last few names. If these are in an interval, all names are."""
    pages = [
        await list_rows(target, range_id, limit=NAMES_SHOWN, reverse=reverse)
        for reverse in (False, True)
    ]
    return sorted({row.name for page in pages for row in page.rows})
