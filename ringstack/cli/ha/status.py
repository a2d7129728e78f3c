"""The report of `ringstack ha status`, which needs no database."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec

from core.errors import RingstackError
from core.installation import Installation
from core.real import RealEnv
from core.rpc.membership import Membership
from core.rpc.mtls import Trust
from ring.store import RingStore
from ringstack.apid.operate.ha_checks import database_findings
from ringstack.apid.operate.node_comparison import comparison_rows
from ringstack.apid.operate.ring_facts import node_loss_warnings
from ringstack.apid.operate.survey import Survey, survey_cloud
from ringstack.noded import wire
from ringstack.noded.database_cluster.health import TIMEOUT_S, query_health
from ringstack.noded.database_cluster.messages import EXTERNAL, MANAGED, NodeReport
from ringstack.noded.database_cluster.node_client import NodeClient
from ringstack.noded.database_cluster.record import is_managed
from ringstack.noded.database_cluster.verdict import DEGRADED, HEALTHY, UNAVAILABLE

DISABLED = "disabled"
EXIT_STATUS = {HEALTHY: 0, DEGRADED: 1, UNAVAILABLE: 2, DISABLED: 3}
Status = dict[str, Any]


async def query_status(installation: Installation) -> Status:
    """Return the document of `ha status --json`."""
    if installation.config().cluster_listen is None:
        return await _database_status(installation)
    status, survey = await asyncio.gather(
        _database_status(installation), survey_cloud(RealEnv(), installation)
    )
    return with_survey(status, survey)


def with_survey(status: Status, survey: Survey) -> Status:
    """Add the outages and the comparison of the nodes to the status of the database. Pure."""
    findings = survey.comparison()
    differences = [finding.text for finding in findings if not finding.good]
    is_impaired = status["verdict"] == HEALTHY and (survey.outages or differences)
    return status | {
        "verdict": DEGRADED if is_impaired else status["verdict"],
        "outages": survey.outages,
        "availability": [finding.text for finding in survey.availability()],
        "problems": status["problems"] + differences,
        "warnings": status["warnings"] + [finding.text for finding in findings if finding.note],
        "agreement": [f"{f.name}: {f.text}" for f in findings if f.good and not f.note],
        "nodes": comparison_rows(survey.nodes),
    }


async def _database_status(installation: Installation) -> Status:
    config = installation.config()
    membership = Trust(installation.identity).membership() if config.cluster_listen else None
    status: Status = {
        "verdict": DISABLED,
        "problems": [],
        "warnings": [],
        "outages": [],
        "primary_node": membership.keeper if membership else config.node,
        "database": MANAGED if is_managed(config.database) else EXTERNAL,
        "database_primary": "",
        "controllers": [],
    }
    if not config.database:
        status["database"] = "sqlite"
    if membership is None:
        return status
    if membership.controllers:
        status["warnings"] = node_loss_warnings(RingStore(installation.ring).current())
    if health := await query_health(RealEnv(), installation):
        status |= {
            "verdict": health.verdict,
            "problems": list(health.problems),
            "database_primary": health.database_primary,
            "controllers": [
                msgspec.structs.asdict(report) | {"lag_bytes": health.lag_bytes.get(report.name)}
                for report in health.controllers
            ],
        }
        status["warnings"] += [
            f"{finding.name}: {finding.text}"
            for finding in database_findings(health)
            if finding.name.startswith("database disk")
        ]
        if not membership.controllers:
            status["verdict"] = DISABLED
            status["problems"].append("`ringstack ha enable` has not finished: repeat it")
    elif status["database"] == MANAGED:
        problem = "this node has no database certificate yet: see `ringstack status`"
        status |= {"verdict": UNAVAILABLE, "problems": [problem]}
    elif membership.controllers:
        status |= await _external_status(installation, membership)
    return status


async def _external_status(installation: Installation, membership: Membership) -> Status:
    from core.sql.database import Database
    from ringstack.apid.database_watch import probe

    client, database = NodeClient(RealEnv(), installation), Database(installation.config().database)

    async def is_reachable(name: str) -> bool:
        if (member := membership.member(name)) is None:
            return False
        try:
            await client.call(member, wire.DATABASE_INSPECT, False, NodeReport, TIMEOUT_S)
        except RingstackError:
            return False
        return True

    names = membership.controllers
    reachable = dict(zip(names, await asyncio.gather(*map(is_reachable, names)), strict=True))
    problems = [f"node {name} is unreachable" for name in names if not reachable[name]]
    verdict = DEGRADED if problems else HEALTHY
    try:
        if reason := await probe(database):
            verdict, problems = UNAVAILABLE, [f"the database is unavailable: {reason}", *problems]
    finally:
        await database.close()
    controllers = [{"name": name, "is_reachable": reachable[name]} for name in names]
    return {"verdict": verdict, "problems": problems, "controllers": controllers}


def format_status(status: Status) -> str:
    """Return the effect on users, the table and the verdict for a result of `query_status`."""
    lines = [f"availability: {text}" for text in status.get("availability", ())]
    lines += status.get("agreement", ())
    if status["controllers"] or status["verdict"] != DISABLED:
        lines += _controller_lines(status)
    else:
        lines.append("High availability is disabled; `ringstack ha enable` enables it.")
    lines += [f"  - {problem}" for problem in status["problems"]]
    lines += [f"warning: {warning}" for warning in status["warnings"]]
    return "\n".join(lines)


def _controller_lines(status: Status) -> list[str]:
    width = max([len("controller"), *(len(row["name"]) for row in status["controllers"])])
    rows = [("controller", "node", "etcd", "PostgreSQL", "lag")]
    for row in status["controllers"]:
        node = "up" if row["is_reachable"] else "unreachable"
        if row["name"] == status["primary_node"]:
            node += ", primary node"
        etcd = role = lag = "-"
        if row["is_reachable"] and "role" in row:
            etcd = "leader" if row["is_etcd_leader"] else "follower"
            etcd = etcd if row["has_etcd_quorum"] else "down"
            role = row["role"] or "down"
            lag = "-" if row["lag_bytes"] is None else f"{row['lag_bytes']:,} bytes"
        rows.append((row["name"], node, etcd, role, lag))
    lines = [
        f"{row[0]:<{width}}  {row[1]:<25}  {row[2]:<8}  {row[3]:<10}  {row[4]}" for row in rows
    ]
    verdict = {
        HEALTHY: "the database is redundant" if status["warnings"] else "any one node may fail",
        DEGRADED: (
            "some requests fail, as described above"
            if status.get("outages")
            else "the APIs work, but the problems below need attention"
        ),
        UNAVAILABLE: "the APIs cannot store changes",
        DISABLED: "the control plane depends on the primary node",
    }[status["verdict"]]
    if status["database"] == EXTERNAL:
        lines.append("The database is external; its own failover is not checked.")
    return [*lines, f"{status['verdict']}: {verdict}"]
