"""`OS::Neutron::*` types for networks, subnets, ports and security groups.

See `router` for routing types.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources import rest_resource
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    REQUIRED_STRING,
    UNSUPPORTED,
    Property,
    ResourceContext,
    not_implemented,
    optional_strings,
    replacing,
)

BASE = "/network/v2.0"
TEXT, FLAG = Property(change=IN_PLACE), Property("boolean", change=IN_PLACE)
NUMBER = Property("integer", change=IN_PLACE)
LIST, MAP = Property("list", change=IN_PLACE), Property("map", change=IN_PLACE)
REPLACE_ALWAYS = "REPLACE_ALWAYS"
COMMON_PROPERTIES = {"value_specs": MAP, "tags": LIST}
PROJECT_AND_ZONE_PROPERTIES = replacing(
    {"tenant_id": Property(), "availability_zone_hints": Property("list")}
)
FIXED_ZONE_HINTS = {"availability_zone_hints": Property("list", change=UNSUPPORTED)}
ROUTE = dict.fromkeys(("destination", "nexthop"), REQUIRED_STRING)
IPV6_MODE = Property(allowed=("dhcpv6-stateful", "dhcpv6-stateless", "slaac"), change=REPLACE)
PORT_NUMBER = Property("integer", minimum=0, maximum=65_535)
RULE = {
    **optional_strings("description", "protocol", "remote_ip_prefix"),
    "direction": Property(default="ingress", allowed=("ingress", "egress")),
    "ethertype": Property(default="IPv4", allowed=("IPv4", "IPv6")),
    "port_range_min": PORT_NUMBER,
    "port_range_max": PORT_NUMBER,
}
PORT_PROPERTIES = {  # Properties shared with the ports that a server creates.
    "value_specs": MAP,
    "no_fixed_ips": FLAG,
    "allowed_address_pairs": Property(
        "list",
        change=IN_PLACE,
        parts={**optional_strings("mac_address"), "ip_address": REQUIRED_STRING},
    ),
    "mac_address": TEXT,
    "admin_state_up": Property("boolean", default=True, change=IN_PLACE),
    "port_security_enabled": FLAG,
    "binding:vnic_type": TEXT,
    **not_implemented("qos_policy", "propagate_uplink_status"),
}


class NeutronResource(rest_resource.RestResource):
    """Base class for Networking API resource types."""

    omitted_properties: ClassVar = frozenset({"value_specs", "tags"})
    cleared_values: ClassVar[Mapping[str, Any]] = {  # Values to send when a property is removed.
        **dict.fromkeys(("port_id", "fixed_ip_address", "gateway_ip")),
        **dict.fromkeys(("name", "description", "dns_name", "dns_domain"), ""),
        **dict.fromkeys(("allocation_pools", "allowed_address_pairs", "host_routes"), ()),
        "external_gateway_info": {},
    }

    # Groups of alternative property names. Each group requires exactly one.
    required_alternatives: ClassVar[tuple[tuple[str, ...], ...]] = ()

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate that exactly one of each group of alternative properties is set."""
        validated = super().validate_properties(values, location)
        for names in self.required_alternatives:
            present = [name for name in names if validated[name] is not None]
            if not present:
                raise TemplateFault(f"Property {' or '.join(names)} not assigned", location)
            if len([name for name in present if validated[name]]) > 1:
                raise TemplateFault(
                    f"Cannot define {' and '.join(present)} at the same time", location
                )
        return validated

    async def request(
        self, context: ResourceContext, method: str, target: str, body: Any = None
    ) -> Any:
        """Call Neutron, with administrator rights if another project owns the resource."""
        return await context.request(
            method, target, body, as_admin=self.admin_only or _is_for_other_project(context)
        )

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Build the request body, merging in `value_specs`."""
        return await super().request_body(context, properties) | dict(
            properties.get("value_specs") or {}
        )

    async def create(self, context: ResourceContext) -> str:
        """Create the resource, then set its tags with a separate request."""
        resource_id = await super().create(context)
        if tags := context.properties.get("tags"):
            await self.request(context, "PUT", f"{self.path}/{resource_id}/tags", {"tags": tags})
        return resource_id

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the resource, clearing the properties that the template dropped."""
        cleared = {
            name: self.cleared_values[name]
            for name, value in changed.items()
            if value is None and name in self.cleared_values
        }
        body = await self.request_body(context, changed) | cleared
        if body:
            await self.request(
                context, self.update_method, f"{self.path}/{context.id}", {self.singular: body}
            )
        if "tags" in changed:
            await self.request(
                context, "PUT", f"{self.path}/{context.id}/tags", {"tags": changed["tags"] or []}
            )

    async def resolve_network(self, context: ResourceContext, name: Any) -> str:
        """Resolve a network's name or ID to its ID."""
        return await context.find(f"{BASE}/networks", "networks", name)

    async def resolve_subnet(self, context: ResourceContext, name: Any) -> str:
        """Resolve a subnet's name or ID to its ID."""
        return await context.find(f"{BASE}/subnets", "subnets", name)

    async def resolve_fixed_ip(
        self, context: ResourceContext, entry: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Return a `fixed_ips` entry with its subnet resolved to an ID."""
        fixed_ip = {"ip_address": entry["ip_address"]} if entry.get("ip_address") else {}
        if subnet := entry.get("subnet") or entry.get("subnet_id"):
            fixed_ip["subnet_id"] = await self.resolve_subnet(context, subnet)
        return fixed_ip


def _is_for_other_project(context: ResourceContext) -> bool:
    return context.properties.get("tenant_id") not in {None, "", context.stack["project_id"]}


class ShareableResource(NeutronResource):
    """Base class for network types that can be shared with all projects.

    Sharing and provider or external attributes require administrator rights.
    """

    async def request(
        self, context: ResourceContext, method: str, target: str, body: Any = None
    ) -> Any:
        """Call Neutron, with administrator rights for sharing and provider attributes."""
        values = (body or {}).get(self.singular, {})
        admin_fields = {"shared", "is_default"} & values.keys()
        as_admin = (
            self.admin_only or _is_for_other_project(context) or any(":" in name for name in values)
        )
        as_admin = as_admin or bool(
            admin_fields if method == self.update_method else any(map(values.get, admin_fields))
        )
        return await context.request(method, target, body, as_admin=as_admin)


class Net(ShareableResource):
    """OS::Neutron::Net: a network."""

    path, singular = f"{BASE}/networks", "network"
    attributes: ClassVar = rest_resource.service_attributes(
        "admin_state_up",
        "mtu",
        "name",
        "port_security_enabled",
        "shared",
        "status",
        "subnets",
        "tenant_id",
    )
    properties: ClassVar = {
        **COMMON_PROPERTIES,
        "name": TEXT,
        "admin_state_up": Property("boolean", default=True, change=IN_PLACE),
        "shared": Property("boolean", default=False, change=IN_PLACE),
        "port_security_enabled": FLAG,
        "dns_domain": TEXT,
        **PROJECT_AND_ZONE_PROPERTIES,
        **not_implemented("dhcp_agent_ids", "qos_policy"),
    }


class ProviderNet(Net):
    """OS::Neutron::ProviderNet: an administrator's network on a physical network."""

    admin_only = True
    names: ClassVar = {
        "network_type": "provider:network_type",
        "physical_network": "provider:physical_network",
        "segmentation_id": "provider:segmentation_id",
        "router_external": "router:external",
    }
    properties: ClassVar = {
        **Net.properties,
        **FIXED_ZONE_HINTS,
        "network_type": Property(
            required=True,
            allowed=("local", "vlan", "vxlan", "gre", "geneve", "flat"),
            change=UNSUPPORTED,
        ),
        "physical_network": Property(change=UNSUPPORTED),
        "segmentation_id": Property("integer", change=UNSUPPORTED),
        "router_external": Property("boolean", default=False, change=IN_PLACE),
        "shared": Property("boolean", default=True, change=IN_PLACE),
    }


class Subnet(NeutronResource):
    """OS::Neutron::Subnet: a subnet of a network."""

    path, singular = f"{BASE}/subnets", "subnet"
    required_alternatives = (("network", "network_id"),)
    attributes: ClassVar = rest_resource.service_attributes(
        "allocation_pools",
        "cidr",
        "dns_nameservers",
        "enable_dhcp",
        "gateway_ip",
        "host_routes",
        "ip_version",
        "name",
        "network_id",
        "tenant_id",
    )
    properties: ClassVar = {
        **COMMON_PROPERTIES,
        "network": Property(change=REPLACE, refers="network"),
        "network_id": Property(change=REPLACE, refers="network", alias_of="network"),
        "subnetpool": Property(change=REPLACE, refers="subnetpool"),
        "prefixlen": Property("integer", minimum=0, change=REPLACE),
        "cidr": Property(change=REPLACE),
        "name": TEXT,
        "gateway_ip": TEXT,
        "enable_dhcp": Property("boolean", default=True, change=IN_PLACE),
        "dns_nameservers": Property("list", default=[], change=IN_PLACE),
        "allocation_pools": Property(
            "list", change=IN_PLACE, parts=dict.fromkeys(("start", "end"), REQUIRED_STRING)
        ),
        "host_routes": Property("list", change=IN_PLACE, parts=ROUTE),
        "ip_version": Property("integer", default=4, allowed=(4, 6), change=REPLACE),
        "ipv6_ra_mode": IPV6_MODE,
        "ipv6_address_mode": IPV6_MODE,
        "tenant_id": Property(change=REPLACE),
        **not_implemented("segment"),
    }

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, treating a null `gateway_ip` as no gateway.

        An omitted gateway defaults to the first address.
        """
        if "gateway_ip" in values and values["gateway_ip"] is None:
            values = {**values, "gateway_ip": ""}
        return super().validate_properties(values, location)

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Build the request body, resolving names. A null or "" gateway means none."""
        fields = await super().request_body(context, properties)
        network = fields.pop("network", None) or fields.pop("network_id", None)
        if network:
            fields["network_id"] = await self.resolve_network(context, network)
        if pool := fields.pop("subnetpool", None):
            fields["subnetpool_id"] = await context.find(f"{BASE}/subnetpools", "subnetpools", pool)
        if fields.get("gateway_ip") in {"", "~"}:
            fields["gateway_ip"] = None
        return fields


class SubnetPool(ShareableResource):
    """OS::Neutron::SubnetPool: a pool from which subnets get their addresses."""

    path, singular = f"{BASE}/subnetpools", "subnetpool"
    attributes: ClassVar = rest_resource.service_attributes(
        *("default_prefixlen", "default_quota", "ip_version", "is_default", "max_prefixlen"),
        *("min_prefixlen", "name", "prefixes", "shared", "tenant_id"),
    )
    properties: ClassVar = {
        **COMMON_PROPERTIES,
        "name": TEXT,
        "prefixes": Property("list", required=True, change=IN_PLACE),
        "default_prefixlen": NUMBER,
        "default_quota": NUMBER,
        "is_default": FLAG,
        "max_prefixlen": NUMBER,
        "min_prefixlen": NUMBER,
        "shared": Property("boolean", change=REPLACE),
        "tenant_id": Property(change=REPLACE),
        **not_implemented("address_scope"),
    }


class Port(NeutronResource):
    """OS::Neutron::Port: a port on a network."""

    path, singular = f"{BASE}/ports", "port"
    omitted_properties: ClassVar = frozenset(
        {*COMMON_PROPERTIES, "no_fixed_ips", "replacement_policy"}
    )
    required_alternatives = (("network", "network_id"),)
    attributes: ClassVar = rest_resource.service_attributes(
        "admin_state_up",
        "allowed_address_pairs",
        "device_id",
        "device_owner",
        "dns_assignment",
        "fixed_ips",
        "mac_address",
        "name",
        "network",
        "network_id",
        "port_security_enabled",
        "security_groups",
        "status",
        "subnets",
        "tenant_id",
    )
    properties: ClassVar = {
        **COMMON_PROPERTIES,
        "network": Property(change=REPLACE, refers="network"),
        "network_id": Property(change=REPLACE, refers="network", alias_of="network"),
        "name": TEXT,
        **PORT_PROPERTIES,
        "fixed_ips": Property(
            "list", change=IN_PLACE, parts=optional_strings("subnet", "subnet_id", "ip_address")
        ),
        "replacement_policy": Property(
            default="AUTO", allowed=("AUTO", REPLACE_ALWAYS), change=IN_PLACE
        ),
        "security_groups": LIST,
        "device_id": TEXT,
        "device_owner": TEXT,
        "dns_name": TEXT,
    }

    def update_behaviours(
        self, before: Mapping[str, Any], after: Mapping[str, Any]
    ) -> dict[str, str]:
        """Return the update behaviours, forcing replacement under REPLACE_ALWAYS."""
        always_replaces = after["replacement_policy"] == REPLACE_ALWAYS
        return super().update_behaviours(before, after) | (
            {"replacement_policy": REPLACE} if always_replaces else {}
        )

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Build the request body, resolving network, subnet and group names to IDs."""
        fields = await super().request_body(context, properties)
        if network := fields.pop("network", None) or fields.pop("network_id", None):
            fields["network_id"] = await self.resolve_network(context, network)
        if properties.get("no_fixed_ips"):
            fields["fixed_ips"] = []
        if "fixed_ips" in fields:
            fields["fixed_ips"] = [
                await self.resolve_fixed_ip(context, entry) for entry in fields["fixed_ips"]
            ]
        if "security_groups" in fields:
            fields["security_groups"] = [
                await resolve_security_group(context, group_name)
                for group_name in fields["security_groups"]
            ]
        return fields

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the port's attributes, including its network and subnet details."""
        port = await super().get_attributes(context)
        subnet_ids = [fixed_ip["subnet_id"] for fixed_ip in port["fixed_ips"]]
        subnets = [
            await context.request("GET", f"{BASE}/subnets/{subnet_id}") for subnet_id in subnet_ids
        ]
        network = await context.get(f"{BASE}/networks/{port['network_id']}", "network")
        return {**port, "network": network, "subnets": [response["subnet"] for response in subnets]}

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the port, except for `device_id`, which a server may now own.

        If the template drops its security groups, the port gets the project's default group.
        """
        if "security_groups" in changed and changed["security_groups"] is None:
            changed = {**changed, "security_groups": ["default"]}
        if (
            "no_fixed_ips" in changed
            and not changed["no_fixed_ips"]
            and context.row["properties"].get("no_fixed_ips")
        ):
            network = (await self.get_attributes(context))["network"]
            default_ips = [{"subnet": subnet_id} for subnet_id in network["subnets"][:1]]
            changed = {**changed, "fixed_ips": context.properties["fixed_ips"] or default_ips}
        await super().update(
            context, {name: value for name, value in changed.items() if name != "device_id"}
        )


async def resolve_security_group(context: ResourceContext, name: Any) -> str:
    """Resolve a security group's name or ID to its ID."""
    return await context.find(f"{BASE}/security-groups", "security_groups", name)


class SecurityGroup(NeutronResource):
    """OS::Neutron::SecurityGroup: a security group with its rules."""

    path, singular = f"{BASE}/security-groups", "security_group"
    omitted_properties: ClassVar = frozenset({"rules", "value_specs", "tags"})
    properties: ClassVar = {
        "name": TEXT,
        "description": TEXT,
        "rules": Property(
            "list",
            default=[],
            change=IN_PLACE,
            parts={
                **RULE,
                **optional_strings("remote_group_id"),
                "remote_mode": Property(allowed=("remote_ip_prefix", "remote_group_id")),
            },
        ),
        "stateful": FLAG,
    }

    async def create(self, context: ResourceContext) -> str:
        """Create the group and replace its default rules with those in the template."""
        group_id = await super().create(context)
        await self._put_rules(context, group_id, context.properties["rules"])
        return group_id

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the group, replacing its rules if they changed."""
        await super().update(context, changed)
        if "rules" in changed:
            rules = list(changed["rules"] or ())
            if all(rule.get("direction") != "egress" for rule in rules):
                rules += [
                    {"direction": "egress", "ethertype": ethertype}
                    for ethertype in ("IPv4", "IPv6")
                ]
            await self._put_rules(context, context.id, rules)

    async def _put_rules(
        self, context: ResourceContext, group_id: str, rules: list[dict[str, Any]]
    ) -> None:
        """Replace all ingress rules, and the egress rules only if `rules` has any."""
        path = f"{BASE}/security-group-rules"
        existing = await context.get(f"{path}?security_group_id={group_id}", "security_group_rules")
        directions = {"ingress"} | {entry.get("direction", "ingress") for entry in rules}
        for rule in existing:
            if rule["direction"] in directions:
                await context.request("DELETE", f"{path}/{rule['id']}")
        created: list[dict[str, Any]] = []
        for entry in rules:
            body = {key: value for key, value in entry.items() if value not in (None, "")}
            mode, remote_group = body.pop("remote_mode", None), body.get("remote_group_id")
            if mode == "remote_group_id":
                body["remote_group_id"] = (
                    group_id
                    if remote_group is None
                    else await resolve_security_group(context, remote_group)
                )
            body = {
                "direction": "ingress",
                "ethertype": "IPv4",
                **body,
                "security_group_id": group_id,
            }
            if body not in created:  # A group cannot have duplicate rules.
                await context.request("POST", path, {"security_group_rule": body})
            created.append(body)


class SecurityGroupRule(NeutronResource):
    """OS::Neutron::SecurityGroupRule: one rule of a security group."""

    path, singular = f"{BASE}/security-group-rules", "security_group_rule"
    properties: ClassVar = {
        "security_group": Property(required=True, change=REPLACE, refers="security_group"),
        **replacing(RULE),
        "protocol": Property(default="tcp", description="empty means all", change=REPLACE),
        "remote_group": Property(change=REPLACE, refers="security_group"),
    }

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Build the request body, resolving security group names to IDs."""
        fields = await super().request_body(context, properties)
        fields["protocol"] = fields.get("protocol") or None
        fields["security_group_id"] = await resolve_security_group(
            context, fields.pop("security_group")
        )
        if remote_group := fields.pop("remote_group", None):
            fields["remote_group_id"] = await resolve_security_group(context, remote_group)
        return fields


RESOURCE_TYPES = {
    "OS::Neutron::Net": Net(),
    "OS::Neutron::ProviderNet": ProviderNet(),
    "OS::Neutron::Subnet": Subnet(),
    "OS::Neutron::SubnetPool": SubnetPool(),
    "OS::Neutron::Port": Port(),
    "OS::Neutron::SecurityGroup": SecurityGroup(),
    "OS::Neutron::SecurityGroupRule": SecurityGroupRule(),
}
