"""`/v1/aggregates`: operations on many metrics, whose result may be told apart by what their resources are or were."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import groupby
from typing import Any, NamedTuple

import msgspec

from core.api.call import ApiRequest
from core.api.route import Route
from core.sql.rows import Row
from meterd.metrics import arguments, metrics, reading, resource_history, resources, selection
from meterd.metrics.fault import InputFault, MetricFault
from meterd.metrics.operations import Reader, Reference
from meterd.metrics.reading import MeasuresQuery, Referred, answered, job_of
from meterd.metrics.validators import body_of, fields, text, uuid_text
from meterd.service import Service

BODY_BYTES_MAX = 1 << 20


def _any(value: Any, path: Any) -> Any:
    del path
    return value


BODY = fields({"operations": _any, "resource_type": text(), "search": _any}, ("operations",))


class AggregateQuery(NamedTuple):
    """What is to be worked out, from which metrics, and how it is to be told."""

    operations: Any
    references: list[Reference]
    about: MeasuresQuery
    groups: list[str]
    details: bool

    def nothing(self) -> MetricFault:
        """The refusal when no metric has any of the names."""
        return metrics.no_such_metric(sorted({name for name, _ in self.references}))


class Aggregates:
    """Operations on the measures of many metrics."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        """What is served."""
        large = partial(Route, body_bytes_max=BODY_BYTES_MAX)
        return [large("POST", "/v1/aggregates", "get metric", self.aggregates)]

    async def aggregates(self, call: ApiRequest) -> Any:
        """Operations on metrics that are named by their ids, or by name within resources that are searched for."""
        history, details = (arguments.flag(call, name) for name in ("use_history", "details"))
        about = reading.asked(self._service, call)
        if about.fill is None and about.overlap is None:
            about = about._replace(fill="dropna")
        body = BODY(body_of(call), ())
        reader = Reader()
        operations = reader.operations(body["operations"], ("operations",))
        groups = sorted(set(arguments.get_all(call, "groupby")))
        question = AggregateQuery(operations, list(reader.references), about, groups, details)
        if "resource_type" not in body and "search" not in body:
            return await self._of_ids(call, question)
        for name in ("resource_type", "search"):
            if name not in body:
                raise InputFault("required key not provided", (name,))
        work = self._of_history if history and groups else self._of_resources
        return await work(call, question, body)

    async def _of_ids(self, call: ApiRequest, question: AggregateQuery) -> Any:
        references = question.references
        names = [uuid_text(name) or "" for name, _ in references]
        if "" in names:
            told = {"reason": "badly formed hexadecimal UUID string", "detail": references}
            raise MetricFault(400, {"cause": "Invalid metric references", **told})
        found = await selection.by_ids(self._service, call, names)
        if missing := sorted(set(names) - set(found.metrics)):
            told = {"reason": "Provided metrics don't exists", "detail": missing}
            raise MetricFault(404, {"cause": "Unknown metrics", **told})
        referred = [
            Referred(found.metrics[name], found.policy_of(found.metrics[name]), key[1], key)
            for name, key in zip(names, references, strict=True)
        ]
        (answer,) = await self._calculate([job_of(referred, question.operations, question.about)])
        body: dict[str, Any] = {"measures": _measures(answer, referred)}
        if question.details:
            body["references"] = [
                metrics.shown(row, found.policy_of(row))
                | {"resource": _owner(found.resources.get(row["resource_id"]))}
                for row in found.metrics.values()
            ]
        return body

    async def _calculate(self, jobs: list[dict[str, Any]]) -> list[Any]:
        found: list[Any] = await self._service.measures.calculate("metric.aggregates", jobs)
        return [answered(answer) for answer in found]

    async def _of_resources(self, call: ApiRequest, question: AggregateQuery, body: Row) -> Any:
        kind, found = await selection.searched(
            self._service, call, body["resource_type"], body["search"], question.groups
        )
        async with self._database.read() as db:
            shown = await resources.all_shown(db, kind, found)
            by_resource = await selection.referred(db, found, question.references)
        parts: list[tuple[dict[str, Any], list[Referred]]] = []
        for group, members in groupby(shown, partial(group_of, question.groups)):
            referred = [one for member in members for one in by_resource[member["id"]]]
            if referred:
                parts.append((group, referred))
        if not parts:
            raise question.nothing()
        selection.check_size([referred for _, referred in parts])
        answers = await self._calculate(
            [job_of(some, question.operations, question.about) for _, some in parts]
        )
        bodies = []
        for (group, referred), answer in zip(parts, answers, strict=True):
            measures: dict[str, Any] = {"measures": _measures(answer, referred)}
            if question.details:
                measures["references"] = _references(shown, referred)
            bodies.append({"group": group, "measures": measures})
        return bodies if question.groups else bodies[0]["measures"]

    async def _of_history(self, call: ApiRequest, question: AggregateQuery, body: Row) -> Any:
        """Each resource counts in the group that it was in at the time."""
        kind, found = await selection.searched(
            self._service,
            call,
            body["resource_type"],
            body["search"],
            question.groups,
            during=question.about,
        )
        async with self._database.read() as db:
            shown = await resources.all_shown(db, kind, found)
            held = await selection.referred(db, found, question.references)
        parts = []
        for group, several in resource_history.grouped(
            found, shown, question.groups, question.about
        ):
            there = [one for one in several if held[one.resource_id]]
            jobs = [
                job_of(
                    held[one.resource_id],
                    question.operations,
                    question.about._replace(start=one.start, stop=one.stop),
                )
                for one in there
            ]
            if jobs:
                parts.append(
                    (group, jobs, [one for each in there for one in held[each.resource_id]])
                )
        selection.check_size([referred for _, _, referred in parts])
        request = [jobs for _, jobs, _ in parts]
        answers = await self._service.measures.calculate("metric.history", request)
        bodies = []
        for (group, _, referred), answer in zip(parts, answers, strict=True):
            aggregated = answered(answer)["aggregated"]
            if aggregated != b"[]":
                measures: dict[str, Any] = {"measures": {"aggregated": msgspec.Raw(aggregated)}}
                if question.details:
                    measures["references"] = _references(shown, referred)
                bodies.append({"group": group, "measures": measures})
        if not bodies:
            raise question.nothing()
        return bodies


def group_of(names: Sequence[str], shown: Row) -> dict[str, Any]:
    """What a resource has in the attributes that tell groups apart."""
    return {name: shown[name] for name in names}


def _owner(row: Row | None) -> dict[str, Any] | None:
    return None if row is None else resources.shown(row, {}, None)


def _references(
    shown: Sequence[dict[str, Any]], referred: Sequence[Referred]
) -> list[dict[str, Any]]:
    """The resources whose metrics are in an answer."""
    names = {one.resource["id"] for one in referred if one.resource is not None}
    return [one for one in {each["id"]: each for each in shown}.values() if one["id"] in names]


def _measures(answer: Any, referred: Sequence[Referred]) -> dict[str, Any]:
    """One series, or those of each metric by resource, name and method."""
    if "aggregated" in answer:
        return {"aggregated": msgspec.Raw(answer["aggregated"])}
    found: dict[str, Any] = {}
    for one, json in zip(referred, answer["series"], strict=False):
        held = found
        if one.resource is not None:
            held = held.setdefault(one.resource["id"], {})
        held.setdefault(one.name, {})[one.method] = msgspec.Raw(json)
    return found
