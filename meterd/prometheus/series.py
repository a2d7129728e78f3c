"""Which series there are: those that programs have sent, and the cloud's own metrics under the names that Ceilometer's exporter gives them.

A caller's project is part of every question to the database, so a query finds nothing of others whatever its conditions say.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
import sqlalchemy as sa

from core.auth.service_token import SERVICE
from core.cooperative_yield import give_way, in_turns
from core.sql import rows
from core.sql.database import Connection, Database
from core.sql.rows import Row
from meterd import tables
from meterd.metrics import metrics
from meterd.promql.errors import BAD_DATA, QueryRefused
from meterd.promql.pattern import pattern_of
from meterd.service import Service

SERIES, METRICS, RESOURCES = tables.series, tables.metric, tables.resource
NAME = "__name__"
OWN = "ceilometer_"  # with which the names of the cloud's metrics begin
ABOUT = ("resource", "instance")  # labels that say which one thing a series is about

KEEP_S = 31 * 86_400  # of what programs send
SEEN_US = 86_400 * 1_000_000  # a series that is sent is written down as such so often
SERIES_MAX = 100_000  # of a project
FOUND_MAX = 20_000  # of one selector
AT_ONCE = 500
LABELS_MAX = 64
VALUE_CHARS_MAX = 2048
METRIC = re.compile(r"[a-zA-Z_:][a-zA-Z0-9_:]{0,254}")
STRANGE = re.compile(r"[^a-zA-Z0-9_]")
LEADING = re.compile(r"^(?=[0-9]|$)")  # no label begins with a digit, or is empty
LABEL = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]{0,254}")

Labels = dict[str, str]


class Series(NamedTuple):
    """A series: the metric whose points it has, and its labels."""

    metric_id: str
    labels: Labels


def checked(labels: Mapping[str, str]) -> Labels:
    """Labels that a series can have, without empty ones. Raises QueryRefused."""
    kept = {name: value for name, value in labels.items() if value}
    if not METRIC.fullmatch(kept.get(NAME, "")):
        raise QueryRefused(f"a series has no valid name: {kept.get(NAME, '')[:80]!r}", BAD_DATA)
    if len(kept) > LABELS_MAX:
        raise QueryRefused(f"a series has at most {LABELS_MAX} labels", BAD_DATA)
    for name, value in kept.items():
        if not LABEL.fullmatch(name) or len(value) > VALUE_CHARS_MAX or "\0" in value:
            raise QueryRefused(f"the label {name[:80]!r} cannot be kept", BAD_DATA)
    if kept[NAME].startswith(OWN):
        raise QueryRefused(f"names that begin with {OWN} are the cloud's own", BAD_DATA)
    return kept


def digest_of(labels: Mapping[str, str]) -> str:
    """What tells one set of labels from another."""
    return hashlib.sha256(msgspec.json.encode(sorted(labels.items()))).hexdigest()


class CachedSeries(NamedTuple):
    """The metric of a series, and until when nobody need look whether it is still there."""

    metric_id: str
    until_us: int


async def ids_of(
    service: Service, project_id: str, several: Mapping[str, Labels]
) -> dict[str, CachedSeries]:
    """The metrics of series, by their digests. New ones are made, as far as a project has room for them: the others are left out."""
    now_us = service.now_us()
    async with service.database.read() as db:
        known = await _known(db, project_id, list(several))
        held = await rows.count(db, SERIES, SERIES.c.project_id == project_id)
    new = [digest for digest in several if digest not in known][: max(0, SERIES_MAX - held)]
    old = [digest for digest, one in known.items() if one.until_us <= now_us]
    unsure = new + old
    for at in range(0, len(unsure), AT_ONCE):
        some = {digest: several[digest] for digest in unsure[at : at + AT_ONCE]}
        known |= await _written_down(service, project_id, some)
    return known


async def _written_down(
    service: Service, project_id: str, several: Mapping[str, Labels]
) -> dict[str, CachedSeries]:
    """Say of some series that they are sent now, in one transaction."""
    now_us = service.now_us()
    async with service.database.write() as db:
        there = await _known(db, project_id, list(several))  # others may have been quicker
        missing = [digest for digest in several if digest not in there]
        made = [_row(service, project_id, digest, several[digest]) for digest in missing]
        await rows.insert_all(db, SERIES, made)
        if names := [one.metric_id for one in there.values() if one.until_us <= now_us]:
            await rows.update_where(db, SERIES, {"seen_us": now_us}, SERIES.c.id.in_(names))
    names_of = {digest: one.metric_id for digest, one in there.items()}
    names_of |= {row["digest"]: row["id"] for row in made}
    return {digest: CachedSeries(name, now_us + SEEN_US) for digest, name in names_of.items()}


async def forget(service: Service) -> int:
    """Remove some series that nobody has sent for so long that nothing of them is to be kept; of how many."""
    until_us = service.now_us() - KEEP_S * 1_000_000 - SEEN_US
    found = sa.select(SERIES.c.id).where(SERIES.c.seen_us < until_us).limit(AT_ONCE)
    async with service.database.read() as db:
        if not (await db.execute(found)).first():
            return 0
    async with service.database.write() as db:
        names = list((await db.execute(found)).scalars())
        await rows.delete(db, SERIES, SERIES.c.id.in_(names))
    await metrics.forget(service, names)
    return len(names)


def _row(service: Service, project_id: str, digest: str, labels: Labels) -> Row:
    now_us = service.now_us()
    return {
        "id": service.new_id(),
        "project_id": project_id,
        "name": labels[NAME],
        "digest": digest,
        "labels": labels,
        "created_us": now_us,
        "seen_us": now_us,
    }


async def _known(
    db: Connection, project_id: str, digests: Sequence[str]
) -> dict[str, CachedSeries]:
    found: dict[str, CachedSeries] = {}
    for at in range(0, len(digests), AT_ONCE):
        some = SERIES.c.digest.in_(digests[at : at + AT_ONCE])
        statement = sa.select(SERIES.c.digest, SERIES.c.id, SERIES.c.seen_us).where(
            SERIES.c.project_id == project_id, some
        )
        found |= {
            row["digest"]: CachedSeries(row["id"], row["seen_us"] + SEEN_US)
            for row in await rows.fetch_all(db, statement)
        }
    return found


Matcher = tuple[str, str, str]  # label, operator, value


class Source(NamedTuple):
    """Where series stand: the ids of some, then rows by their ids, however many there are, and what each row is."""

    ids: sa.Select[Any]
    rows: sa.Select[Any]
    key: sa.ColumnElement[str]
    read: Callable[[Row], Series]
    projects: Collection[str]  # whose they may be, unless the caller sees all


def condition_of(matchers: Iterable[Matcher]) -> Callable[[Mapping[str, str]], bool]:
    """Whether labels fit a selector; a label that is not there is empty. Raises QueryRefused."""
    tests = [_test(*one) for one in matchers]
    return lambda labels: all(test(labels) for test in tests)


def _test(label: str, operator: str, value: str) -> Callable[[Mapping[str, str]], bool]:
    if operator == "=":
        return lambda labels: labels.get(label, "") == value
    if operator == "!=":
        return lambda labels: labels.get(label, "") != value
    pattern, wanted = pattern_of(value), operator == "=~"
    return lambda labels: (pattern.match(labels.get(label, "")) is not None) is wanted


class TenantScope(NamedTuple):
    """Whose series a caller sees: what programs have sent to the own project, and the cloud's metrics of it, or of all projects.

    Nobody sees what programs send to others. It has the same labels everywhere (`up{job="prometheus"}`), so a stranger's would stand
    among the own, and no query that wants them unique would be answered any more. Who sees all sees what the cloud's processes tell as well.
    """

    project_id: str
    of_all: bool


async def matching(
    database: Database, sight: TenantScope, matchers: Sequence[Matcher]
) -> list[Series]:
    """Series that a caller sees and that fit; others have their turn in between. Raises QueryRefused for too many."""
    name = next(
        (value for label, operator, value in matchers if (label, operator) == (NAME, "=")), None
    )
    named = {  # the database leaves out what is about others, or the work would grow with the cloud
        label: value
        for label, operator, value in matchers
        if label in ABOUT and operator == "=" and value and value.isprintable()
    }
    fits = condition_of(matchers)
    found: list[Series] = []
    known = set[int]()  # hashes: so many labels would keep the collector of garbage busy
    for source in (_sent(sight, name, named), _own(sight, name, named)):
        async with database.read() as db:
            ids = [row["id"] for row in await rows.fetch_all(db, source.ids.order_by(source.key))]
        for at in range(0, len(ids), AT_ONCE):
            some = source.rows.where(source.key.in_(ids[at : at + AT_ONCE]))
            async with database.read() as db:
                held = await rows.fetch_all(db, some.order_by(source.key))
            async for row in in_turns(held, max(1, 2 * AT_ONCE // (1 + len(matchers)))):
                if row["project_id"] not in source.projects and not sight.of_all:
                    continue  # it has changed hands meanwhile
                one = source.read(row)
                told = hash(tuple(one.labels.items()))
                if told in known:  # users of a project may call resources alike
                    one.labels["resource_id"] = row["row_id"]
                known.add(told)
                if fits(one.labels):
                    found.append(one)
            if len(found) > FOUND_MAX:
                text = f"a selector matches more than {FOUND_MAX} series: name more labels"
                raise QueryRefused(text)
            await give_way()
    return found


def _sent(sight: TenantScope, name: str | None, named: Labels) -> Source:
    seen = {sight.project_id} | ({SERVICE.project_id} if sight.of_all else set())
    ids = sa.select(SERIES.c.id).where(SERIES.c.project_id.in_(seen))
    if name is not None:
        ids = ids.where(SERIES.c.name == name)
    ids = ids.where(*(SERIES.c.labels[one].as_string() == value for one, value in named.items()))
    columns = SERIES.c.id, SERIES.c.id.label("row_id"), SERIES.c.project_id, SERIES.c.labels
    every = sa.select(*columns)
    return Source(ids, every, SERIES.c.id, lambda row: Series(row["id"], row["labels"]), seen)


def _own(sight: TenantScope, name: str | None, named: Labels) -> Source:
    now = (RESOURCES.c.id == METRICS.c.resource_id) & RESOURCES.c.revision_end_us.is_(None)
    columns: list[sa.ColumnElement[Any]] = [METRICS.c.id, METRICS.c.name, METRICS.c.unit]
    columns.append(RESOURCES.c.id.label("row_id"))
    columns += [
        RESOURCES.c[one] for one in ("project_id", "user_id", "original_resource_id", "attributes")
    ]
    every = sa.select(*columns).join(RESOURCES, now)
    ids = sa.select(METRICS.c.id).join(RESOURCES, now).where(METRICS.c.name.is_not(None))
    if not sight.of_all:
        ids = ids.where(RESOURCES.c.project_id == sight.project_id)
    if name is not None:
        is_ours = name.startswith(OWN) and METRIC.fullmatch(name)
        # what Prometheus does not have in names is `_` there, and that is any character to LIKE
        same = METRICS.c.name.like(name.removeprefix(OWN))
        ids = ids.where(same if is_ours else sa.false())
    resource = RESOURCES.c.original_resource_id
    if "resource" in named:
        ids = ids.where(resource == named["resource"])
    if "instance" in named:
        server = sa.cast(RESOURCES.c.attributes["instance_id"].as_string(), sa.String)
        ids = ids.where((resource == named["instance"]) | (server == named["instance"]))
    return Source(ids, every, METRICS.c.id, _measured, {sight.project_id})


def name_of(meter: str) -> str:
    """What the series of a meter are called."""
    return OWN + STRANGE.sub("_", meter)


def _measured(row: Row) -> Series:
    return Series(row["id"], _labels(row))


def _labels(row: Row) -> Labels:
    """As Ceilometer's exporter has them."""
    parts, attributes = row["name"].split("."), row["attributes"]
    resource, server = row["original_resource_id"], attributes.get("instance_id")
    if not isinstance(server, str):  # databases would spell it otherwise, and not find it
        server = ""
    told: dict[str, Any] = {
        LEADING.sub("_", STRANGE.sub("_", parts[0])): parts[2] if len(parts) > 2 else resource,
        NAME: name_of(row["name"]),
        "publisher": "ceilometer",
        "type": parts[1] if len(parts) > 1 else parts[0],
        "counter": row["name"],
        "project": row["project_id"],
        "user": row["user_id"],
        "unit": row["unit"],
        "resource": resource,
        "instance": server or resource,  # a server's with its disks and interfaces
        "vm_instance": attributes.get("host"),
        "resource_name": attributes.get("display_name") or attributes.get("name"),
        "server_group": attributes.get("server_group"),
    }
    return {name: str(value) for name, value in told.items() if value}
