"""The `/api/v1/…` endpoints of the Prometheus API.

They serve Grafana, Prometheus's command-line tools and `remote_write`.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial, wraps
from typing import Any
from urllib.parse import parse_qsl

import msgspec

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, forbidden
from core.api.route import PUBLIC, Route
from core.cooperative_yield import iterate_cooperatively, yield_to_others
from core.decoding import DECODE_ERRORS
from core.errors import Refused
from core.timestamps import format_with_offset
from ringstack.services.telemetry.contract import Incoming
from ringstack.services.telemetry.prometheus import arguments, remote_write, series
from ringstack.services.telemetry.prometheus.fault import QueryFault
from ringstack.services.telemetry.prometheus.remote_write import ReceivedSeries
from ringstack.services.telemetry.prometheus.scrape import SERIES_MAX, Scrape
from ringstack.services.telemetry.prometheus.series import NAME, Labels, Matcher, Series
from ringstack.services.telemetry.promql.errors import BAD_DATA, EXECUTION, QueryError
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.settings import settings_of

API_PREFIX = "/api/v1"
FORM = "application/x-www-form-urlencoded"
# Maximum lead of a sample over the cloud's clock. A sample dated next year would expire all current
# samples.
FUTURE_SKEW_MAX_MS = 600_000
ARRIVAL_DELAY_MAX_MS = 120_000  # Maximum delay between a measurement's timestamp and its arrival.
SERIES_CACHE_MAX = 100_000  # Maximum number of series in the metric ID cache.
QUERY_TIMEOUT_S = 60.0
MATCHES_MAX = 100
SERIES_PER_BATCH = 1000  # Series processed before yielding to the event loop.
MS_NS = 1_000_000

Params = dict[str, str]
Handler = Callable[[ApiRequest], Awaitable[Any]]


def prometheus_response(handler: Handler) -> Handler:
    """Wrap a handler to return Prometheus's response envelope and error types."""

    @wraps(handler)
    async def wrapper(call: ApiRequest) -> Any:
        try:
            data = await handler(call)
        except Fault:
            raise
        except QueryError as error:
            raise QueryFault(error.code, error.message) from None
        except TimeoutError:
            message = "query timed out in expression evaluation"
            raise QueryFault("timeout", message) from None
        # Raised by the meter daemon, which uses the same error type names.
        except Refused as error:
            kind = error.code if error.code in {BAD_DATA, EXECUTION} else BAD_DATA
            raise QueryFault(kind, error.message) from None
        return data if isinstance(data, ApiResponse) else {"status": "success", "data": data}

    return wrapper


