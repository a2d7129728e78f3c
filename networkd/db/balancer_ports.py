"""Protection of load balancers' ports, which only services may create, rebind or delete."""

from __future__ import annotations

from core.api.context import RequestContext
from core.auth.service_token import is_service
from core.json_types import JsonObject
from core.sql.database import Connection
from networkd.contract import BALANCER_OWNER
from networkd.db import ports
from networkd.fault import in_use
from networkd.tables.port import PortRow


def is_protected(context: RequestContext, device_owner: str) -> bool:
    """Return True if the device owner is a load balancer and the caller is not a service."""
    return device_owner.startswith(BALANCER_OWNER) and not is_service(context.identity)


def check_owner(context: RequestContext, device_owner: str) -> None:
    """Raise a 409 fault if a client sets the device owner of load balancers."""
    if is_protected(context, device_owner):
        raise in_use(
            "UnsupportedPortDeviceOwner",
            f"Operation is not supported for device_owner {device_owner}: these ports are managed "
            "by the load balancer service.",
        )


async def check_update(
    db: Connection, context: RequestContext, row: PortRow, changes: JsonObject
) -> None:
    """Raise a 409 fault if a client changes an attribute that the port's load balancer sets.

    The next change of the load balancer would otherwise remove the client's security groups.
    """
    if not is_protected(context, row["device_owner"]):
        check_owner(context, changes.get("device_owner", ""))
        return
    fixed = {
        "device_id": row["device_id"],
        "device_owner": row["device_owner"],
        "binding:host_id": row["host"],
        "mac_address": row["mac_address"],
        "fixed_ips": ports.fixed_ips_of(await ports.addresses_of(db, row["id"])),
        "port_security_enabled": row["port_security_enabled"],
        "allowed_address_pairs": row["allowed_address_pairs"],
        "security_groups": (await ports.get_group_ids(db, [row["id"]])).get(row["id"], []),
    }
    if "security_groups" in changes:
        changes = {**changes, "security_groups": sorted(changes["security_groups"])}
    for name, value in fixed.items():
        if changes.get(name, value) != value:
            raise in_use(
                "ServicePortInUse",
                f"Cannot change {name} of port {row['id']}, because the port belongs to load "
                f"balancer {row['device_id']}."
                + " Set the load balancer's vip_sg_ids instead."
                * ("security" in name),
            )
