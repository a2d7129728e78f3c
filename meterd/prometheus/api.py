"""`/api/v1/…` as Prometheus documents it: what Grafana, its own command-line tools and `remote_write` ask for."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import UTC, datetime
from functools import wraps
from typing import Any
from urllib.parse import parse_qsl

import msgspec

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, forbidden
from core.api.route import PUBLIC, Route
from core.cooperative_yield import give_way, in_turns
from core.errors import Refused
from meterd.collection.settings import file_in
from meterd.contract import Incoming
from meterd.prometheus import arguments, remote_write, series
from meterd.prometheus.fault import QueryFault
from meterd.prometheus.remote_write import Sent
from meterd.prometheus.scrape import SERIES_MAX, Scrape
from meterd.prometheus.series import NAME, Labels, Matcher, Series
from meterd.promql.errors import BAD_DATA, EXECUTION, QueryRefused
from meterd.service import Service

TOP = "/api/v1"
FORM = "application/x-www-form-urlencoded"
AHEAD_MS = 600_000  # of the cloud's clock; a point of next year would end all those of today
LATE_MS = 120_000  # by which the next measurement may come after its instant
KNOWN_MAX = 100_000  # series whose metrics are remembered
QUERY_S = 60.0
MATCHES_MAX = 100
SERIES_AT_ONCE = 1000  # between two turns of others
MS_NS = 1_000_000

Given = dict[str, str]
Handler = Callable[[ApiRequest], Awaitable[Any]]


def told(handler: Handler) -> Handler:
    """Answers as Prometheus gives them; a refusal gets the kind of its error."""

    @wraps(handler)
    async def answer(call: ApiRequest) -> Any:
        try:
            data = await handler(call)
        except Fault:
            raise
        except QueryRefused as error:
            raise QueryFault(error.code, error.message) from None
        except TimeoutError:
            told = "query timed out in expression evaluation"
            raise QueryFault("timeout", told) from None
        except Refused as error:  # from the daemon, which names the kind alike
            kind = error.code if error.code in {BAD_DATA, EXECUTION} else BAD_DATA
            raise QueryFault(kind, error.message) from None
        return data if isinstance(data, ApiResponse) else {"status": "success", "data": data}

    return answer


class Prometheus:
    """Operations on series."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database
        self._known: OrderedDict[tuple[str, str], series.CachedSeries] = OrderedDict()

    def routes(self) -> list[Route]:
        """What is served."""
        both = ("GET", "POST")
        several: list[tuple[Sequence[str], str, str, Handler]] = [
            (both, "/query", "telemetry:query", self.query),
            (both, "/query_range", "telemetry:query", self.query_range),
            (both, "/series", "telemetry:series", self.list_series),
            (both, "/labels", "telemetry:labels", self.labels),
            (("GET",), "/label/{name}/values", "telemetry:label", self.values),
            (("GET",), "/metadata", "telemetry:metadata", self.metadata),
            (("GET",), "/status/buildinfo", "telemetry:status", self.build),
        ]
        found = [
            Route(method, TOP + path, rule, told(handler))
            for methods, path, rule, handler in several
            for method in methods
        ]
        found.append(Route("GET", f"{TOP}/status/runtimeinfo", PUBLIC, told(self.runtime)))
        write = Route(
            "POST",
            f"{TOP}/write",
            "telemetry:write",
            told(self.write),
            204,
            body_bytes_max=remote_write.BODY_BYTES_MAX,
        )
        node = Route(
            "POST",
            "/node/{node}",
            "ringstack:series:node",
            told(self.take),
            204,
            body_bytes_max=remote_write.BODY_BYTES_MAX,
        )
        ready = [Route("GET", f"/-/{name}", PUBLIC, self.ready) for name in ("healthy", "ready")]
        return [*found, write, node, *ready]

    async def ready(self, call: ApiRequest) -> ApiResponse:
        """For who looks whether anybody is there."""
        del call
        return ApiResponse(
            b"Prometheus Server is Ready.\n",
            headers=(("Content-Type", "text/plain; charset=utf-8"),),
        )

    def _sight(self, call: ApiRequest) -> series.TenantScope:
        """Whose series a caller sees."""
        call.allow()
        return series.TenantScope(
            call.identity.project_id, of_all=call.may("telemetry:query:all_projects")
        )

    async def query(self, call: ApiRequest) -> Any:
        """An expression at one moment."""
        given = _given(call)
        return await self._answered(
            call, given, arguments.moment(given, self._service.now_us() // 1000)
        )

    async def query_range(self, call: ApiRequest) -> Any:
        """An expression at each step of a time."""
        given = _given(call)
        return await self._answered(call, given, arguments.span(given))

    async def _answered(self, call: ApiRequest, given: Given, span: arguments.Span) -> Any:
        sight, measures = self._sight(call), self._service.measures
        timeout_s = (
            min(QUERY_S, arguments.duration_ms("timeout", given["timeout"]) / 1000)
            if given.get("timeout")
            else QUERY_S
        )
        request: dict[str, Any] = {
            "query": given.get("query", ""),
            **span._asdict(),
            "lookback_ms": arguments.lookback_ms(given),
            "longer_ms": {} if given.get("lookback_delta") else self._longer_ms(),
        }
        async with asyncio.timeout(timeout_s):
            selectors = await measures.calculate("prometheus.selectors", request)
            found = [
                await series.matching(self._database, sight, _matchers(one)) for one in selectors
            ]
            return await measures.calculate("prometheus.query", request | {"series": found})

    def _longer_ms(self) -> dict[str, int]:
        """How old a sample may be of what the cloud measures so seldom that it would vanish in between, by name."""
        settings = file_in(self._service.choices).now()
        return {
            series.name_of(meter): lasts_ms
            for part in (settings.servers, settings.levels)
            if (lasts_ms := part.interval_s * 1000 + LATE_MS) > arguments.LOOKBACK_MS
            for meter in part.meters
        }

    async def _selected(self, call: ApiRequest, given: Sequence[tuple[str, str]]) -> list[Series]:
        """Series that any `match[]` names, all of them without one; with `start` or `end`, those that have a sample then."""
        sight, times = self._sight(call), arguments.times(dict(given))
        wanted = [value for name, value in given if name == "match[]"]
        if len(wanted) > MATCHES_MAX:
            raise QueryRefused(f"there are more than {MATCHES_MAX} match[] parameters", BAD_DATA)
        several: list[Sequence[Matcher]] = [] if wanted else [()]
        for text in wanted:
            request = {"query": text, "start_ms": 0, "end_ms": 0}
            selectors = await self._service.measures.calculate("prometheus.selectors", request)
            if len(selectors) != 1:
                raise QueryRefused(
                    'invalid parameter "match[]": it is no selector of series', BAD_DATA
                )
            several.append(_matchers(selectors[0]))
        found: dict[str, Series] = {}
        async with asyncio.timeout(QUERY_S):
            for matchers in several:
                some = await series.matching(self._database, sight, matchers)
                found |= {one.metric_id: one for one in some}
            if not times:
                return list(found.values())
            request = {"metric_ids": list(found), **times}
            there = await self._service.measures.calculate("prometheus.present", request)
        return [found[metric_id] for metric_id in there]

    async def list_series(self, call: ApiRequest) -> list[Mapping[str, str]]:
        """Labels of series."""
        fields = _fields(call)
        if not any(name == "match[]" for name, _ in fields):
            call.allow()
            raise QueryRefused("no match[] parameter provided", BAD_DATA)
        return [one.labels for one in await self._selected(call, fields)]

    async def labels(self, call: ApiRequest) -> list[str]:
        """Names of labels."""
        return sorted(
            {name for one in await self._selected(call, _fields(call)) for name in one.labels}
        )

    async def values(self, call: ApiRequest) -> list[str]:
        """What a label is."""
        name = call.variables["name"]
        if not series.LABEL.fullmatch(name):
            call.allow()
            raise QueryRefused(f"invalid label name: {name[:80]!r}", BAD_DATA)
        found = await self._selected(call, _fields(call))
        return sorted({one.labels[name] for one in found if name in one.labels})

    async def metadata(self, call: ApiRequest) -> dict[str, list[dict[str, str]]]:
        """Names of metrics with their units; of what programs send nothing more is known."""
        found = await self._selected(call, [])
        wanted = call.query.get("metric")
        return {
            one.labels[NAME]: [{"type": "unknown", "help": "", "unit": one.labels.get("unit", "")}]
            for one in found
            if wanted in {None, "", one.labels[NAME]}
        }

    async def runtime(self, call: ApiRequest) -> dict[str, str]:
        """By which clients see, without credentials, that somebody is here: the time, and nothing of the process."""
        del call
        now = datetime.fromtimestamp(self._service.now_us() / 1e6, UTC)
        return {"serverTime": now.isoformat().replace("+00:00", "Z")}

    async def build(self, call: ApiRequest) -> dict[str, str]:
        """Whose language is spoken."""
        call.allow()
        return {
            "version": "2.42.0",
            "revision": "",
            "branch": "",
            "buildUser": "",
            "buildDate": "",
            "goVersion": "",
        }

    async def write(self, call: ApiRequest) -> None:
        """Keep what a Prometheus sends. It never sends again what was refused, so what is wrong stops nothing beside it."""
        call.allow()
        header = call.request.header
        remote_write.check_kind(header("content-type") or "", header("content-encoding") or "")
        project = call.identity.project_id
        if not project:
            raise QueryRefused("series belong to a project, and this log-in has none", BAD_DATA)
        until_ms = self._service.now_us() // 1000 + AHEAD_MS
        fit, wrong = list[tuple[str, Sent]](), list[str]()
        for one in remote_write.decoded(call.raw):
            if one is None:
                await give_way()
                continue
            kept, why = _fit(one, until_ms)
            if kept.values:
                fit.append((series.digest_of(kept.labels), kept))
            if why:
                wrong.append(why)
        several = {digest: one.labels for digest, one in fit}
        metric_ids = await self._metrics(project, several)
        batch: dict[str, Incoming] = {}
        async for digest, one in in_turns(fit, SERIES_AT_ONCE):
            metric_id = metric_ids.get(digest)
            if metric_id is None:
                wrong.append(f"a project has at most {series.SERIES_MAX} series")
                continue
            held = batch.setdefault(metric_id, Incoming([], [], series.KEEP_S))
            held.timestamps.extend(time * MS_NS for time in one.times_ms)
            held.values.extend(one.values)
        if batch:
            await self._service.measures.write(batch)
        if wrong:
            raise QueryRefused(f"{len(wrong)} series are not kept as sent: {wrong[0]}", BAD_DATA)

    async def take(self, call: ApiRequest) -> None:
        """Keep what the processes of a node tell of themselves, for administrators."""
        call.allow()
        if not call.identity.speaks_for(call.variables["node"]):
            raise forbidden("A node speaks for itself alone.")
        try:
            scrape = msgspec.json.decode(call.raw, type=Scrape)
        except (msgspec.MsgspecError, UnicodeDecodeError):
            raise QueryRefused("the body cannot be read", BAD_DATA) from None
        if len(scrape.series) > SERIES_MAX:
            raise QueryRefused(f"a node has at most {SERIES_MAX} series", BAD_DATA)
        told_of = [(series.checked(one.labels), one.value) for one in scrape.series]
        values = {series.digest_of(labels): (labels, value) for labels, value in told_of}
        several = {digest: labels for digest, (labels, _) in values.items()}
        metrics = await self._metrics(call.identity.project_id, several)
        batch = {
            metric_id: Incoming([scrape.time_ms * MS_NS], [values[digest][1]], series.KEEP_S)
            for digest, metric_id in metrics.items()
        }
        if batch:
            await self._service.measures.write(batch)

    async def _metrics(self, project: str, several: Mapping[str, Labels]) -> dict[str, str]:
        """Metrics by the digests of their series; those that a project has no room for are left out."""
        now_us, known = self._service.now_us(), self._known
        found = {digest: known.get((project, digest)) for digest in several}
        missing = {
            digest: several[digest]
            for digest, one in found.items()
            if one is None or one.until_us <= now_us
        }
        if missing:
            made = await series.ids_of(self._service, project, missing)
            known.update(((project, digest), one) for digest, one in made.items())
            found |= dict.fromkeys(missing) | made
            while len(known) > KNOWN_MAX:
                known.popitem(last=False)
        return {digest: one.metric_id for digest, one in found.items() if one is not None}


def _fit(one: Sent, until_ms: int) -> tuple[Sent, str]:
    """What of a series can be kept, and what is wrong with the rest."""
    try:
        labels = series.checked(one.labels)
        if one.wrong:
            raise QueryRefused(one.wrong, BAD_DATA)
    except QueryRefused as error:
        return Sent({}, [], []), error.message
    samples = [
        (time, value)
        for time, value in zip(one.times_ms, one.values, strict=True)
        if 0 <= time <= until_ms
    ]
    fit = Sent(labels, [time for time, _ in samples], [value for _, value in samples])
    if len(samples) < len(one.values):
        return fit, f"{labels[NAME]} has samples of the future, or of before 1970"
    return fit, ""


def _matchers(selector: Sequence[Sequence[str]]) -> list[Matcher]:
    if len(selector) > MATCHES_MAX:
        raise QueryRefused(f"a selector has at most {MATCHES_MAX} matchers", BAD_DATA)
    return [(label, operator, value) for label, operator, value in selector]


def _fields(call: ApiRequest) -> list[tuple[str, str]]:
    """Parameters of the address, and of a form."""
    fields = list(call.query.fields)
    kind = (call.request.header("content-type") or "").partition(";")[0].strip().lower()
    if call.raw and kind == FORM:
        try:
            fields += parse_qsl(
                call.raw.decode(), keep_blank_values=True, errors="strict", max_num_fields=1000
            )
        except ValueError:
            raise QueryRefused("the form cannot be read", BAD_DATA) from None
    return fields


def _given(call: ApiRequest) -> Given:
    return dict(_fields(call))