class Prometheus:
    """Request handlers of the Prometheus API."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database
        self._series_cache: OrderedDict[tuple[str, str], series.CachedSeries] = OrderedDict()

    def routes(self) -> list[Route]:
        """Return the routes of the API."""
        both = ("GET", "POST")
        endpoints: list[tuple[Sequence[str], str, str, Handler]] = [
            (both, "/query", "telemetry:query", self.query),
            (both, "/query_range", "telemetry:query", self.query_range),
            (both, "/series", "telemetry:series", self.list_series),
            (both, "/labels", "telemetry:labels", self.labels),
            (("GET",), "/label/{name}/values", "telemetry:label", self.values),
            (("GET",), "/metadata", "telemetry:metadata", self.metadata),
            (("GET",), "/status/buildinfo", "telemetry:status", self.build_info),
            (("GET",), "/status/runtimeinfo", PUBLIC, self.runtime_info),
        ]
        query_routes = [
            Route(method, API_PREFIX + path, rule, prometheus_response(handler), audit="none")
            for methods, path, rule, handler in endpoints
            for method in methods
        ]
        post = partial(
            Route, "POST", success=204, body_bytes_max=remote_write.BODY_BYTES_MAX, audit="none"
        )
        return [
            *query_routes,
            post(f"{API_PREFIX}/write", "telemetry:write", prometheus_response(self.write)),
            post("/node/{node}", "ringstack:series:node", prometheus_response(self.store_scrape)),
            *(Route("GET", f"/-/{name}", PUBLIC, self.ready) for name in ("healthy", "ready")),
        ]

    async def ready(self, call: ApiRequest) -> ApiResponse:
        """Answer a health or readiness probe."""
        del call
        headers = (("Content-Type", "text/plain; charset=utf-8"),)
        return ApiResponse(b"Prometheus Server is Ready.\n", headers=headers)

    def _tenant_scope(self, call: ApiRequest) -> series.TenantScope:
        """Authorise the request and return the scope of series visible to the caller."""
        call.allow()
        all_projects = call.is_allowed("telemetry:query:all_projects")
        return series.TenantScope(call.identity.project_id, all_projects=all_projects)

    async def query(self, call: ApiRequest) -> Any:
        """Evaluate an expression at a single time."""
        params = dict(_fields(call))
        span = arguments.instant_span(params, self._service.now_us() // 1000)
        return await self._run_query(call, params, span)

    async def query_range(self, call: ApiRequest) -> Any:
        """Evaluate an expression at each step of a time range."""
        params = dict(_fields(call))
        return await self._run_query(call, params, arguments.span(params))

    async def _run_query(self, call: ApiRequest, params: Params, span: arguments.Span) -> Any:
        scope, measures = self._tenant_scope(call), self._service.measures
        timeout_s = QUERY_TIMEOUT_S
        if params.get("timeout"):
            timeout_s = min(timeout_s, arguments.duration_ms("timeout", params["timeout"]) / 1000)
        request: dict[str, Any] = {
            "query": params.get("query", ""),
            **span._asdict(),
            "lookback_ms": arguments.lookback_ms(params),
            "longer_ms": {} if params.get("lookback_delta") else self._lookback_overrides_ms(),
        }
        async with asyncio.timeout(timeout_s):
            selectors = await measures.calculate("prometheus.selectors", request)
            matches = [
                await series.find_matching(self._database, scope, _matchers(selector))
                for selector in selectors
            ]
            return await measures.calculate("prometheus.query", request | {"series": matches})

    def _lookback_overrides_ms(self) -> dict[str, int]:
        """Return longer lookback periods in milliseconds, by series name.

        They apply to meters that the cloud polls so rarely that their series would disappear
        between samples.
        """
        settings = settings_of(self._service)
        return {
            series.name_of(meter): lookback_ms
            for part in (settings.servers, settings.levels)
            if (lookback_ms := part.interval_s * 1000 + ARRIVAL_DELAY_MAX_MS)
            > arguments.LOOKBACK_MS
            for meter in part.meters
        }

    async def _select_series(
        self, call: ApiRequest, params: Sequence[tuple[str, str]]
    ) -> list[Series]:
        """Return the series that match any `match[]` selector, or all if there is none.

        If `start` or `end` is set, only series with a sample in that range are returned.
        """
        scope, times = self._tenant_scope(call), arguments.times(dict(params))
        match_params = [value for name, value in params if name == "match[]"]
        if len(match_params) > MATCHES_MAX:
            raise QueryError(f"there are more than {MATCHES_MAX} match[] parameters", BAD_DATA)
        matcher_sets: list[Sequence[Matcher]] = [] if match_params else [()]
        for text in match_params:
            request = {"query": text, "start_ms": 0, "end_ms": 0}
            selectors = await self._service.measures.calculate("prometheus.selectors", request)
            if len(selectors) != 1:
                raise QueryError('invalid parameter "match[]": not a series selector', BAD_DATA)
            matcher_sets.append(_matchers(selectors[0]))
        series_by_id: dict[str, Series] = {}
        async with asyncio.timeout(QUERY_TIMEOUT_S):
            for matchers in matcher_sets:
                matches = await series.find_matching(self._database, scope, matchers)
                series_by_id |= {match.metric_id: match for match in matches}
            if not times:
                return list(series_by_id.values())
            request = {"metric_ids": list(series_by_id), **times}
            present_ids = await self._service.measures.calculate("prometheus.present", request)
        return [series_by_id[metric_id] for metric_id in present_ids]

    async def list_series(self, call: ApiRequest) -> list[Mapping[str, str]]:
        """Return the labels of each series that matches a `match[]` selector."""
        fields = _fields(call)
        if not any(name == "match[]" for name, _ in fields):
            call.allow()
            raise QueryError("no match[] parameter provided", BAD_DATA)
        return [match.labels for match in await self._select_series(call, fields)]

    async def labels(self, call: ApiRequest) -> list[str]:
        """Return the sorted label names of the selected series."""
        matches = await self._select_series(call, _fields(call))
        return sorted({name for match in matches for name in match.labels})

    async def values(self, call: ApiRequest) -> list[str]:
        """Return the sorted values of one label across the selected series."""
        name = call.variables["name"]
        if not series.LABEL.fullmatch(name):
            call.allow()
            raise QueryError(f"invalid label name: {name[:80]!r}", BAD_DATA)
        matches = await self._select_series(call, _fields(call))
        return sorted({match.labels[name] for match in matches if name in match.labels})

    async def metadata(self, call: ApiRequest) -> dict[str, list[dict[str, str]]]:
        """Return the metric names with their units.

        No other metadata is stored for series that clients write.
        """
        matches = await self._select_series(call, [])
        metric_name = call.query.get("metric")
        return {
            match.labels[NAME]: [
                {"type": "unknown", "help": "", "unit": match.labels.get("unit", "")}
            ]
            for match in matches
            if metric_name in {None, "", match.labels[NAME]}
        }

    async def runtime_info(self, call: ApiRequest) -> dict[str, str]:
        """Return the server time, so that clients can probe the API without credentials.

        The response reveals nothing about the process.
        """
        del call
        return {"serverTime": format_with_offset(self._service.now_us()).replace("+00:00", "Z")}

    async def build_info(self, call: ApiRequest) -> dict[str, str]:
        """Return the Prometheus version that this API is compatible with."""
        call.allow()
        unknown = ("revision", "branch", "buildUser", "buildDate", "goVersion")
        return {"version": "2.42.0", **dict.fromkeys(unknown, "")}

    async def write(self, call: ApiRequest) -> None:
        """Store the samples of a `remote_write` request.

        Prometheus never resends a rejected request, so the valid series are stored even if others
        are invalid.
        """
        call.allow()
        header = call.request.header
        remote_write.check_content_type(
            header("content-type") or "", header("content-encoding") or ""
        )
        project = call.identity.project_id
        if not project:
            raise QueryError("writing series requires a project-scoped token", BAD_DATA)
        until_ms = self._service.now_us() // 1000 + FUTURE_SKEW_MAX_MS
        valid, problems = list[tuple[str, ReceivedSeries]](), list[str]()
        for received in remote_write.decode_request(call.raw):
            if received is None:
                await yield_to_others()
                continue
            accepted, problem = _valid_samples(received, until_ms)
            if accepted.values:
                valid.append((series.digest_of(accepted.labels), accepted))
            if problem:
                problems.append(problem)
        labels_by_digest = {digest: received.labels for digest, received in valid}
        metric_ids = await self._resolve_metric_ids(project, labels_by_digest)
        batch: dict[str, Incoming] = {}
        async for digest, received in iterate_cooperatively(valid, SERIES_PER_BATCH):
            metric_id = metric_ids.get(digest)
            if metric_id is None:
                problems.append(f"a project can have at most {series.SERIES_MAX} series")
                continue
            incoming = batch.setdefault(metric_id, Incoming([], [], series.RETENTION_S))
            incoming.timestamps.extend(time * MS_NS for time in received.times_ms)
            incoming.values.extend(received.values)
        if batch:
            await self._service.measures.write(batch)
        if problems:
            message = f"{len(problems)} series were not fully stored: {problems[0]}"
            raise QueryError(message, BAD_DATA)

    async def store_scrape(self, call: ApiRequest) -> None:
        """Store the metrics scraped from a node's processes, for administrators to query."""
        call.allow()
        if not call.identity.may_act_for(call.variables["node"]):
            raise forbidden("A node can only act on its own behalf.")
        try:
            scrape = msgspec.json.decode(call.raw, type=Scrape)
        except DECODE_ERRORS:
            raise QueryError("the request body could not be parsed", BAD_DATA) from None
        if len(scrape.series) > SERIES_MAX:
            raise QueryError(f"a node can have at most {SERIES_MAX} series", BAD_DATA)
        labelled_values = [
            (series.validate_labels(sample.labels), sample.value) for sample in scrape.series
        ]
        values = {series.digest_of(labels): (labels, value) for labels, value in labelled_values}
        labels_by_digest = {digest: labels for digest, (labels, _) in values.items()}
        metrics = await self._resolve_metric_ids(call.identity.project_id, labels_by_digest)
        batch = {
            metric_id: Incoming([scrape.time_ms * MS_NS], [values[digest][1]], series.RETENTION_S)
            for digest, metric_id in metrics.items()
        }
        if batch:
            await self._service.measures.write(batch)

    async def _resolve_metric_ids(
        self, project: str, labels_by_digest: Mapping[str, Labels]
    ) -> dict[str, str]:
        """Return metric IDs by series digest, omitting series over the project's limit."""
        now_us, cache = self._service.now_us(), self._series_cache
        entries = {digest: cache.get((project, digest)) for digest in labels_by_digest}
        missing = {
            digest: labels_by_digest[digest]
            for digest, entry in entries.items()
            if entry is None or entry.until_us <= now_us
        }
        if missing:
            loaded = await series.resolve_ids(self._service, project, missing)
            cache.update(((project, digest), entry) for digest, entry in loaded.items())
            entries |= dict.fromkeys(missing) | loaded
            while len(cache) > SERIES_CACHE_MAX:
                cache.popitem(last=False)
        return {digest: entry.metric_id for digest, entry in entries.items() if entry is not None}


