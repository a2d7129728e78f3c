"""`/v1/activity`: the events of this node's audit log, with readable summaries."""

from __future__ import annotations

from apid.operate import rules
from apid.operate.activity_text import Reference, is_activity, phrase_of
from apid.operate.resource_names import find_names
from apid.operate.service import Service
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.query import Query
from core.api.route import Route
from core.auth.service_token import SERVICE
from core.json_types import JsonObject
from core.observability.audit import LOG_NAMES, RESULTS
from core.observability.audit_search import NEWEST, Search, search_page
from core.observability.log import format_time
from core.observability.log_reader import Record
from core.timestamps import parse_query_time

LIMIT_DEFAULT, LIMIT_MAX = 50, 100
PARAMETERS = ("user", "project", "result", "since", "until", "logins", "limit", "marker")
FIELDS = (
    *("time", "auth", "user", "user_id", "project", "project_id", "api", "action", "resource"),
    *("resource_id", "result", "status", "request_id", "parent_request_id"),
)
# The streams that hold only successful events, and those that hold none.
SUCCESS_STREAMS = ("changes", "logins")
FAILURE_STREAMS = ("refused",)


class ActivityApi:
    """The activity operation of the operator API."""

    def __init__(self, service: Service) -> None:
        self._service = service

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
        search, limit = _parse_search(query, own_project_id), _parse_limit(query)
        directory, marker = service.installation.audit, query.get("marker") or ""
        page = await service.run(lambda: search_page(directory, search, limit, marker))
        phrases = [phrase_of(event) for event in page.events]
        references = {reference for phrase in phrases for reference in phrase.references}
        names = {}
        if service.database is not None:
            names = await find_names(service.database, service.apps, references, own_project_id)
        names.setdefault(Reference("user", call.identity.user_id), call.identity.user_name)
        fields = FIELDS if own_project_id is not None else (*FIELDS, "peer")
        config = service.installation.config()
        return {
            "events": [
                {name: event.get(name) for name in fields}
                | {"summary": phrase.summary(names, succeeded=event["result"] == "success")}
                for event, phrase in zip(page.events, phrases, strict=True)
            ],
            "next": page.marker,
            "searched_to": page.searched_to or None,
            "node": config.node,
            "is_clustered": config.cluster_listen is not None,
        }


def _parse_search(query: Query, own_project_id: str | None) -> Search:
    """Return the search for a query's filters, or raise Fault 400.

    `own_project_id` restricts the search to the project with that ID. A name never matches it,
    because another project could be named like the ID.
    """
    user, project, result = (query.get(name) for name in ("user", "project", "result"))
    if result and result not in RESULTS:
        raise bad_request(f"result must be one of: {', '.join(RESULTS)}")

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
    if not query.flag("logins"):
        skipped = (*skipped, "logins")
    logs = [name for name in LOG_NAMES if not name.startswith(skipped)]
    return Search(logs, matches, _parse_time(query, "since"), _parse_time(query, "until") or NEWEST)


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
