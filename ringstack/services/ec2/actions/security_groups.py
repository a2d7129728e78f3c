"""The actions on security groups and their rules."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.ec2.actions.base import LISTING, Action, Ec2Request
from ringstack.services.ec2.actions.vpcs import arn
from ringstack.services.ec2.mapping import ids, records, resources, security_groups, tags, vpcs
from ringstack.services.ec2.mapping.security_groups import GROUP, RULE, Permission

PREFIX_LIST = ids.Kind("prefix-list", "pl", "InvalidPrefixListID")  # A Networking address group.
PERMISSIONS_MAX = 1000  # In a request.
MEMBERS = {"ingress": "IpPermissions", "egress": "IpPermissionsEgress"}
PEER_LISTS = ("IpRanges", "Ipv6Ranges", "UserIdGroupPairs", "PrefixListIds")
PERMISSION_FILTERS = {
    "cidr": "IpRanges.CidrIp",
    "from-port": "FromPort",
    "group-id": "UserIdGroupPairs.GroupId",
    "ipv6-cidr": "Ipv6Ranges.CidrIpv6",
    "protocol": "IpProtocol",
    "to-port": "ToPort",
    "user-id": "UserIdGroupPairs.UserId",
}
GROUP_FILTERS = {
    "description": "Description",
    "group-id": "GroupId",
    "group-name": "GroupName",
    "owner-id": "OwnerId",
    "vpc-id": "VpcId",
    **{
        f"{prefix}ip-permission.{name}": f"{MEMBERS[direction]}.{path}"
        for prefix, direction in (("", "ingress"), ("egress.", "egress"))
        for name, path in PERMISSION_FILTERS.items()
    },
}
RULE_FILTERS = {"group-id": "GroupId", "security-group-rule-id": "SecurityGroupRuleId"}


async def _group(request: Ec2Request) -> JsonObject:
    if "GroupId" not in request.parameters and (name := request.parameters.get("GroupName")):
        return await security_groups.fetch(
            request.cloud, name, await vpcs.default_vpc(request.cloud)
        )
    return await request.fetch(GROUP, "GroupId")


def _rule_view(request: Ec2Request, rule: JsonObject, record: JsonObject) -> JsonObject:
    allowed = security_groups.permission_of(rule, record)
    rule_id = record.get("ec2_id") or RULE.ec2_id(rule["id"])
    view = {
        "SecurityGroupRuleId": rule_id,
        "SecurityGroupRuleArn": arn(request, RULE, rule_id),
        "GroupId": GROUP.ec2_id(rule["security_group_id"]),
        "GroupOwnerId": request.account_number,
        "IsEgress": allowed.direction == "egress",
        "IpProtocol": allowed.protocol,
        "FromPort": allowed.from_port,
        "ToPort": allowed.to_port,
        "Description": rule["description"] or None,
        "Tags": tags.tag_list(RULE, rule, record),
    }
    if rule["remote_group_id"]:
        peer = {"GroupId": GROUP.ec2_id(allowed.peer), "UserId": request.account_number}
        return view | {"ReferencedGroupInfo": peer}
    if rule["remote_address_group_id"]:
        return view | {"PrefixListId": PREFIX_LIST.ec2_id(allowed.peer)}
    return view | {"CidrIpv6" if ":" in allowed.peer else "CidrIpv4": allowed.peer}


def _ip_permissions(rules: list[JsonObject]) -> list[JsonObject]:
    """Combine the results of `_rule_view` that have the same protocol and ports."""
    combined: dict[tuple[str, int, int], JsonObject] = {}
    for rule in rules:
        key = protocol, low, high = rule["IpProtocol"], rule["FromPort"], rule["ToPort"]
        if key not in combined:
            combined[key] = {"IpProtocol": protocol, **{name: [] for name in PEER_LISTS}}
            if protocol in security_groups.PROTOCOL_NAMES.values() or low != -1:
                combined[key] |= {"FromPort": low, "ToPort": high}
        peers = (
            {"CidrIp": rule.get("CidrIpv4")},
            {"CidrIpv6": rule.get("CidrIpv6")},
            rule.get("ReferencedGroupInfo", {}),
            {"PrefixListId": rule.get("PrefixListId")},
        )
        for name, peer in zip(PEER_LISTS, peers, strict=True):
            entry = peer | {"Description": rule["Description"]}
            if any(peer.values()) and entry not in combined[key][name]:
                combined[key][name].append(entry)
    return list(combined.values())


async def create_security_group(request: Ec2Request) -> JsonObject:
    """Create a security group, by default in the default VPC."""
    cloud, name = request.cloud, request.required("GroupName")
    default_vpc = await vpcs.default_vpc(cloud)
    vpc_id = request.parameters.get("VpcId")
    network_id = (await vpcs.fetch(cloud, vpc_id))["id"] if vpc_id else default_vpc
    if network_id is None:
        raise Refused("VPCIdNotSpecified", "No default VPC for this user")
    if name.lower() == security_groups.DEFAULT or name.startswith("sg-"):
        text = f"Value ({name[:80]}) for parameter GroupName is invalid. The name is reserved."
        raise Refused("InvalidParameterValue", text)
    for other in await security_groups.find_by_name(cloud, name, network_id):
        if (await records.get(cloud, GROUP, other["id"])).get("vpc", default_vpc) == network_id:
            vpc_id = ids.VPC.ec2_id(network_id)
            text = f"The security group '{name}' already exists for VPC '{vpc_id}'"
            raise Refused("InvalidGroup.Duplicate", text)
    group = await security_groups.create(
        cloud, name, request.required("Description"), network_id, request.tags_for(GROUP)
    )
    group_id = GROUP.ec2_id(group["id"])
    return {
        "GroupId": group_id,
        "SecurityGroupArn": arn(request, GROUP, group_id),
        "Tags": tags.tag_list(GROUP, group, await records.get(cloud, GROUP, group["id"])),
    }


async def describe_security_groups(request: Ec2Request) -> JsonObject:
    """List the security groups."""
    cloud, values, views = request.cloud, request.parameters, []
    default_vpc, rule_records = await vpcs.default_vpc(cloud), await records.by_uuid(cloud, RULE)
    values["GroupIds"] = list(values.get("GroupIds", ())) + [
        GROUP.ec2_id((await security_groups.fetch(cloud, name, default_vpc))["id"])
        for name in dict.fromkeys(values.get("GroupNames", ()))
    ]
    for group, record in await request.fetch_listed(GROUP, "GroupIds"):
        group_id, network_id = GROUP.ec2_id(group["id"]), record.get("vpc", default_vpc)
        view = {
            "GroupId": group_id,
            "SecurityGroupArn": arn(request, GROUP, group_id),
            "GroupName": security_groups.name_of(group, record),
            "Description": group["description"],
            "OwnerId": request.account_number,
            "VpcId": network_id and ids.VPC.ec2_id(network_id),
            "Tags": tags.tag_list(GROUP, group, record),
        }
        for direction, member in MEMBERS.items():
            view[member] = _ip_permissions(
                [
                    _rule_view(request, rule, rule_records.get(rule["id"], {}))
                    for rule in group["security_group_rules"]
                    if rule["direction"] == direction
                ]
            )
        views.append(view)
    return request.describe("SecurityGroups", views, "GroupId", GROUP_FILTERS)


async def delete_security_group(request: Ec2Request) -> JsonObject:
    """Delete a security group."""
    group = await _group(request)
    await security_groups.delete(request.cloud, group)
    return {"Return": True, "GroupId": GROUP.ec2_id(group["id"])}


async def _requested(
    request: Ec2Request, group: JsonObject, direction: str
) -> list[tuple[Permission, str | None]]:
    """Return each permission in the request, with its description."""
    cloud, values = request.cloud, request.parameters
    entries = list(values.get("IpPermissions", ()))
    if "CidrIp" in values:
        entries.append(values | {"IpRanges": [{"CidrIp": values["CidrIp"]}]})
    if name := values.get("SourceSecurityGroupName"):
        entries.append({"IpProtocol": "-1", **values, "UserIdGroupPairs": [{"GroupName": name}]})
    peers = [(each, peer) for each in entries for key in PEER_LISTS for peer in each.get(key, ())]
    if not 0 < len(peers) <= PERMISSIONS_MAX:
        text = f"The request must contain 1 to {PERMISSIONS_MAX} rules with a CIDR block or a group"
        raise Refused("InvalidParameterValue" if peers else "MissingParameter", text)
    network_id = (await records.get(cloud, GROUP, group["id"])).get("vpc")
    descriptions = []
    for entry, peer in peers:
        if reference := peer.get("GroupId") or peer.get("GroupName"):
            source = (await security_groups.fetch(cloud, reference, network_id))["id"]
        else:
            source = _cidr(peer.get("CidrIp"), peer.get("CidrIpv6"))
        allowed = security_groups.permission(direction, entry, source)
        descriptions.append((allowed, peer.get("Description")))
    return descriptions


def _cidr(ipv4: str | None, ipv6: str | None) -> str:
    cidr = ipv4 or ipv6 or ""
    if "/" not in cidr or (":" in cidr) == bool(ipv4):
        raise Refused("InvalidParameterValue", f"CIDR block {cidr[:80]} is malformed")
    return cidr


async def _rules_of(
    request: Ec2Request, group: JsonObject, rule_ids: list[str]
) -> list[JsonObject]:
    """Return a group's rules by ID. Raises Refused if one is missing or is named twice."""
    modified = await ids.modified_rules(request.cloud) if rule_ids else {}
    rules: dict[str, JsonObject] = {}
    for rule_id in rule_ids:
        rule = await resources.fetch(request.cloud, RULE, modified.get(rule_id, rule_id))
        if rule["security_group_id"] != group["id"]:
            raise RULE.not_found(rule_id)
        if rules.setdefault(rule["id"], rule) is not rule:
            raise Refused("InvalidParameterValue", f"The rule {rule_id} is specified twice.")
    return list(rules.values())


