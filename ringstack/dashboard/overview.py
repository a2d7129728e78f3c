"""Overview page: resources, quota usage, problems and suggested actions.

Administrators also see the health of the cloud.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import parse_qsl

from core.errors import RingstackError
from core.http.message import Response
from ringstack.dashboard.charts import ring_chart
from ringstack.dashboard.charts.capacity import capacity_chart
from ringstack.dashboard.pages.admin.common import (
    STATES,
    UNAVAILABLE_STATES,
    call_api,
    find_outages,
    headline,
)
from ringstack.dashboard.pages.resource_types import SOURCES, Source
from ringstack.dashboard.render import show, size
from ringstack.dashboard.request_context import (
    PREFIX,
    PageRequest,
    Reply,
    account_quota_bytes,
    raise_for_status,
)

SLICES = 128
ITEMS_MAX = 8
SCAN_MAX = 200  # Resources of one type that are examined for failures.
NEARLY_FULL_PERCENT = 80
REDUNDANCY = "redundancy"  # This finding is a lasting property, so it has its own section.
BACKUP_FINDINGS = ("backup", "recovery key", "restore")


class AttentionItem(NamedTuple):
    """Item in the "Needs attention" list. `severity` is "bad", "warn" or "move"."""

    severity: str
    title: str
    text: str
    link: str = ""
    button: str = ""


class Limit(NamedTuple):
    """Usage and maximum of a quota or a disk."""

    name: str
    used: float
    maximum: float
    unit: str = ""

    @property
    def percent(self) -> float:
        """Usage in percent, capped at 100."""
        return min(100.0, 100 * self.used / self.maximum) if self.maximum else 100.0

    @property
    def severity(self) -> str:
        """Severity: "bad" when full, "warn" when nearly full, otherwise ""."""
        return (
            "bad" if self.percent >= 100 else "warn" if self.percent >= NEARLY_FULL_PERCENT else ""
        )

    @property
    def text(self) -> str:
        """Usage formatted as "N of M", or "" for a disk."""
        if self.unit == "disk":
            return ""
        scale = {"B": 1, "GB": 10**9}.get(self.unit)
        if self.unit == "MiB":  # Use the unit in which server sizes are shown.
            return f"{self.used:,.0f} of {self.maximum:,.0f} MB"
        if scale is None:
            return f"{self.used:,.0f} of {self.maximum:,.0f}"
        return f"{size(int(self.used * scale))} of {size(int(self.maximum * scale))}"


async def overview(context: PageRequest) -> Response:
    """Render the overview from the services that respond.

    Failing services are listed, and services absent from the catalog are skipped.
    """
    service_errors: list[str] = []

    async def tried(page: str, fetch: Callable[[], Awaitable[Any]]) -> Any:
        try:
            return await fetch() if context.session.offers(page) else None
        except RingstackError as error:
            if error.code == "LogIn":
                raise
            if error.code != "403":
                service_errors.append(error.message)
            return None

    async def nothing() -> None:
        return None

    is_admin = context.session.is_admin
    failure_lists = asyncio.gather(
        *(tried(source.page, partial(_failures, context, source)) for source in SOURCES.values())
    )
    account, compute, volumes, cloud, failed = await asyncio.gather(
        tried("buckets", lambda: context.objects("HEAD")),
        tried("servers", lambda: _limits(context, "The compute service", "/compute/v2.1/limits")),
        tried("volumes", lambda: _limits(context, "The volume service", "/volume/v3/limits")),
        tried("ring", lambda: call_api(context, "GET", f"/health?slices={SLICES}"))
        if is_admin
        else nothing(),
        failure_lists,
    )
    limits = limits_of(account, compute or {}, volumes or {})
    disks = disks_of(cloud["ring"]["devices"]) if cloud else []
    items = [
        *(health_items(cloud) if cloud else ()),
        *(item for group in failed for item in group or ()),
        *limit_warnings(limits, is_admin=is_admin),
    ]
    items.sort(key=lambda item: item.severity != "bad")
    service_errors = list(dict.fromkeys(service_errors))
    ring = cloud["ring"] if cloud else None
    return await show(
        context,
        "overview.html",
        headline=summary(cloud, len(items) + len(service_errors), context.session.project_name),
        redundancy=redundancy_warnings(cloud),
        silent=service_errors,
        todos=items[:ITEMS_MAX],
        more=max(0, len(items) - ITEMS_MAX),
        resource_counts=resource_summaries(account, compute, volumes),
        limits=sorted(
            (limit for limit in (*limits, *disks) if limit.used), key=lambda limit: -limit.percent
        ),
        ring=ring,
        drawing=ring_chart.ring(ring["places"], small=True) if ring else None,
        chart=capacity_chart(ring["space"]["history"], ring["space"]["full_in_s"])
        if ring
        else None,
    )


async def _failures(context: PageRequest, source: Source) -> list[AttentionItem]:
    if (diagnosis := source.diagnosis) is None:
        return []
    filters = dict(parse_qsl(diagnosis.query.format(project=context.session.project_id)))
    items = []
    for resource in await source.listing(context, {"limit": str(SCAN_MAX), **filters}):
        if problem := diagnosis.problem_of(resource):
            result = source.to_result(resource)
            title = f"{diagnosis.noun} {result.name} {problem.predicate}"
            link = f"{PREFIX}/{result.page}"
            items.append(AttentionItem("bad", title, problem.reason, link, "View"))
    return items


async def _limits(context: PageRequest, service: str, path: str) -> dict[str, int]:
    reply = raise_for_status(service, await context.call_api("GET", path))
    absolute_limits: dict[str, int] = reply.body["limits"]["absolute"]
    return absolute_limits


def limits_of(
    account: Reply | None, compute: dict[str, int], volumes: dict[str, int]
) -> list[Limit]:
    """Return the project's finite quotas, fullest first."""
    quota_fields = [
        ("Servers", compute, "totalInstancesUsed", "maxTotalInstances", ""),
        ("vCPUs", compute, "totalCoresUsed", "maxTotalCores", ""),
        ("Memory", compute, "totalRAMUsed", "maxTotalRAMSize", "MiB"),
        ("Volumes", volumes, "totalVolumesUsed", "maxTotalVolumes", ""),
        (
            "Volume storage",
            volumes,
            "totalGigabytesUsed",
            "maxTotalVolumeGigabytes",
            "GB",
        ),
    ]
    limits = [
        Limit(name, values[used], values[max_key], unit)
        for name, values, used, max_key, unit in quota_fields
        if values.get(max_key, -1) >= 0
    ]
    headers = account.headers if account else {}
    if (quota_bytes := account_quota_bytes(headers)) >= 0:
        stored = int(headers.get("x-account-bytes-used", 0))
        limits.append(Limit("Buckets", stored, quota_bytes, "B"))
    return sorted(limits, key=lambda limit: -limit.percent)


