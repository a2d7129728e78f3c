"""`/v1/activity`: the events of the nodes' audit logs, with readable summaries."""

from __future__ import annotations

import asyncio
import contextlib

import msgspec

from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.query import Query
from core.api.route import Route
from core.auth.service_token import SERVICE
from core.errors import Unavailable
from core.json_types import JsonObject
from core.observability.audit import LOG_NAMES, RESULTS
from core.observability.audit_search import NEWEST, Page, Search, search_page
from core.observability.log import format_time
from core.observability.log_reader import Record
from core.timestamps import parse_query_time
from ringstack.apid.operate import rules
from ringstack.apid.operate.activity_merge import (
    Markers,
    decode_markers,
    encode_markers,
    merge_pages,
)
from ringstack.apid.operate.activity_text import Reference, is_activity, phrase_of
from ringstack.apid.operate.resource_names import find_names
from ringstack.apid.operate.service import Service

LIMIT_DEFAULT, LIMIT_MAX = 50, 100
PARAMETERS = ("user", "project", "result", "since", "until", "logins", "limit", "marker")
FIELDS = (
    *("time", "auth", "user", "user_id", "project", "project_id", "api", "action", "resource"),
    *("resource_id", "result", "status", "request_id", "parent_request_id"),
)
# The streams that hold only successful events, and those that hold none.
SUCCESS_STREAMS = ("changes", "logins")
FAILURE_STREAMS = ("refused",)
OPERATION = "activity"


class Criteria(msgspec.Struct, frozen=True):
    """The filters of a search, which every node applies to its own log.

    `own_project_id` restricts the search to the project with that ID. A name never matches it,
    because another project could be named like the ID.
    """

    user: str
    project: str
    own_project_id: str | None
    result: str
    with_logins: bool
    since: str
    until: str
    limit: int


class ActivityApi:
    """The activity operation of the operator API."""

    def __init__(self, service: Service) -> None:
        self._service = service
        if service.peers is not None:
            service.peers.offer(OPERATION, tuple[Criteria, str], self._search_here)

    def routes(self) -> list[Route]:
        return [Route("GET", "/v1/activity", rules.ACTIVITY, self.index)]

    async def index(self, call: ApiRequest) -> JsonObject:
        """List events, newest first. Other callers than administrators must name their project."""
        query, service = call.query, self._service
        own_project_id = None
        if call.is_allowed(rules.ALL_ACTIVITY) or not query.get("project"):
            call.allow(rules.ALL_ACTIVITY)
        else:
            own_project_id = query.get("project")
            call.allow(of={"project_id": own_project_id})
        query.reject_unknown(*PARAMETERS)
        criteria, marker = _parse_criteria(query, own_project_id), query.get("marker") or ""
        config = service.installation.config()
        others = service.peers.names() if service.peers is not None else []
        markers: Markers = dict.fromkeys((config.node, *others), marker)
        if others and marker:
            markers = {n: m for n, m in decode_markers(marker).items() if n in markers}
        pages = await self._search(config.node, criteria, markers)
        page, unreachable = merge_pages(pages, criteria.limit), sorted(markers.keys() - pages)
        next_marker = page.markers.get(config.node)
        if others and page.markers:
            next_marker = encode_markers({**page.markers, **dict.fromkeys(unreachable)})
        phrases = [phrase_of(event) for _, event in page.events]
        references = {reference for phrase in phrases for reference in phrase.references}
        names = {}
        if service.database is not None:
            names = await find_names(service.database, service.apps, references, own_project_id)
        names.setdefault(Reference("user", call.identity.user_id), call.identity.user_name)
        fields = FIELDS if own_project_id is not None else (*FIELDS, "peer")
        return {
            "events": [
                {name: event.get(name) for name in fields}
                | {"summary": phrase.summary(names, succeeded=event["result"] == "success")}
                | ({"node": node} if others and own_project_id is None else {})
                for (node, event), phrase in zip(page.events, phrases, strict=True)
            ],
            "next": next_marker,
            "searched_to": page.searched_to or None,
            "node": config.node,
            "is_clustered": config.cluster_listen is not None,
            "has_all_nodes": bool(others) and not unreachable,
            "unreachable_nodes": unreachable,
        }

    async def _search(self, own_node: str, criteria: Criteria, markers: Markers) -> dict[str, Page]:
        """Return the next page of each node that responds."""
        pages, peers = {}, self._service.peers

        async def search_node(node: str, marker: str) -> None:
            if node == own_node or peers is None:
                pages[node] = await self._search_here((criteria, marker))
                return
            with contextlib.suppress(Unavailable):  # The response names the node.
                pages[node] = await peers.call(node, OPERATION, (criteria, marker), Page)

        await asyncio.gather(*(search_node(n, m) for n, m in markers.items() if m is not None))
        return dict(sorted(pages.items()))

    async def _search_here(self, argument: tuple[Criteria, str]) -> Page:
        (criteria, marker), directory = argument, self._service.installation.audit
        return await self._service.run(
            lambda: search_page(directory, _search_for(criteria), criteria.limit, marker)
        )


def _parse_criteria(query: Query, own_project_id: str | None) -> Criteria:
    """Return the criteria for a query's filters, or raise Fault 400."""
    user, project, result = (query.get(name) or "" for name in ("user", "project", "result"))
    if result and result not in RESULTS:
        raise bad_request(f"result must be one of: {', '.join(RESULTS)}")
    with_logins = bool(query.flag("logins"))
    since, until = _parse_time(query, "since"), _parse_time(query, "until") or NEWEST
    limit = _parse_limit(query)
    return Criteria(user, project, own_project_id, result, with_logins, since, until, limit)


def _search_for(criteria: Criteria) -> Search:
    user, project, result = criteria.user, criteria.project, criteria.result
    own_project_id = criteria.own_project_id

    def matches(event: Record) -> bool:
        return (
            (not user or user in {event.get("user"), event.get("user_id")})
            and (not project or project in {event.get("project"), event.get("project_id")})
            and (own_project_id is None or event.get("project_id") == own_project_id)
            and (not result or event["result"] == result)
            and event.get("user_id") != SERVICE.user_id
            and is_activity(event)
        )

    skipped = () if not result else FAILURE_STREAMS if result == "success" else SUCCESS_STREAMS
    if not criteria.with_logins:
        skipped = (*skipped, "logins")
    logs = [name for name in LOG_NAMES if not name.startswith(skipped)]
    return Search(logs, matches, criteria.since, criteria.until)


def _parse_time(query: Query, name: str) -> str:
    """Return a time parameter in the log's format, or "" if it is absent."""
    if not (text := query.get(name)):
        return ""
    time_us = parse_query_time(text)
    if time_us is None or not "1970" <= text < "9000":
        raise bad_request(f"{name} must be an ISO 8601 time, such as 2026-12-24T18:00:00Z")
    return format_time(max(0, time_us))


def _parse_limit(query: Query) -> int:
    text = query.get("limit") or str(LIMIT_DEFAULT)
    if not text.isdecimal() or len(text) > 9 or not 0 < int(text) <= LIMIT_MAX:
        raise bad_request(f"limit must be a number from 1 to {LIMIT_MAX}")
    return int(text)