def _rule_ids(entries: Iterable[JsonObject]) -> list[str]:
    return [entry.get("SecurityGroupRuleId", "") for entry in entries]


async def _matching_rules(
    request: Ec2Request, group: JsonObject, direction: str
) -> list[tuple[JsonObject, str | None]]:
    """Return the rules for the request's permissions, each with the requested description."""
    existing = await security_groups.rules_by_permission(request.cloud, group["id"])
    requested = dict(await _requested(request, group, direction))
    if requested.keys() - existing.keys():
        text = "The specified rule does not exist in this security group."
        raise NotFound("InvalidPermission.NotFound", text)
    return [(rule, text) for allowed, text in requested.items() for rule in existing[allowed]]


async def authorize(direction: str, request: Ec2Request) -> JsonObject:
    """Add rules to a group."""
    cloud, group, views = request.cloud, await _group(request), []
    requested = await _requested(request, group, direction)
    await security_groups.check_rule_quota(cloud, len(requested))
    for allowed, description in requested:
        rule = await security_groups.add_rule(cloud, group["id"], allowed, description)
        await tags.set_tags(cloud, RULE, rule, request.tags_for(RULE))
        views.append(_rule_view(request, rule, await records.get(cloud, RULE, rule["id"])))
    return {"Return": True, "SecurityGroupRules": views}


