"""Search across the project's resources by name, ID or IP address.

Few APIs can filter by part of a name, so the page lists each resource type and filters the rows.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from typing import NamedTuple

from core.errors import RingstackError
from core.http.message import Response
from ringstack.dashboard.pages.resource_types import SOURCES, Result, Source
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest

SCAN_MAX = 500  # Resources that one listing returns.
GROUP_ROWS_MAX = 10  # Results per type when all types are searched.
ROWS_MAX = 100  # Results when one type is searched.
CONCURRENCY = 5
TIMEOUT_S = 10.0  # Per resource type.
TERM_CHARS_MAX = 255
ID_PREFIX_CHARS_MIN = 6  # Shorter terms, such as "db", would match IDs by accident.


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
    source, query = SOURCES[kind], {"limit": str(SCAN_MAX + 1)}
    try:
        async with asyncio.timeout(TIMEOUT_S):
            resources = await source.listing(context, query)
            is_partial = len(resources) > SCAN_MAX
            if is_partial and source.name_filter and term.isprintable():
                # Nova's name filter is a regular expression.
                name = f"(?i){re.escape(term)}" if kind == "servers" else term
                resources += await source.listing(context, query | {source.name_filter: name})
    except TimeoutError:
        return Group(kind, source, failure=f"No response within {TIMEOUT_S:.0f} seconds.")
    except RingstackError as error:
        return Group(kind, source, failure=error.message)
    results = [source.to_result(resource) for resource in resources]
    return Group(kind, source, matching(results, term), is_partial)
