"""Listings of a pseudo-directory with `path=` (deprecated in the Swift API).

Unlike `delimiter`, `path` lists only objects and no common prefixes. That includes directory
markers, whose names end right after the next slash.
"""

from __future__ import annotations

from core.errors import NotFound
from proxy.swift.call import Call
from proxy.swift.protocol.query import SLASH, prefix_of
from store.record import ListQuery, ObjectName, ObjectRow, Summary


async def list_path(call: Call, path: str, query: ListQuery) -> list[ObjectRow]:
    """Return at most `query.limit` rows of a `path=` listing."""
    prefix = prefix_of(path)
    page_query = query._replace(prefix=prefix, delimiter=SLASH)
    rows: list[ObjectRow] = []
    while len(rows) < query.limit:
        page = await call.store.list_objects(call.account, call.container, page_query)
        for row in page.rows:
            entry = row if row.summary is not None else await _directory(call, row.name)
            if entry is not None and entry.name != prefix and len(rows) < query.limit:
                rows.append(entry)
        if not page.truncated or not page.rows:
            break
        page_query = page_query._replace(marker=page.rows[-1].name)
    return rows


async def _directory(call: Call, name: str) -> ObjectRow | None:
    where = ObjectName(call.account, call.container, name)
    try:
        record = (await call.store.get_object(where)).record
    except NotFound:
        return None
    summary = Summary(record.modified_us, record.size, record.etag, record.content_type)
    return ObjectRow(name, summary)
