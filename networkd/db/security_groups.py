"""Database operations for security groups: default groups and initial rules."""

from __future__ import annotations

from collections.abc import Sequence

from core.sql import rows
from core.sql.database import Connection
from networkd.db.standard import standard_row
from networkd.fault import resource_not_found
from networkd.service import Service
from networkd.tables import security_group
from networkd.tables.security_group import SecurityGroupRow, SecurityGroupRuleRow

TABLE = security_group.security_group
RULES = security_group.security_group_rule
DEFAULT = "default"
DEFAULT_DESCRIPTION = "Default security group"
ETHERTYPES = ("IPv4", "IPv6")


async def get(db: Connection, group_id: str) -> SecurityGroupRow:
    """Return a security group without checking access, or raise a 404 fault."""
    row = await rows.by_id(db, TABLE, group_id)
    if row is None:
        raise resource_not_found("Security group", group_id)
    return row


def rule_row(
    service: Service, group: SecurityGroupRow, direction: str, ethertype: str
) -> SecurityGroupRuleRow:
    """Return the row of a rule that allows all traffic in one direction and ethertype."""
    return {
        **standard_row(service, group["project_id"]),
        "security_group_id": group["id"],
        "direction": direction,
        "ethertype": ethertype,
        "protocol": None,
        "port_range_min": None,
        "port_range_max": None,
        "remote_ip_prefix": None,
        "remote_group_id": None,
        "remote_address_group_id": None,
    }


async def add_default_rules(db: Connection, service: Service, group: SecurityGroupRow) -> None:
    """Add a new group's initial rules, which allow all egress.

    The default group also allows ingress from its own members.
    """
    for ethertype in ETHERTYPES:
        await rows.insert(db, RULES, rule_row(service, group, "egress", ethertype))
        if group["is_default"]:
            ingress = rule_row(service, group, "ingress", ethertype)
            await rows.insert(db, RULES, {**ingress, "remote_group_id": group["id"]})


async def get_default(db: Connection, project_id: str) -> str | None:
    """Return the ID of a project's default group, or None if it does not exist yet."""
    row = await rows.first_by(db, TABLE, project_id=project_id, is_default=True)
    return None if row is None else row["id"]


async def ensure_default(db: Connection, service: Service, project_id: str) -> str:
    """Return the ID of a project's default group, creating the group if needed."""
    group_id = await get_default(db, project_id)
    if group_id is not None:
        return group_id
    group: SecurityGroupRow = {
        **standard_row(service, project_id),
        "name": DEFAULT,
        "description": DEFAULT_DESCRIPTION,
        "stateful": True,
        "is_default": True,
    }
    await rows.insert(db, TABLE, group)
    await add_default_rules(db, service, group)
    return group["id"]


async def get_rules(
    db: Connection, group_ids: Sequence[str]
) -> dict[str, list[SecurityGroupRuleRow]]:
    """Return the rules of each group, oldest first, by group ID."""
    by_group: dict[str, list[SecurityGroupRuleRow]] = {name: [] for name in group_ids}
    for row in await rows.filter_in(db, RULES, "security_group_id", group_ids, "created_us", "id"):
        by_group[row["security_group_id"]].append(row)
    return by_group
