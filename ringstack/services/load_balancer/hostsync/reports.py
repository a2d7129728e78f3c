"""Storage of hosts' reports, which end pending changes and update health and statistics."""

from __future__ import annotations

from typing import Any

import msgspec

from core.sql import rows
from core.sql.database import Connection
from ringstack.services.load_balancer.contract import HostReport, Status
from ringstack.services.load_balancer.db import operating, provisioning
from ringstack.services.load_balancer.service import Service
from ringstack.services.load_balancer.tables import tree

FAULT_LENGTH_MAX = 1000


async def record(db: Connection, service: Service, name: str, report: HostReport) -> None:
    """Store a host's report, ignoring outdated versions and other hosts' load balancers."""
    problem = report.problem[:FAULT_LENGTH_MAX]
    if (before := await rows.first_by(db, tree.host, host=name)) is None:
        await rows.insert(db, tree.host, {"host": name, "problem": problem})
    elif before["problem"] != problem:
        await rows.update_where(db, tree.host, {"problem": problem}, tree.host.c.host == name)
    for row in await rows.filter_in(db, tree.loadbalancer, "id", report.balancers):
        status = report.balancers[row["id"]]
        if (row["host"], row["version"]) == (name, status.version):
            await _record_status(db, service, row, status)


async def _record_status(
    db: Connection, service: Service, balancer: tree.LoadBalancerRow, status: Status
) -> None:
    for row in await rows.filter_by(db, tree.listener, loadbalancer_id=balancer["id"]):
        if counters := status.counters.get(row["id"]):
            reported: Any = msgspec.structs.asdict(counters)
            if not reported.items() <= row.items():
                await rows.update(db, tree.listener, row["id"], reported)
    has_new_health = False
    for member_row in await rows.filter_by(db, tree.member, loadbalancer_id=balancer["id"]):
        health = status.members.get(member_row["id"])
        if health in operating.REPORTED and health != member_row["operating_status"]:
            await rows.update(db, tree.member, member_row["id"], {"operating_status": health})
            has_new_health = True
    fault = status.fault[:FAULT_LENGTH_MAX]
    if balancer["provisioning_status"] in provisioning.PENDING or fault != balancer["fault"]:
        await provisioning.finish_change(db, service, balancer, fault=fault)
    elif has_new_health:
        await operating.refresh(db, balancer["id"])
