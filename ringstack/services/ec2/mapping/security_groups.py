"""Security groups and their rules.

A group's record has `vpc`, and `is_default` for a VPC's default group. A group without a record
appears in the default VPC, and can be used in every VPC.

Networking rules are immutable, so a modified rule is a new one. Its record keeps the first EC2 ID
as `ec2_id`. The record also has `from_port` if the range starts at 0, which Networking rejects.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from ipaddress import ip_network
from typing import Any, NamedTuple

from core.errors import Conflict, NotFound, Refused
from core.json_types import JsonObject
from networkd.port_api import PortAPI
from networkd.protocols import number_of
from ringstack.services.ec2.mapping import ids, records, resources, vpcs
from ringstack.services.ec2.mapping.cloud import Cloud
from ringstack.services.ec2.mapping.tags import set_tags

GROUP, RULE = ids.SECURITY_GROUP, ids.SECURITY_GROUP_RULE
DEFAULT = "default"
ALL = "-1"
PORT_MAX = 65535
PROTOCOL_NAMES = {1: "icmp", 6: "tcp", 17: "udp", 58: "icmpv6"}
WITH_PORTS = ("33", "132", "136")  # DCCP, SCTP and UDP-Lite.
ANYWHERE = {"IPv4": "0.0.0.0/0", "IPv6": "::/0"}
RULE_FIELDS = (
    *("security_group_id", "direction", "ethertype", "protocol", "port_range_min"),
    *("port_range_max", "remote_ip_prefix", "remote_group_id", "remote_address_group_id"),
)


class Permission(NamedTuple):
    """The traffic that a rule allows, in EC2's canonical form.

    Attributes:
        from_port: The first port or the ICMP type, or -1 for all.
        to_port: The last port or the ICMP code, or -1 for all.
        peer: A CIDR block, or the UUID of a security group or an address group.
    """

    direction: str
    protocol: str
    from_port: int
    to_port: int
    peer: str


def _protocol(name: Any) -> str:
    text = str(name).lower()
    if text in {ALL, "all"}:
        return ALL
    try:
        # In EC2, 0 is one protocol. In Networking, it would allow all of them.
        number = number_of(text, "IPv4") or 0
    except ValueError:
        message = f"Invalid value '{text[:80]}' for IP protocol. Unknown protocol."
        raise Refused("InvalidParameterValue", message) from None
    return PROTOCOL_NAMES.get(number, str(number))


def permission(direction: str, values: Mapping[str, Any], peer: str) -> Permission:
    """Return the permission for the `IpProtocol`, `FromPort` and `ToPort` in `values`.

    As in EC2, a protocol without ports ignores them. Raises Refused for an invalid value.
    """
    protocol = _protocol(values.get("IpProtocol", ""))
    ports = [values.get("FromPort"), values.get("ToPort")]
    try:
        low, high = (-1 if port is None else int(port) for port in ports)
        peer = peer if ids.UUID.fullmatch(peer) else str(ip_network(peer, strict=False))
    except (TypeError, ValueError):
        text = f"The ports or the CIDR block {peer[:80]} of a rule are malformed"
        raise Refused("InvalidParameterValue", text) from None
    if protocol not in PROTOCOL_NAMES.values() and (protocol not in WITH_PORTS or low < 1):
        low = high = -1
    elif protocol in {"tcp", "udp"} and not 0 <= low <= high <= PORT_MAX:
        text = f"Invalid TCP/UDP port range ({low}:{high}). Specify ports from 0 to {PORT_MAX}."
        raise Refused("InvalidParameterValue", text)
    return Permission(direction, protocol, low, high, peer)


def permission_of(rule: JsonObject, record: JsonObject) -> Permission:
    """Return the permission of a Networking rule."""
    number = number_of(rule["protocol"], "IPv4")
    protocol = ALL if number is None else PROTOCOL_NAMES.get(number, str(number))
    first, last = (0, PORT_MAX) if protocol in {"tcp", "udp"} else (-1, -1)
    low, high = record.get("from_port", rule["port_range_min"]), rule["port_range_max"]
    peer = rule["remote_group_id"] or rule["remote_address_group_id"] or rule["normalized_cidr"]
    return Permission(
        rule["direction"],
        protocol,
        first if low is None else low,
        last if high is None else high,
        peer or ANYWHERE[rule["ethertype"]],
    )


def native_rule(allowed: Permission) -> JsonObject:
    """Return the Networking attributes for a permission."""
    low, high = allowed.from_port, allowed.to_port
    if allowed.protocol in {"tcp", "udp"}:
        low, high = (-1, -1) if (low, high) == (0, PORT_MAX) else (max(low, 1), high)
    is_ipv6 = ":" in allowed.peer or (allowed.protocol == "icmpv6" and "/" not in allowed.peer)
    return {
        "direction": allowed.direction,
        "ethertype": "IPv6" if is_ipv6 else "IPv4",
        "protocol": {ALL: None, "0": "hopopt"}.get(allowed.protocol, allowed.protocol),
        "port_range_min": None if low == -1 else low,
        "port_range_max": None if high == -1 else high,
        "remote_ip_prefix" if "/" in allowed.peer else "remote_group_id": allowed.peer,
    }


async def check_rule_quota(cloud: Cloud, count: int) -> None:
    """Raise Refused unless the project may add `count` rules, before the first one is added."""
    if count > 1:  # Adding a single rule checks the quota itself.
        async with cloud.service.database.read() as db:
            try:
                await PortAPI.quota.check(db, cloud.project_id, {RULE.key: count})
            except Refused as error:
                raise Refused("RulesPerSecurityGroupLimitExceeded", error.message) from None


async def add_rule(
    cloud: Cloud, group_id: str, allowed: Permission, description: str | None = None
) -> JsonObject:
    """Add a rule to a group and return it. Raises Refused if it exists or exceeds the quota."""
    fields = {"security_group_id": group_id, "description": description or ""}
    native = native_rule(allowed)
    try:
        rule: JsonObject = await cloud.create(RULE.collection, RULE.key, native | fields)
    except Conflict as error:
        if error.code == "OverQuota":
            raise Refused("RulesPerSecurityGroupLimitExceeded", error.message) from None
        text = (
            f'the specified rule "peer: {allowed.peer}, {allowed.protocol.upper()}, from port: '
            f'{allowed.from_port}, to port: {allowed.to_port}, ALLOW" already exists'
        )
        raise Conflict("InvalidPermission.Duplicate", text) from None
    if allowed.from_port == 0 and native["port_range_min"] == 1:
        await records.update(cloud, RULE, rule["id"], from_port=0)
    return rule


async def delete_rule(cloud: Cloud, rule_id: str) -> None:
    """Delete the rule with this UUID. Raises NotFound."""
    await cloud.request("DELETE", f"{RULE.collection}/{rule_id}")
    await records.delete(cloud, rule_id)


async def replace_rule(
    cloud: Cloud, rule: JsonObject, allowed: Permission, description: str | None
) -> None:
    """Change a rule, keeping its EC2 ID and its tags."""
    record = await records.get(cloud, RULE, rule["id"])
    await delete_rule(cloud, rule["id"])
    created = await add_rule(cloud, rule["security_group_id"], allowed, description)
    ec2_id = record.get("ec2_id") or RULE.ec2_id(rule["id"])
    await records.update(cloud, RULE, created["id"], ec2_id=ec2_id, tags=record.get("tags"))


async def set_description(cloud: Cloud, rule: JsonObject, description: str | None) -> None:
    """Change only a rule's description. A `Permission` lacks the IP version of a peer group."""
    record = await records.get(cloud, RULE, rule["id"])
    await delete_rule(cloud, rule["id"])
    fields = {name: rule[name] for name in RULE_FIELDS if rule[name] is not None}
    fields["description"] = description or ""
    created = await cloud.create(RULE.collection, RULE.key, fields)
    await records.update(cloud, RULE, created["id"], **{"ec2_id": RULE.ec2_id(rule["id"])} | record)


