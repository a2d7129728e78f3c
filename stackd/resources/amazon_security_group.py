"""`AWS::EC2::SecurityGroup` and its ingress and egress rule types."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from stackd.fault import TemplateFault
from stackd.resources import network
from stackd.resources.amazon import TAGS, Translated, name_and_tags, validate_map
from stackd.resources.base import (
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


def to_native_rule(aws_rule: Mapping[str, Any], direction: str) -> dict[str, Any]:
    """Convert an EC2 security group rule to native properties."""
    rule: dict[str, Any] = {"direction": direction}
    protocol = str(aws_rule.get("IpProtocol", "-1"))
    if protocol != "-1":
        # In EC2, 0 is one protocol. In Neutron, it would allow all of them.
        is_zero = set(protocol) == {"0"} or protocol.lower() == "ip"
        rule["protocol"] = "hopopt" if is_zero else protocol
        for name, native_name in (("FromPort", "port_range_min"), ("ToPort", "port_range_max")):
            if aws_rule.get(name) is not None and str(aws_rule[name]) != "-1":
                rule[native_name] = aws_rule[name]
    rule["ethertype"] = "IPv6" if aws_rule.get("CidrIpv6") else "IPv4"
    if prefix := aws_rule.get("CidrIpv6") or aws_rule.get("CidrIp"):
        rule["remote_ip_prefix"] = prefix
    if aws_rule.get("Description"):
        rule["description"] = aws_rule["Description"]
    # Heat uses the ingress names for both directions.
    names = (*REMOTE_GROUP_KEYS[direction], *REMOTE_GROUP_KEYS["ingress"])
    if remote_group := next((aws_rule[name] for name in names if aws_rule.get(name)), None):
        rule["remote_group"] = remote_group
    return rule


class SecurityGroup(Translated):
    """AWS::EC2::SecurityGroup: a security group with its rules."""

    native = network.SecurityGroup()
    properties: ClassVar = {
        "GroupDescription": Property(required=True, change=IN_PLACE),
        "GroupName": Property(change=IN_PLACE),
        "VpcId": Property(change=REPLACE),
        "SecurityGroupIngress": Property("list", default=[], change=IN_PLACE),
        "SecurityGroupEgress": Property("list", default=[], change=IN_PLACE),
        "Tags": TAGS,
    }
    attributes: ClassVar = {"GroupId": "", "Id": "", "VpcId": ""}

    def translate(self, values: Mapping[str, Any]) -> dict[str, Any]:
        rules = []
        for direction, name in (
            ("ingress", "SecurityGroupIngress"),
            ("egress", "SecurityGroupEgress"),
        ):
            keys = (*RULE_KEYS, *REMOTE_GROUP_KEYS["ingress"], *REMOTE_GROUP_KEYS[direction])
            for aws_rule in values[name] or ():
                rule = to_native_rule(validate_map(aws_rule, keys, name), direction)
                if remote_group := rule.pop("remote_group", None):
                    rule |= {"remote_mode": "remote_group_id", "remote_group_id": remote_group}
                rules.append(rule)
        group_name = values["GroupName"] or name_and_tags(values).get("name")
        native_properties = {"description": values["GroupDescription"], "rules": rules}
        return native_properties | ({"name": group_name} if group_name else {})

    def map_attributes(
        self, context: ResourceContext, native_attributes: Mapping[str, Any]
    ) -> dict[str, Any]:
        del native_attributes
        return {"GroupId": context.id, "Id": context.id, "VpcId": context.properties["VpcId"] or ""}


class SecurityGroupIngress(Translated):
    """AWS::EC2::SecurityGroupIngress: an inbound security group rule."""

    native = network.SecurityGroupRule()
    direction: ClassVar = "ingress"
    properties: ClassVar = {
        "GroupId": Property(change=REPLACE, refers="security_group"),
        "GroupName": Property(change=REPLACE, refers="security_group", alias_of="GroupId"),
        **replacing(optional_strings(*RULE_KEYS, *REMOTE_GROUP_KEYS["ingress"])),
        "Description": Property(change=UNSUPPORTED),
    }

    def translate(self, values: Mapping[str, Any]) -> dict[str, Any]:
        group = values.get("GroupId") or values.get("GroupName")
        if not group:
            raise TemplateFault("GroupId is required")
        return {"protocol": "", **to_native_rule(values, self.direction), "security_group": group}


class SecurityGroupEgress(SecurityGroupIngress):
    """AWS::EC2::SecurityGroupEgress: an outbound security group rule."""

    direction: ClassVar = "egress"
    properties: ClassVar = {
        "GroupId": Property(required=True, change=REPLACE),
        **replacing(optional_strings(*RULE_KEYS, *REMOTE_GROUP_KEYS["egress"])),
        "Description": Property(change=UNSUPPORTED),
    }