async def revoke(direction: str, request: Ec2Request) -> JsonObject:
    """Remove rules from a group, by ID or by permission."""
    group = await _group(request)
    rule_ids = dict.fromkeys(request.parameters.get("SecurityGroupRuleIds", ()))
    rules = await _rules_of(request, group, list(rule_ids))
    if not rules or any(map(request.parameters.get, ("IpPermissions", *SHORTHAND.split()))):
        rules += [rule for rule, _ in await _matching_rules(request, group, direction)]
    for rule in rules:
        if rule["direction"] != direction:
            raise RULE.not_found(rule["id"])
        await security_groups.delete_rule(request.cloud, rule["id"])
    return {"Return": True}


async def update_descriptions(direction: str, request: Ec2Request) -> JsonObject:
    """Set or remove the descriptions of rules."""
    cloud, group = request.cloud, await _group(request)
    entries = request.parameters.get("SecurityGroupRuleDescriptions", ())
    rules = await _rules_of(request, group, _rule_ids(entries))
    changes = [(rule, each.get("Description")) for rule, each in zip(rules, entries, strict=True)]
    if not changes or "IpPermissions" in request.parameters:
        changes += await _matching_rules(request, group, direction)
    for rule, description in changes:
        if rule["direction"] != direction:
            raise RULE.not_found(rule["id"])
        await security_groups.set_description(cloud, rule, description)
    return {"Return": True}


