"""The desired state of hosts and load balancers, built from database rows."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeVar

import msgspec
import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from networkd.plan.names import digest
from ringstack.services.load_balancer.contract import Balancer, HostState
from ringstack.services.load_balancer.db.provisioning import PENDING_DELETE
from ringstack.services.load_balancer.db.tree import load_tree
from ringstack.services.load_balancer.service import Service
from ringstack.services.load_balancer.tables.tree import ListenerRow, LoadBalancerRow, ResourceRow
from ringstack.services.load_balancer.tables.tree import certificate as certificates
from ringstack.services.load_balancer.tables.tree import loadbalancer as balancers

R = TypeVar("R", bound=ResourceRow)

VERSIONS = (
    sa.select(balancers.c.id, balancers.c.version)
    .where(balancers.c.host == sa.bindparam("host"))
    .order_by(balancers.c.id)
)


async def host_state(db: Connection, host: str) -> HostState:
    """Return the versions of a host's load balancers."""
    versions = dict(await rows.fetch_tuples(db, VERSIONS, {"host": host}))
    return HostState(digest(repr(versions)), versions)


def _enabled(candidates: Iterable[R]) -> list[R]:
    return [
        row
        for row in candidates
        if row["admin_state_up"] and row["provisioning_status"] != PENDING_DELETE
    ]


async def balancer_state(db: Connection, service: Service, row: LoadBalancerRow) -> Balancer:
    """Return the desired state of a load balancer, including its private keys."""
    tree = await load_tree(db, row)
    members, rules = _enabled(tree.members), _enabled(tree.l7rules)
    monitors = {monitor["pool_id"]: monitor for monitor in _enabled(tree.healthmonitors)}
    pools = [
        {
            **pool,
            "monitor": monitors.get(pool["id"]),
            "members": [member for member in members if member["pool_id"] == pool["id"]],
        }
        for pool in _enabled(tree.pools)
    ]
    policies = sorted(_enabled(tree.l7policies), key=lambda policy: policy["position"])
    listeners = [
        {
            **listener,
            "certificates": await _certificates(db, service, listener),
            "policies": [
                {**policy, "rules": [rule for rule in rules if rule["l7policy_id"] == policy["id"]]}
                for policy in policies
                if policy["listener_id"] == listener["id"]
            ],
        }
        for listener in _enabled(tree.listeners if row["admin_state_up"] else ())
    ]
    fields = {
        **row,
        "port_ids": [port["id"] for port in await service.ports.ports_of(db, row["id"])],
        "listeners": listeners,
        "pools": pools,
        "counters": {listener["id"]: listener for listener in tree.listeners},
    }
    return msgspec.convert(fields, Balancer)


async def _certificates(db: Connection, service: Service, listener: ListenerRow) -> list[str]:
    if listener["protocol"] != "TERMINATED_HTTPS":
        return []
    stored = await rows.filter_by(db, certificates, listener_id=listener["id"])
    stored.sort(key=lambda row: row["reference"] != listener["default_tls_container_ref"])
    return [service.secrets.unseal(listener["id"], row["sealed"]).pem for row in stored]
