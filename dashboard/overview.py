"""The first page: what is here, what is full, what is wrong, and what to do next. Administrators see how the cloud is as well."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from core.errors import RingstackError
from core.http.message import Response
from dashboard import failures
from dashboard.charts import ring_chart
from dashboard.pages.admin.common import AWAY, STATES, absent, ask, headline
from dashboard.render import show, size
from dashboard.request_context import PREFIX, PageRequest, Reply, raise_for_status

SLICES = 128
SHOWN_MAX = 8
NEAR_PERCENT = 80
REDUNDANCY = "redundancy"  # This finding is shown beside the capacity, where copies are counted.
QUOTA = "x-account-meta-quota-bytes"


class Todo(NamedTuple):
    """Something that a person may want to do: the sign says how urgent it is."""

    sign: str
    title: str
    text: str
    link: str = ""
    button: str = ""


class Limit(NamedTuple):
    """Something of which there is only so much."""

    name: str
    used: float
    most: float
    unit: str = ""

    @property
    def percent(self) -> float:
        """How much of it is taken; at most 100."""
        return min(100.0, 100 * self.used / self.most) if self.most else 100.0

    @property
    def sign(self) -> str:
        """Whether it needs a decision soon."""
        return "bad" if self.percent >= 100 else "warn" if self.percent >= NEAR_PERCENT else ""

    @property
    def text(self) -> str:
        """How much of how much."""
        if self.unit == "disk":
            return ""
        scale = {"B": 1, "GB": 10**9}.get(self.unit)
        if self.unit == "MiB":  # as sizes of servers are said
            return f"{self.used:,.0f} of {self.most:,.0f} MB"
        if scale is None:
            return f"{self.used:,.0f} of {self.most:,.0f}"
        return f"{size(int(self.used * scale))} of {size(int(self.most * scale))}"


async def overview(visit: PageRequest) -> Response:
    """Everything that answers; the rest is named, unless the catalog does not have it."""
    silent: list[str] = []

    async def tried(page: str, work: Callable[[], Awaitable[Any]]) -> Any:
        try:
            return await work() if visit.session.offers(page) else None
        except RingstackError as error:
            if error.code == "LogIn":
                raise
            if error.code != "403":
                silent.append(error.message)
            return None

    async def nothing() -> None:
        return None

    is_admin = visit.session.is_admin
    failure_lists = asyncio.gather(
        *(tried(page, partial(query, visit)) for page, query in failures.QUERIES.items())
    )
    account, compute, volumes, cloud, failed = await asyncio.gather(
        tried("buckets", lambda: visit.objects("HEAD")),
        tried("servers", lambda: _limits(visit, "The compute service", "/compute/v2.1/limits")),
        tried("volumes", lambda: _limits(visit, "The volume service", "/volume/v3/limits")),
        tried("ring", lambda: ask(visit, "GET", f"/health?slices={SLICES}"))
        if is_admin
        else nothing(),
        failure_lists,
    )
    limits = limits_of(account, compute or {}, volumes or {})
    disks = disks_of(cloud["ring"]["devices"]) if cloud else []
    todos = [
        *(todos_of(cloud) if cloud else ()),
        *(
            Todo("bad", failure.title, failure.reason, failure.link, "View")
            for group in failed
            for failure in group or ()
        ),
        *full(limits),
    ]
    todos.sort(key=lambda todo: todo.sign != "bad")
    silent = list(dict.fromkeys(silent))
    findings = cloud["health"]["findings"] if cloud else ()
    ring = cloud["ring"] if cloud else None
    return await show(
        visit,
        "overview.html",
        headline=summary(cloud, len(todos) + len(silent), visit.session.project_name),
        redundancy=[finding["text"] for finding in findings if finding["name"] == REDUNDANCY],
        silent=silent,
        todos=todos[:SHOWN_MAX],
        more=max(0, len(todos) - SHOWN_MAX),
        here_now=here(account, compute, volumes),
        limits=sorted((one for one in (*limits, *disks) if one.used), key=lambda one: -one.percent),
        ring=ring,
        drawing=ring_chart.ring(ring["places"], small=True) if ring else None,
        chart=ring_chart.space(ring["space"]["history"], ring["space"]["full_in_s"])
        if ring
        else None,
    )


async def _limits(visit: PageRequest, service: str, path: str) -> dict[str, int]:
    reply = raise_for_status(service, await visit.ask("GET", path))
    found: dict[str, int] = reply.body["limits"]["absolute"]
    return found


def limits_of(
    account: Reply | None, compute: dict[str, int], volumes: dict[str, int]
) -> list[Limit]:
    """What is limited, the fullest first. Pure."""
    known = [
        ("Servers", compute, "totalInstancesUsed", "maxTotalInstances", ""),
        ("Processors", compute, "totalCoresUsed", "maxTotalCores", ""),
        ("Memory", compute, "totalRAMUsed", "maxTotalRAMSize", "MiB"),
        ("Volumes", volumes, "totalVolumesUsed", "maxTotalVolumes", ""),
        ("Disk space", volumes, "totalGigabytesUsed", "maxTotalVolumeGigabytes", "GB"),
    ]
    found = [
        Limit(name, told[used], told[most], unit)
        for name, told, used, most, unit in known
        if told.get(most, -1) >= 0
    ]
    headers = account.headers if account else {}
    if headers.get(QUOTA, "").isdecimal():
        stored = int(headers.get("x-account-bytes-used", 0))
        found.append(Limit("Buckets", stored, int(headers[QUOTA]), "B"))
    return sorted(found, key=lambda one: -one.percent)


def disks_of(devices: Sequence[dict[str, Any]]) -> list[Limit]:
    """The disks under the ring. Pure."""
    return [
        Limit(
            f"Disk {one['name']}", one["disk_bytes"] - one["free_bytes"], one["disk_bytes"], "disk"
        )
        for one in devices
    ]


def full(limits: Sequence[Limit]) -> list[Todo]:
    """Limits that a decision is needed about. Pure."""
    return [
        Todo(
            one.sign,
            f"{one.name}: {'none left' if one.percent >= 100 else 'nearly all taken'}",
            f"{one.text}. Delete something, or ask an administrator for more.",
        )
        for one in limits
        if one.sign and one.used
    ]


def todos_of(cloud: dict[str, Any]) -> list[Todo]:
    """What an administrator should know, the worst first. Pure."""
    ring, place = cloud["ring"], f"{PREFIX}/ring"
    found = []
    if ring["out_of_reach"]:
        text = "Too few of their disks answer. Bring back those that are away before anything else."
        found.append(Todo("bad", headline(ring), text, place, "Look"))
    gone = absent(ring["devices"])
    if ring["missing"] and not gone and not ring["out_of_reach"]:
        text = "Repair restores missing replicas automatically. If the number does not fall, run `ringstack doctor`."
        found.append(Todo("warn", headline(ring), text, place, "View"))
    known = {REDUNDANCY, *(f"node {one.name}" for one in gone if one.is_node)}
    for away in (one for one in gone if one.is_node):
        disks = f"its {away.disks} disks" if away.disks > 1 else "its disk"
        text = f"Others stand in for {disks} until it is back. {away.missing:,} copies are missing."
        found.append(Todo("bad", f"Node {away.name} is away", text, f"{PREFIX}/nodes", "Look"))
    lone = {one.name for one in gone if not one.is_node}
    for one in ring["devices"]:
        state = STATES[one["state"]]
        if state.sign and (one["state"] not in AWAY or one["name"] in lone):
            lacking = f" {one['missing']:,} copies are missing." if one["missing"] else ""
            link = (f"{place}/change", "Replace…") if one["state"] in AWAY else (place, "Look")
            title = f"Disk {one['name']} {state.word[0].lower()}{state.word[1:]}"
            found.append(Todo(state.sign, title, state.advice + lacking, *link))
    for one in cloud["health"]["findings"]:
        is_told = one["name"].startswith("device ") or one["name"] in known
        if is_told or (one["good"] and not one["note"]):
            continue
        known.add(one["name"])
        sign = "warn" if one["good"] else "bad"
        found.append(Todo(sign, one["name"], one["text"], f"{PREFIX}/nodes", "Look"))
    if ring["staged"]:
        text = f"{'; '.join(ring['staged'][:3])}. Nothing of it is in force yet."
        link = f"{place}/change", "See the plan"
        found.append(Todo("warn", "Changes of the ring are staged", text, *link))
    return sorted(found, key=lambda one: one.sign != "bad")


def summary(cloud: dict[str, Any] | None, attention_count: int, project: str) -> str:
    """Return the page's headline. Pure.

    Args:
        cloud: The operator API's health report; None for users who may not read it.
        attention_count: The length of the "Needs attention" list. The headline uses no other
            source, so that it cannot contradict the list.
        project: The name of the current project.
    """
    if attention_count == 1:
        return "1 item needs attention"
    if attention_count:
        return f"{attention_count} items need attention"
    return "All is well" if cloud else f"All is well in {project}"


class ResourceSummary(NamedTuple):
    """Things of one kind, and what to do where there are none yet."""

    name: str
    page: str
    text: str
    first: str


def here(
    account: Reply | None, compute: dict[str, int] | None, volumes: dict[str, int] | None
) -> list[ResourceSummary]:
    """What the project has. Pure."""
    found = []
    if account:
        count = int(account.headers.get("x-account-container-count", 0))
        stored = size(int(account.headers.get("x-account-bytes-used", 0)))
        text = f"{stored} in {count:,} bucket{'s' * (count != 1)}" if count else ""
        found.append(ResourceSummary("Buckets", "buckets", text, "Store files"))
    if compute:
        count, memory = compute["totalInstancesUsed"], compute["totalRAMUsed"]
        text = f"{count:,} with {memory:,} MB of memory" if count else ""
        found.append(ResourceSummary("Servers", "servers", text, "Start one"))
    if volumes:
        count, space = volumes["totalVolumesUsed"], volumes["totalGigabytesUsed"]
        text = f"{count:,} with {space:,} GB" if count else ""
        found.append(ResourceSummary("Volumes", "volumes", text, "Make a disk"))
    return found
