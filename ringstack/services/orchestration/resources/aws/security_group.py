"""`AWS::EC2::SecurityGroup` and its ingress and egress rule types."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from core.errors import Refused
from core.json_types import JsonObject
from ringstack.services.ec2.mapping import ids, security_groups
from ringstack.services.ec2.mapping.security_groups import (
    ALL,
    ANYWHERE,
    GROUP,
    PORT_MAX,
    RULE,
    Permission,
)
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.aws.common import TAGS, validate_map
from ringstack.services.orchestration.resources.aws.mapped import (
    Mapped,
    fetch,
    project_resources,
    text_tags,
)
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    UNSUPPORTED,
    Property,
    ResourceContext,
    optional_strings,
    replacing,
)

RULE_KEYS = ("IpProtocol", "FromPort", "ToPort", "CidrIp", "CidrIpv6", "Description")
REMOTE_GROUP_KEYS = {
    "ingress": ("SourceSecurityGroupId", "SourceSecurityGroupName"),
    "egress": ("DestinationSecurityGroupId",),
}
RULE_LISTS = {"ingress": "SecurityGroupIngress", "egress": "SecurityGroupEgress"}


async def _permission(
    context: ResourceContext, rule: Mapping[str, Any], direction: str
) -> Permission:
    """Return a rule's permission. As in Heat, an absent protocol, port range or peer means all."""
    # Heat uses the ingress names for both directions.
    names = (*REMOTE_GROUP_KEYS[direction], *REMOTE_GROUP_KEYS["ingress"])
    if reference := next((rule[name] for name in names if rule.get(name)), None):
        if rule.get("CidrIp") or rule.get("CidrIpv6"):
            raise Refused("InvalidParameterCombination", "a rule has both a CIDR block and a group")
        peer = (await fetch(context, GROUP, str(reference)))["id"]
    else:
        peer = str(rule.get("CidrIpv6") or rule.get("CidrIp") or ANYWHERE["IPv4"])
    values = {"IpProtocol": ALL} | {key: value for key, value in rule.items() if value is not None}
    has_ports = any(str(values.get(name, ALL)) != ALL for name in ("FromPort", "ToPort"))
    if not has_ports and str(values["IpProtocol"]).lower() in {"tcp", "udp", "6", "17"}:
        values |= {"FromPort": 0, "ToPort": PORT_MAX}
    return security_groups.permission(direction, values, peer)


def _group_name(context: ResourceContext) -> str:
    values = context.properties
    return values["GroupName"] or text_tags(values).get("Name") or context.generated_name()


class SecurityGroup(Mapped):
    """AWS::EC2::SecurityGroup: a security group with its rules."""

    kind = GROUP
    properties: ClassVar = {
        "GroupDescription": Property(required=True, change=IN_PLACE),
        "GroupName": Property(change=IN_PLACE),
        "VpcId": Property(change=REPLACE),
        "SecurityGroupIngress": Property("list", default=[], change=IN_PLACE),
        "SecurityGroupEgress": Property("list", default=[], change=IN_PLACE),
        "Tags": TAGS,
    }
    attributes: ClassVar = {"GroupId": "", "Id": "", "VpcId": ""}

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties and the keys of each rule."""
        validated = super().validate_properties(values, location)
        for direction, name in RULE_LISTS.items():
            keys = (*RULE_KEYS, *REMOTE_GROUP_KEYS["ingress"], *REMOTE_GROUP_KEYS[direction])
            for rule in validated[name] if isinstance(validated[name], list) else ():
                validate_map(rule, keys, name)
        return validated

    async def build(self, context: ResourceContext) -> str:
        values = context.properties
        network_id = (
            (await fetch(context, ids.VPC, values["VpcId"]))["id"] if values["VpcId"] else None
        )
        group = await security_groups.create(
            context.cloud,
            _group_name(context),
            values["GroupDescription"],
            network_id,
            text_tags(values),
        )
        for direction, name in RULE_LISTS.items():
            if values[name]:
                await self._set_rules(context, group["id"], direction)
        return str(group["id"])

    async def change(
        self, context: ResourceContext, resource: JsonObject, changed: Mapping[str, Any]
    ) -> None:
        fields = {
            "name": _group_name(context),
            "description": context.properties["GroupDescription"],
        }
        await context.request("PUT", f"{GROUP.collection}/{context.id}", {GROUP.key: fields})
        for direction, name in RULE_LISTS.items():
            if name in changed:
                await self._set_rules(context, resource["id"], direction)

    async def _set_rules(self, context: ResourceContext, group_id: str, direction: str) -> None:
        """Replace the rules of one direction, except those that are separate stack resources."""
        cloud = context.cloud
        desired = {
            await _permission(context, rule, direction): str(rule.get("Description") or "")
            for rule in context.properties[RULE_LISTS[direction]] or ()
        }
        if direction == "egress" and not desired:
            desired[Permission(direction, ALL, -1, -1, ANYWHERE["IPv4"])] = ""
        rule_types = (f"AWS::EC2::{RULE_LISTS[direction]}", "OS::Neutron::SecurityGroupRule")
        separate = {row["physical_id"] for row in await project_resources(context, *rule_types)}
        for allowed, rules in (await security_groups.rules_by_permission(cloud, group_id)).items():
            for rule in rules if allowed.direction == direction else ():
                if rule["id"] in separate or desired.get(allowed) == rule["description"]:
                    desired.pop(allowed, None)
                else:
                    await security_groups.delete_rule(cloud, rule["id"])
        for allowed, description in desired.items():
            await security_groups.add_rule(cloud, group_id, allowed, description)

    async def destroy(self, context: ResourceContext, resource: JsonObject) -> None:
        await security_groups.delete(context.cloud, resource)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        return {"GroupId": context.id, "Id": context.id, "VpcId": context.properties["VpcId"] or ""}


class SecurityGroupIngress(Mapped):
    """AWS::EC2::SecurityGroupIngress: an inbound security group rule."""

    kind = RULE
    direction: ClassVar = "ingress"
    properties: ClassVar = {
        "GroupId": Property(change=REPLACE, refers="security_group"),
        "GroupName": Property(change=REPLACE, refers="security_group", alias_of="GroupId"),
        **replacing(optional_strings(*RULE_KEYS, *REMOTE_GROUP_KEYS["ingress"])),
        "Description": Property(change=UNSUPPORTED),
    }

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, requiring a group."""
        validated = super().validate_properties(values, location)
        if validated["GroupId"] is None and validated.get("GroupName") is None:
            raise TemplateFault("GroupId is required", location)
        return validated

    async def build(self, context: ResourceContext) -> str:
        values = context.properties
        group = await fetch(context, GROUP, values["GroupId"] or values.get("GroupName", ""))
        allowed = await _permission(context, values, self.direction)
        rule = await security_groups.add_rule(
            context.cloud, group["id"], allowed, values["Description"]
        )
        return str(rule["id"])

    async def destroy(self, context: ResourceContext, resource: JsonObject) -> None:
        await security_groups.delete_rule(context.cloud, resource["id"])


class SecurityGroupEgress(SecurityGroupIngress):
    """AWS::EC2::SecurityGroupEgress: an outbound security group rule."""

    direction: ClassVar = "egress"
    properties: ClassVar = {
        "GroupId": Property(required=True, change=REPLACE),
        **replacing(optional_strings(*RULE_KEYS, *REMOTE_GROUP_KEYS["egress"])),
        "Description": Property(change=UNSUPPORTED),
    }
