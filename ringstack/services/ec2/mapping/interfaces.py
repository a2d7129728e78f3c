"""Network interfaces, which are ports."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from core.errors import Conflict, Refused
from core.json_types import JsonObject
from ringstack.services.ec2.mapping import addresses, ids, records, security_groups, vpcs
from ringstack.services.ec2.mapping.cloud import Cloud
from ringstack.services.ec2.mapping.tags import set_tags

INTERFACE = ids.INTERFACE


async def create(
    cloud: Cloud,
    subnet: JsonObject,
    *,
    groups: Sequence[str] = (),
    address: str | None = None,
    description: str | None = None,
    tags: Mapping[str, str] | None = None,
    name: str = "",
) -> JsonObject:
    """Create a port in a subnet. Without `groups`, it joins the VPC's default security group.

    Raises:
        Refused: A group is unknown or in another VPC, or the address is invalid or in use.
    """
    network = await vpcs.fetch(cloud, subnet["network_id"])
    fields = {
        "name": name,
        "network_id": network["id"],
        "description": description or "",
        "fixed_ips": [{"subnet_id": subnet["id"]} | ({"ip_address": address} if address else {})],
    }
    if groups or network["port_security_enabled"]:
        fields["security_groups"] = await security_groups.resolve_all(cloud, groups, network["id"])
    try:
        port: JsonObject = await cloud.create(INTERFACE.collection, "port", fields)
    except Conflict as error:
        if error.code == "OverQuota":
            raise Refused("NetworkInterfaceLimitExceeded", error.message) from None
        code = "InvalidIPAddress.InUse" if address else "InsufficientFreeAddressesInSubnet"
        raise Conflict(code, error.message) from None
    await set_tags(cloud, INTERFACE, port, tags or {})
    return port


async def delete(cloud: Cloud, port: JsonObject) -> None:
    """Delete a port. Raises Conflict if it is attached."""
    if port["device_id"]:
        text = f"Network interface '{INTERFACE.ec2_id(port['id'])}' is currently in use."
        raise Conflict("InvalidNetworkInterface.InUse", text)
    await addresses.release_automatic(cloud, port["id"])
    await cloud.request("DELETE", f"{INTERFACE.collection}/{port['id']}")
    await records.delete(cloud, port["id"])


async def update(cloud: Cloud, port: JsonObject, **fields: object) -> None:
    """Set attributes of a port."""
    await cloud.request("PUT", f"{INTERFACE.collection}/{port['id']}", {"port": fields})


async def set_groups(cloud: Cloud, port: JsonObject, groups: Sequence[str]) -> None:
    """Replace a port's security groups. No groups means the VPC's default group."""
    group_ids = await security_groups.resolve_all(cloud, groups, port["network_id"])
    await update(cloud, port, security_groups=group_ids)


def has_source_dest_check(port: JsonObject) -> bool:
    """Return True unless a port may send from any address."""
    pairs = port["allowed_address_pairs"]
    return port["port_security_enabled"] and not any(
        pair["ip_address"].endswith("/0") for pair in pairs
    )


async def set_source_dest_check(cloud: Cloud, port: JsonObject, enabled: bool) -> None:  # noqa: FBT001
    """Accept the current setting of a port's source check. Raises Refused for a change.

    An allowed address pair for all addresses would disable the check. It would also make every
    address a member of the port's security groups.
    """
    del cloud
    if enabled != has_source_dest_check(port):
        text = (
            "Changing SourceDestCheck is not supported. Set the port's allowed address pairs with "
            "the Networking API instead."
        )
        raise Refused("UnsupportedOperation", text)