async def rules_by_permission(cloud: Cloud, group_id: str) -> dict[Permission, list[JsonObject]]:
    """Return a group's rules. The IPv4 and IPv6 rules for one peer group share a permission."""
    recorded = await records.by_uuid(cloud, RULE)
    by_permission: dict[Permission, list[JsonObject]] = {}
    for rule in await vpcs.find(cloud, "security_group_rules", security_group_id=group_id):
        by_permission.setdefault(permission_of(rule, recorded.get(rule["id"], {})), []).append(rule)
    return by_permission


def name_of(group: JsonObject, record: JsonObject) -> str:
    """Return a group's EC2 name. Networking reserves `default` for one group of each project."""
    return DEFAULT if record.get("is_default") else str(group["name"])


async def create(
    cloud: Cloud, name: str, description: str, network_id: str | None, tags: Mapping[str, str]
) -> JsonObject:
    """Create a group whose only rule allows all IPv4 egress."""
    fields = {"name": name, "description": description}
    group: JsonObject = await cloud.create(GROUP.collection, GROUP.key, fields)
    for rule in group["security_group_rules"]:
        if rule["ethertype"] == "IPv6":
            await delete_rule(cloud, rule["id"])
    await records.update(cloud, GROUP, group["id"], vpc=network_id)
    await set_tags(cloud, GROUP, group, tags)
    return group


