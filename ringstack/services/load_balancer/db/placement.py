"""The choice of a load balancer's host."""

from __future__ import annotations

import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from ringstack.services.load_balancer.service import Service
from ringstack.services.load_balancer.tables.tree import LoadBalancerRow, host, loadbalancer


async def choose_host(db: Connection, service: Service, balancer: LoadBalancerRow) -> str | None:
    """Return the best live host that has HAProxy, or None.

    Hosts that reach the VIP's network come first, then hosts other than the current one, and then
    those with fewer load balancers.
    """
    ranks = await service.ports.candidate_hosts(db, balancer["vip_network_id"])
    capable = {row["host"] for row in await rows.filter_by(db, host, problem="")}
    statement = sa.select(loadbalancer.c.host, sa.func.count()).group_by(loadbalancer.c.host)
    counts = dict(await rows.fetch_tuples(db, statement))
    return min(
        capable & ranks.keys(),
        key=lambda name: (ranks[name], name == balancer["host"], counts.get(name, 0), name),
        default=None,
    )


async def no_host_reason(db: Connection) -> str:
    """Return the fault of a load balancer for which `choose_host` finds no host."""
    problems = sorted({row["problem"] for row in await rows.filter_by(db, host)} - {""})
    reason = "; ".join(problems) or "no network agent is running"
    return f"No host can run the load balancer: {reason}."
