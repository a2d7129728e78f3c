"""Search across the project's resources by name, ID or IP address.

Few APIs can filter by part of a name, so the page lists each resource type and filters the rows.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from typing import Any, NamedTuple
from urllib.parse import urlencode

from core.errors import Refused, RingstackError
from core.http.message import Response
from dashboard.pages.identity.client import identity_client, is_forbidden
from dashboard.pages.search_sources import (
    BUCKETS,
    IDENTITY_SOURCES,
    SERVERS,
    SOURCES,
    Resource,
    Result,
    Source,
)
from dashboard.render import show
from dashboard.request_context import PageRequest, raise_for_status

SCAN_MAX = 500  # Resources that one listing returns.
GROUP_ROWS_MAX = 10  # Results per type when all types are searched.
ROWS_MAX = 100  # Results when one type is searched.
CONCURRENCY = 5
TIMEOUT_S = 10.0  # Per resource type.
TERM_CHARS_MAX = 255
ID_PREFIX_CHARS_MIN = 6  # Shorter terms, such as "db", would match IDs by accident.
MICROVERSIONS = {"compute": "compute 2.79", "volume": "volume 3.60"}


class Group(NamedTuple):
    """The results of one resource type.

    Attributes:
        is_partial: The type has more than `SCAN_MAX` resources, so results may be missing.
        failure: The reason why the type could not be searched, or "".
    """

    kind: str
    source: Source
    results: Sequence[Result] = ()
    is_partial: bool = False
    failure: str = ""


async def search(context: PageRequest) -> Response:
    """Render the resources that match the query parameter `q`, optionally of one `type` only."""
    term = context.query.get("q", "").strip()[:TERM_CHARS_MAX]
    only_kind = context.query.get("type") if context.query.get("type") in SOURCES else ""
    slots = asyncio.Semaphore(CONCURRENCY)

    async def search_in_turn(kind: str) -> Group:
        async with slots:
            return await _search_type(context, kind, term)

    kinds = [
        kind
        for kind, source in SOURCES.items()
        if term and only_kind in {"", kind} and context.session.offers(source.page)
    ]
    return await show(
        context,
        "search.html",
        search_term=term,
        only_kind=only_kind,
        groups=await asyncio.gather(*map(search_in_turn, kinds)),
        rows_max=ROWS_MAX if only_kind else GROUP_ROWS_MAX,
        scan_max=SCAN_MAX,
    )


def matching(results: Sequence[Result], term: str) -> list[Result]:
    """Return the distinct results that match a term. Exact matches come first."""
    term = term.casefold()

    def is_match(result: Result) -> bool:
        is_id = len(term) >= ID_PREFIX_CHARS_MIN and result.id.casefold().startswith(term)
        is_address = any(address.startswith(term) for address in result.addresses)
        return is_id or is_address or term in result.name.casefold()

    def rank(result: Result) -> tuple[bool, bool, str]:
        name = result.name.casefold()
        return term not in {name, *result.addresses}, not name.startswith(term), name

    return sorted(dict.fromkeys(filter(is_match, results)), key=rank)


async def _search_type(context: PageRequest, kind: str, term: str) -> Group:
    source = SOURCES[kind]
    try:
        async with asyncio.timeout(TIMEOUT_S):
            resources = await _list(context, source, {})
            is_partial = len(resources) > SCAN_MAX
            if is_partial and source.name_filter and term.isprintable():
                # Nova's name filter is a regular expression.
                name = f"(?i){re.escape(term)}" if source is SERVERS else term
                resources += await _list(context, source, {source.name_filter: name})
    except TimeoutError:
        return Group(kind, source, failure=f"No response within {TIMEOUT_S:.0f} seconds.")
    except RingstackError as error:
        if source in IDENTITY_SOURCES and isinstance(error, Refused) and is_forbidden(error):
            return Group(kind, source)
        return Group(kind, source, failure=error.message)
    results = [source.to_result(resource) for resource in resources]
    return Group(kind, source, matching(results, term), is_partial)


async def _list(context: PageRequest, source: Source, filters: dict[str, str]) -> list[Resource]:
    """Return up to `SCAN_MAX` + 1 resources, or raise RingstackError."""
    query = {"limit": str(SCAN_MAX + 1), **filters}
    path = source.path.format(project=context.session.project_id)
    target = f"{path}{'&' if '?' in path else '?'}{urlencode(query)}"
    body: Any
    if source is BUCKETS:
        body = (await context.objects("GET", query={"format": "json", **query})).body or []
    elif source in IDENTITY_SOURCES:
        body = await (await identity_client(context)).request("GET", target)
    else:
        version = MICROVERSIONS.get(path.split("/")[1])
        headers = {"OpenStack-API-Version": version} if version else {}
        reply = await context.call_api("GET", target, headers=headers)
        body = raise_for_status("The service", reply).body
    resources: list[Resource] = body[source.collection] if source.collection else body
    return resources