async def modify_security_group_rules(request: Ec2Request) -> JsonObject:
    """Change rules, which keep their IDs."""
    cloud, group = request.cloud, await _group(request)
    changes = request.required("SecurityGroupRules")
    rules = await _rules_of(request, group, _rule_ids(changes))
    for rule, change in zip(rules, changes, strict=True):
        values = change.get("SecurityGroupRule", {})
        if peer_id := values.get("ReferencedGroupId"):
            peer = (await resources.fetch(cloud, GROUP, peer_id))["id"]
        else:
            peer = _cidr(values.get("CidrIpv4"), values.get("CidrIpv6"))
        allowed = security_groups.permission(rule["direction"], values, peer)
        await security_groups.replace_rule(cloud, rule, allowed, values.get("Description"))
    return {"Return": True}


async def describe_security_group_rules(request: Ec2Request) -> JsonObject:
    """List the rules of all groups."""
    listed = await request.fetch_listed(RULE, "SecurityGroupRuleIds")
    views = [_rule_view(request, rule, record) for rule, record in listed]
    return request.describe("SecurityGroupRules", views, "SecurityGroupRuleId", RULE_FILTERS)


def _paths(prefix: str, members: str) -> str:
    return " ".join(f"{prefix}.{member}" for member in members.split())


PORTS = "IpProtocol FromPort ToPort"
PAIRS = _paths("UserIdGroupPairs", "GroupId GroupName UserId Description")
PERMISSIONS = "GroupId " + _paths("IpPermissions", f"{PORTS} IpRanges Ipv6Ranges {PAIRS}")
SHORTHAND = f"{PORTS} CidrIp SourceSecurityGroupName"
RULE_CHANGE = _paths(
    "SecurityGroupRules.SecurityGroupRule",
    f"{PORTS} CidrIpv4 CidrIpv6 ReferencedGroupId Description",
)
ACTIONS = {
    "CreateSecurityGroup": Action(
        create_security_group, "GroupName Description VpcId TagSpecifications"
    ),
    "DescribeSecurityGroups": Action(describe_security_groups, f"GroupIds GroupNames {LISTING}"),
    "DeleteSecurityGroup": Action(delete_security_group, "GroupId GroupName"),
    "DescribeSecurityGroupRules": Action(
        describe_security_group_rules, f"SecurityGroupRuleIds {LISTING}"
    ),
    "ModifySecurityGroupRules": Action(
        modify_security_group_rules, f"GroupId SecurityGroupRules.SecurityGroupRuleId {RULE_CHANGE}"
    ),
    **{
        f"{name}{direction.capitalize()}": Action(
            partial(handler, direction),
            # The actions that authorize and revoke egress have no `GroupName`.
            f"{PERMISSIONS} {parameters}"
            + (
                "" if direction == "egress" and handler is not update_descriptions else " GroupName"
            ),
        )
        for direction in MEMBERS
        for name, handler, parameters in (
            ("AuthorizeSecurityGroup", authorize, f"{SHORTHAND} TagSpecifications"),
            ("RevokeSecurityGroup", revoke, f"{SHORTHAND} SecurityGroupRuleIds"),
            (
                "UpdateSecurityGroupRuleDescriptions",
                update_descriptions,
                "SecurityGroupRuleDescriptions",
            ),
        )
    },
}