def disks_of(devices: Sequence[dict[str, Any]]) -> list[Limit]:
    """Return the disk usage of each ring device as a Limit."""
    return [
        Limit(
            f"Disk {device['name']}",
            device["disk_bytes"] - device["free_bytes"],
            device["disk_bytes"],
            "disk",
        )
        for device in devices
    ]


def limit_warnings(limits: Sequence[Limit], *, is_admin: bool = False) -> list[AttentionItem]:
    """Return attention items for the limits that are reached or nearly reached."""
    remedy = "raise the quota" if is_admin else "request a quota increase"
    server_advice = "Stopped and failed servers count too. Delete unused servers"
    advice = dict.fromkeys(("Servers", "vCPUs", "Memory"), server_advice)
    return [
        AttentionItem(
            limit.severity,
            f"{limit.name}: {'quota reached' if limit.percent >= 100 else 'quota nearly reached'}",
            f"{limit.text}. {advice.get(limit.name, 'Delete unused resources')}, or {remedy}.",
            f"{PREFIX}/limits",
            "View quotas",
        )
        for limit in limits
        if limit.severity and limit.used
    ]


def health_items(cloud: dict[str, Any]) -> list[AttentionItem]:
    """Return an administrator's attention items for a health report, worst first."""
    ring, ring_url = cloud["ring"], f"{PREFIX}/ring"
    items = []
    if ring["out_of_reach"]:
        text = "Too few of their disks are online. Restore the offline disks first."
        items.append(AttentionItem("bad", headline(ring), text, ring_url, "View"))
    outages = find_outages(ring["devices"])
    if ring["missing"] and not outages and not ring["out_of_reach"]:
        text = (
            "Repair restores missing replicas automatically. If the number does not fall, run "
            "`ringstack doctor`."
        )
        items.append(AttentionItem("warn", headline(ring), text, ring_url, "View"))
    reported = {REDUNDANCY, *(f"node {outage.name}" for outage in outages if outage.is_node)}
    for node_outage in (outage for outage in outages if outage.is_node):
        disks = f"its {node_outage.disks} disks" if node_outage.disks > 1 else "its disk"
        text = (
            f"Handoff disks replace {disks} until it is online. "
            f"{node_outage.missing:,} replicas are missing."
        )
        items.append(
            AttentionItem(
                "bad", f"Node {node_outage.name} is offline", text, f"{PREFIX}/nodes", "View"
            )
        )
    offline_disks = {outage.name for outage in outages if not outage.is_node}
    for entry in ring["devices"]:
        state = STATES[entry["state"]]
        if state.severity and (
            entry["state"] not in UNAVAILABLE_STATES or entry["name"] in offline_disks
        ):
            missing_text = (
                f" {entry['missing']:,} replicas are missing." if entry["missing"] else ""
            )
            link = (
                (f"{ring_url}/change", "Replace…")
                if entry["state"] in UNAVAILABLE_STATES
                else (ring_url, "View")
            )
            title = f"Disk {entry['name']}: {state.label[0].lower()}{state.label[1:]}"
            items.append(AttentionItem(state.severity, title, state.advice + missing_text, *link))
    for entry in cloud["health"]["findings"]:
        is_reported = entry["name"].startswith("device ") or entry["name"] in reported
        if is_reported or (entry["good"] and not entry["note"]):
            continue
        reported.add(entry["name"])
        severity = "warn" if entry["good"] else "bad"
        is_backup = entry["name"] in BACKUP_FINDINGS
        title = entry["name"].capitalize() if is_backup else entry["name"]
        link = f"{PREFIX}/{'cloud-backups' if is_backup else 'nodes'}", "View"
        items.append(AttentionItem(severity, title, entry["text"], *link))
    if ring["staged"]:
        text = f"{'; '.join(ring['staged'][:3])}. These changes are not applied yet."
        link = f"{ring_url}/change", "Review plan"
        items.append(AttentionItem("warn", "Ring changes are staged", text, *link))
    return sorted(items, key=lambda item: item.severity != "bad")


