"""Health checks for running services that cannot read their own data."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import Any

from core.env import Env
from core.errors import RingstackError
from core.installation import Installation
from core.observability import damage
from core.observability.metric_catalog import DAMAGED_DATA
from core.rpc import queue_client, queue_wire
from core.rpc.queue_damage import Problem
from core.rpc.queue_logs import call_logs
from ringstack.apid.operate.health_checks import RESPONSE_TIMEOUT_S, Finding
from store.cluster_store import ClusterStore
from store.connect import connect
from store.log_objects import StoreObjects

QUEUE_TIMEOUT_S = 15.0
GUIDE = "see RingstackDataUnreadable in docs/operations/monitoring.md"
EFFECTS = {
    damage.TELEMETRY: "measures cannot be stored or read, because the point store is damaged",
    damage.TELEMETRY_POINTS: "some recent measures were lost, because a log entry is damaged",
    damage.VOLUME: "cannot be attached or returns I/O errors, because its data is damaged",
}


async def check_damage(
    env: Env, installation: Installation, rows: Sequence[dict[str, Any]]
) -> list[Finding]:
    """Check the queues of all projects, and this node's telemetry and volume daemons.

    `rows` lists the node's processes.
    """
    daemons = [row for row in rows if row["name"] in {"blockd", "meterd"} and row["ready"]]
    checks = [_check_daemon(row["name"], row["ports"]) for row in daemons if not row.get("silent")]
    if "messaging" not in installation.config().without:
        is_running = any(row["name"] == queue_client.DAEMON and row["pid"] for row in rows)
        checks.append(_check_queues(env, installation, is_running=is_running))
    return [finding for findings in await asyncio.gather(*checks) for finding in findings]


async def _check_queues(env: Env, installation: Installation, *, is_running: bool) -> list[Finding]:
    try:
        # A call would start the daemon in a cloud that has never used it.
        if not is_running and not await _has_queues(env, installation):
            return []
    except (RingstackError, TimeoutError):
        return [Finding("queues", True, "not checked: the store does not respond", note=True)]
    try:
        problems = await call_logs(env, installation, "", list[Problem], QUEUE_TIMEOUT_S)
    except RingstackError as error:
        return [Finding("queues", False, f"SQS, SNS and Zaqar requests fail: {error.message}")]
    return [*map(queue_finding, problems)] or [Finding("queues", True, "all projects are served")]


async def _has_queues(env: Env, installation: Installation) -> bool:
    cluster = connect(installation, env, background=True)
    try:
        async with asyncio.timeout(RESPONSE_TIMEOUT_S):
            await cluster.wait_up(RESPONSE_TIMEOUT_S / 3)
            objects = StoreObjects(ClusterStore(cluster), queue_wire.ACCOUNT)
            return bool(await objects.volumes("", 1))
    finally:
        cluster.close()


def queue_finding(problem: Problem) -> Finding:
    """Return the finding for a project whose queues are not fully served. Pure."""
    name = f"queues of project {problem.project_id}"
    advice = f"`ringstack queue repair {problem.project_id}` shows the cost of a repair"
    if not problem.error:
        count, queues = sum(problem.unreadable.values()), ", ".join(sorted(problem.unreadable)[:10])
        text = f"{count} damaged messages cannot be received and block their FIFO groups ({queues})"
        return Finding(name, False, f"{text}; {advice}")
    cause = (
        f"its log is damaged ({problem.error}); {advice}" if problem.is_damaged else problem.error
    )
    return Finding(name, False, f"all of its SQS, SNS and Zaqar requests fail: {cause}")


async def _check_daemon(name: str, ports: dict[str, int]) -> list[Finding]:
    from ringstack.noded.scraping import METRICS, fetch_exposition  # It imports telemetry.

    try:
        return (
            [*damage_findings(await fetch_exposition(ports[METRICS]))] if METRICS in ports else []
        )
    except RingstackError as error:
        return [Finding(name, True, f"not checked for damaged data: {error.message}", note=True)]


def damage_findings(page: str) -> Iterator[Finding]:
    """Yield a finding for each damage report in the metrics of a daemon. Pure."""
    # Telemetry may be disabled.
    from ringstack.services.telemetry.prometheus.scrape import parse_exposition

    for sample in parse_exposition(page):
        if sample.labels["__name__"] == DAMAGED_DATA.name:
            kind = sample.labels["kind"]
            name = f"volume {sample.labels['id']}" if kind == damage.VOLUME else "telemetry"
            is_minor = kind == damage.TELEMETRY_POINTS
            yield Finding(name, is_minor, f"{EFFECTS[kind]}; {GUIDE}", note=is_minor)