def _valid_samples(received: ReceivedSeries, until_ms: int) -> tuple[ReceivedSeries, str]:
    """Return the valid part of a series and an error message for the rest, if any."""
    try:
        labels = series.validate_labels(received.labels)
        if received.error:
            raise QueryError(received.error, BAD_DATA)
    except QueryError as error:
        return ReceivedSeries({}, [], []), error.message
    samples = [
        (time, value)
        for time, value in zip(received.times_ms, received.values, strict=True)
        if 0 <= time <= until_ms
    ]
    valid = ReceivedSeries(labels, [time for time, _ in samples], [value for _, value in samples])
    if len(samples) < len(received.values):
        return valid, f"{labels[NAME]} has samples with timestamps in the future or before 1970"
    return valid, ""


def _matchers(selector: Sequence[Sequence[str]]) -> list[Matcher]:
    if len(selector) > MATCHES_MAX:
        raise QueryError(f"a selector can have at most {MATCHES_MAX} matchers", BAD_DATA)
    return [(label, operator, value) for label, operator, value in selector]


def _fields(call: ApiRequest) -> list[tuple[str, str]]:
    """Return the parameters from the query string and from a form body."""
    fields = list(call.query.fields)
    kind = (call.request.header("content-type") or "").partition(";")[0].strip().lower()
    if call.raw and kind == FORM:
        try:
            fields += parse_qsl(
                call.raw.decode(), keep_blank_values=True, errors="strict", max_num_fields=1000
            )
        except ValueError:
            raise QueryError("the form data could not be parsed", BAD_DATA) from None
    return fields