def redundancy_warnings(cloud: dict[str, Any] | None) -> list[str]:
    """Return the health report's warnings about replicas that share a disk."""
    findings = cloud["health"]["findings"] if cloud else ()
    return [finding["text"] for finding in findings if finding["name"] == REDUNDANCY]


def summary(cloud: dict[str, Any] | None, attention_count: int, project: str) -> str:
    """Return the page's headline.

    Args:
        cloud: The operator API's health report; None for users without access to it.
        attention_count: The length of the "Needs attention" list. The headline reports no
            failure from another source, so that it cannot contradict the list.
        project: The name of the current project.
    """
    if attention_count == 1:
        return "1 item needs attention"
    if attention_count:
        return f"{attention_count} items need attention"
    if redundancy_warnings(cloud):
        return "Running with limited redundancy"
    return "No issues found" if cloud else f"No issues found in {project}"


class ResourceSummary(NamedTuple):
    """Summary of one resource type on the overview page.

    `first` is the action to suggest if the project has no resource of this type yet.
    """

    name: str
    page: str
    text: str
    first: str


def resource_summaries(
    account: Reply | None, compute: dict[str, int] | None, volumes: dict[str, int] | None
) -> list[ResourceSummary]:
    """Summarise the project's buckets, servers and volumes."""
    summaries = []
    if account:
        count = int(account.headers.get("x-account-container-count", 0))
        stored = size(int(account.headers.get("x-account-bytes-used", 0)))
        text = f"{stored} in {count:,} bucket{'s' * (count != 1)}" if count else ""
        summaries.append(ResourceSummary("Buckets", "buckets", text, "Create bucket"))
    if compute:
        count, memory = compute["totalInstancesUsed"], compute["totalRAMUsed"]
        text = f"{count:,} with {memory:,} MB of memory" if count else ""
        summaries.append(ResourceSummary("Servers", "servers", text, "Create server"))
    if volumes:
        count, space = volumes["totalVolumesUsed"], volumes["totalGigabytesUsed"]
        text = f"{count:,} with {space:,} GB" if count else ""
        if snapshots := volumes["totalSnapshotsUsed"]:  # The API reports only the combined size.
            text = (
                f"{count:,} volume{'s' * (count != 1)} and "
                f"{snapshots:,} snapshot{'s' * (snapshots != 1)}, {space:,} GB in total"
            )
        summaries.append(ResourceSummary("Volumes", "volumes", text, "Create volume"))
    return summaries
