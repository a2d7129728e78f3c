"""Symbolic link fields of JSON listings: `symlink_path`, and static etag and size.

Listing rows lack this data, so each link's record is read. That is acceptable because links are
rare in a listing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from core.errors import NotFound
from proxy.large_objects import LINK, LINK_ACCOUNT, LINK_ETAG
from proxy.swift.call import Call
from proxy.swift.protocol.listing import Entry, LinkEntry
from proxy.swift.symlink import LINK_BYTES, LINK_SLO, location_of
from store.record import ObjectName

CONCURRENCY = 16


async def fill_links(call: Call, entries: Sequence[Entry]) -> bool:
    """Add target details to the symlink entries of a listing. Return True if it has any."""
    links = [entry for entry in entries if type(entry) is LinkEntry]
    for start in range(0, len(links), CONCURRENCY):
        group = links[start : start + CONCURRENCY]
        await asyncio.gather(*(_fill_link(call, entry) for entry in group))
    return bool(links)


async def _fill_link(call: Call, entry: LinkEntry) -> None:
    try:
        link_object = await call.store.get_object(
            ObjectName(call.account, call.container, entry.name)
        )
    except NotFound:
        return
    attributes = link_object.record.attributes
    target = attributes.get(LINK)
    if target is None:
        return
    container, _, name = target.partition("/")
    account = attributes.get(LINK_ACCOUNT) or call.account
    entry.symlink_path = location_of(ObjectName(account, container, name))
    if LINK_ETAG in attributes:
        entry.symlink_etag = attributes[LINK_ETAG]
        entry.symlink_bytes = int(attributes.get(LINK_BYTES, "0"))
    if LINK_SLO in attributes:
        entry.slo_etag = f'"{attributes[LINK_SLO]}"'
