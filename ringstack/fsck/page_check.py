"""Check that every referenced page of a version history is stored.

The pages and the references to them go into the `Ledger` while the records are listed. That listing
is no snapshot, so each reference without a page is then checked against the current records.
"""

from __future__ import annotations

import contextlib
from typing import NamedTuple

from core.decoding import DECODE_ERRORS
from core.errors import RingstackError
from objectd import wire
from objectd.maintenance_wire import ReferencingRecord
from ringstack.fsck.ledger import Ledger
from ringstack.fsck.shard_check import containers_in, is_stale
from ringstack.fsck.survey import Survey
from store import envelope, names
from store.record import OBJECTS, VERSIONS, ObjectRecord, PageRef


class _Container(NamedTuple):
    name: str
    versions_range: bytes


def record_pages(ledger: Ledger, row: ReferencingRecord) -> None:
    """Add a record's page references to the ledger, and the record itself if it is a page."""
    with contextlib.suppress(*DECODE_ERRORS):  # The blob check reports such a record.
        record = _decode(row.meta)
        for page in _references(record):
            ledger.add_page_reference(row.range_id, row.name, page.id)
        if record.is_page:
            ledger.add_page(bytes.fromhex(row.name.decode()))


async def check_pages(survey: Survey, ledger: Ledger) -> None:
    """Report every page that a version history references and that no replica stores."""
    containers: dict[bytes, _Container] | None = None
    for range_id, name, page_id in ledger.unmatched_page_references():
        if containers is None:
            containers = await _containers_by_range(survey)
        if range_id in containers:  # Otherwise, a deletion or a split has left the range unused.
            with contextlib.suppress(RingstackError):  # Other checks report the device.
                await _check_reference(survey, containers[range_id], range_id, name, page_id)


async def _containers_by_range(survey: Survey) -> dict[bytes, _Container]:
    """Return the container of each range that may hold page references."""
    containers: dict[bytes, _Container] = {}
    for account_range in list(survey.ranges):
        with contextlib.suppress(RingstackError):  # The shard check reports the range.
            async for name, record in containers_in(survey, account_range):
                container = _Container(name, names.container_range(record.incarnation, VERSIONS))
                range_ids = [shard.range_id for shard in record.shards]
                for range_id in range_ids or [names.container_range(record.incarnation, OBJECTS)]:
                    containers[range_id] = container
                containers[container.versions_range] = container
    return containers


async def _check_reference(
    survey: Survey, container: _Container, range_id: bytes, name: bytes, page_id: bytes
) -> None:
    """Report a page that is absent between two reads in which its history references it.

    A page is written before its first use and deleted after its last, so no write can cause this.
    """
    for involved in (range_id, container.versions_range):
        replicas = survey.placement.index_replicas(involved).targets
        if len(survey.reachable_replicas(involved)) < len(replicas):
            return
    page_name = page_id.hex()
    for _ in range(2):
        if await survey.newest_meta(container.versions_range, page_name.encode(), wire.HAS_BLOBS):
            return
        meta = await survey.newest_meta(range_id, name, wire.HAS_BLOBS)
        if meta is None:
            return
        record = _decode(meta)
        page = next((page for page in _references(record) if page.id == page_id), None)
        if page is None or await survey.is_orphan(range_id, name, meta):
            return
    if page is not None and not await is_stale(survey, range_id):
        key = name.decode() if record.part_of is None else record.part_of.name
        survey.report.add_finding(
            "lost-page",
            f"page {page_name} with {page.count} versions of {key!r} in {container.name!r}",
        )


def _decode(meta: bytes) -> ObjectRecord:
    return names.decode_object(envelope.decode_envelope(meta).record)


def _references(record: ObjectRecord) -> list[PageRef]:
    return [entry for entry in names.older_entries(record) if isinstance(entry, PageRef)]