async def create_default(cloud: Cloud, network_id: str) -> str:
    """Create a VPC's default group, which admits its own members, and return its UUID."""
    name = f"{DEFAULT}-{ids.VPC.ec2_id(network_id)}"
    group_id = str((await create(cloud, name, "default VPC security group", network_id, {}))["id"])
    await add_rule(cloud, group_id, Permission("ingress", ALL, -1, -1, group_id))
    await records.update(cloud, GROUP, group_id, is_default=True)
    return group_id


async def delete(cloud: Cloud, group: JsonObject) -> None:
    """Delete a group.

    Raises:
        Refused: It is the default group of the project or of a VPC.
        Conflict: An interface or another group's rule uses it.
    """
    group_id = group["id"]
    if name_of(group, await records.get(cloud, GROUP, group_id)) == DEFAULT:
        text = f'the specified group: "{GROUP.ec2_id(group_id)}" name: "default" cannot be deleted'
        raise Refused("CannotDelete", f"{text} by a user")
    in_use = Conflict(
        "DependencyViolation", f"resource {GROUP.ec2_id(group_id)} has a dependent object"
    )
    referrers = await vpcs.find(cloud, "security_group_rules", remote_group_id=group_id)
    if any(rule["security_group_id"] != group_id for rule in referrers):
        raise in_use
    try:
        await cloud.request("DELETE", f"{GROUP.collection}/{group_id}")
    except Conflict:
        raise in_use from None
    await records.delete(cloud, group_id)


async def find_by_name(cloud: Cloud, name: str, network_id: str | None) -> list[JsonObject]:
    """Return the groups with this EC2 name in a VPC, or else those that belong to no VPC."""
    recorded = await records.by_uuid(cloud, GROUP)
    by_vpc: dict[str | None, list[JsonObject]] = {}
    for group in await vpcs.find(cloud, "security_groups"):
        record = recorded.get(group["id"], {})
        if name_of(group, record) == name:
            by_vpc.setdefault(record.get("vpc"), []).append(group)
    return by_vpc.get(network_id) or by_vpc.get(None, [])


async def fetch(cloud: Cloud, reference: str, network_id: str | None) -> JsonObject:
    """Return the group with this EC2 ID or UUID, or with this name in a VPC.

    Raises:
        NotFound: No group matches.
        Refused: Several groups have the name.
    """
    if ids.UUID.fullmatch(reference) or (
        reference.startswith("sg-") and ids.EC2_ID.fullmatch(reference)
    ):
        return await resources.fetch(cloud, GROUP, reference)
    groups = await find_by_name(cloud, reference, network_id)
    if not groups:
        text = f"The security group '{reference[:80]}' does not exist"
        raise NotFound("InvalidGroup.NotFound", text)
    if len(groups) > 1:
        text = f"Several security groups have the name '{reference[:80]}'. Use the group's ID."
        raise Refused("InvalidParameterValue", text)
    return groups[0]


async def resolve_all(cloud: Cloud, references: Sequence[str], network_id: str) -> list[str]:
    """Return the UUIDs of the groups for an interface in a VPC, by default its default group.

    Raises:
        Refused: A group does not exist or belongs to another VPC.
    """
    group_ids = []
    for reference in references or [DEFAULT]:
        group_id = (await fetch(cloud, str(reference), network_id))["id"]
        if (await records.get(cloud, GROUP, group_id)).get("vpc", network_id) != network_id:
            text = (
                f"Security group {GROUP.ec2_id(group_id)} and the subnet belong to different "
                "networks."
            )
            raise Refused("InvalidParameter", text)
        group_ids.append(group_id)
    return list(dict.fromkeys(group_ids))
