"""`OS::Neutron::*`: networks, subnets, ports, security groups. `router` has the ways between networks."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from stackd.fault import TemplateFault
from stackd.resources.base import (
    IN_PLACE,
    NEEDED_TEXT,
    REPLACE,
    UNSUPPORTED,
    Property,
    ResourceContext,
    not_built,
    replacing,
    texts,
)
from stackd.resources.rest_resource import ApiKind, told

BASE = "/network/v2.0"
TEXT, FLAG = Property(change=IN_PLACE), Property("boolean", change=IN_PLACE)
NUMBER = Property("integer", change=IN_PLACE)
LIST, MAP = Property("list", change=IN_PLACE), Property("map", change=IN_PLACE)
ALWAYS = "REPLACE_ALWAYS"
MORE = {"value_specs": MAP, "tags": LIST}
ZONED = replacing({"tenant_id": Property(), "availability_zone_hints": Property("list")})
FIXED_ZONE_HINTS = {"availability_zone_hints": Property("list", change=UNSUPPORTED)}
ROUTE = dict.fromkeys(("destination", "nexthop"), NEEDED_TEXT)
IPV6_MODE = Property(allowed=("dhcpv6-stateful", "dhcpv6-stateless", "slaac"), change=REPLACE)
PORT_NUMBER = Property("integer", least=0, most=65_535)
RULE = {
    **texts("description", "protocol", "remote_ip_prefix"),
    "direction": Property(default="ingress", allowed=("ingress", "egress")),
    "ethertype": Property(default="IPv4", allowed=("IPv4", "IPv6")),
    "port_range_min": PORT_NUMBER,
    "port_range_max": PORT_NUMBER,
}
OF_PORT = {  # what a server's own ports have as well
    "value_specs": MAP,
    "no_fixed_ips": FLAG,
    "allowed_address_pairs": Property(
        "list", change=IN_PLACE, parts={**texts("mac_address"), "ip_address": NEEDED_TEXT}
    ),
    "mac_address": TEXT,
    "admin_state_up": Property("boolean", default=True, change=IN_PLACE),
    "port_security_enabled": FLAG,
    "binding:vnic_type": TEXT,
    **not_built("qos_policy", "propagate_uplink_status"),
}


class NetworkKind(ApiKind):
    """What the Networking API has."""

    left_out: ClassVar = frozenset({"value_specs", "tags"})
    empty: ClassVar[Mapping[str, Any]] = {  # what a change to nothing sends
        **dict.fromkeys(("port_id", "fixed_ip_address", "gateway_ip")),
        **dict.fromkeys(("name", "description", "dns_name", "dns_domain"), ""),
        **dict.fromkeys(("allocation_pools", "allowed_address_pairs", "host_routes"), ()),
        "external_gateway_info": {},
    }

    needed: ClassVar[tuple[tuple[str, ...], ...]] = ()  # of each of these it has one property

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """What has several names is said by one of them."""
        found = super().checked(given, place)
        for names in self.needed:
            said = [name for name in names if found[name] is not None]
            if not said:
                raise TemplateFault(f"Property {' or '.join(names)} not assigned", place)
            if len([name for name in said if found[name]]) > 1:
                raise TemplateFault(f"Cannot define {' and '.join(said)} at the same time", place)
        return found

    async def ask(self, task: ResourceContext, method: str, target: str, body: Any = None) -> Any:
        """What it has made for another project is an administrator's."""
        return await task.ask(method, target, body, as_admin=self.for_admins or _is_lent(task))

    async def body(self, task: ResourceContext, properties: Mapping[str, Any]) -> dict[str, Any]:
        """With whatever else its user wants to say to that API."""
        return await super().body(task, properties) | dict(properties.get("value_specs") or {})

    async def create(self, task: ResourceContext) -> str:
        """With tags, which have a path of their own."""
        made = await super().create(task)
        if task.properties.get("tags"):
            await self.ask(
                task, "PUT", f"{self.path}/{made}/tags", {"tags": task.properties["tags"]}
            )
        return made

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """What its template does not say any more goes back to nothing."""
        cleared = {
            name: self.empty[name]
            for name, one in changed.items()
            if one is None and name in self.empty
        }
        body = await self.body(task, changed) | cleared
        if body:
            await self.ask(task, self.method, f"{self.path}/{task.id}", {self.singular: body})
        if "tags" in changed:
            await self.ask(
                task, "PUT", f"{self.path}/{task.id}/tags", {"tags": changed["tags"] or []}
            )

    async def network(self, task: ResourceContext, name: Any) -> str:
        """The id of a network by id or name."""
        return await task.find(f"{BASE}/networks", "networks", name)

    async def subnet(self, task: ResourceContext, name: Any) -> str:
        """The id of a subnet by id or name."""
        return await task.find(f"{BASE}/subnets", "subnets", name)

    async def address(self, task: ResourceContext, one: Mapping[str, Any]) -> dict[str, Any]:
        """A fixed address, with its subnet by id."""
        wanted = {"ip_address": one["ip_address"]} if one.get("ip_address") else {}
        if subnet := one.get("subnet") or one.get("subnet_id"):
            wanted["subnet_id"] = await self.subnet(task, subnet)
        return wanted


def _is_lent(task: ResourceContext) -> bool:
    return task.properties.get("tenant_id") not in {None, "", task.stack["project_id"]}


class SharedKind(NetworkKind):
    """What all projects may see. That, and a place outside, is for administrators to say."""

    async def ask(self, task: ResourceContext, method: str, target: str, body: Any = None) -> Any:
        """See the base."""
        given = (body or {}).get(self.singular, {})
        known = {"shared", "is_default"} & given.keys()
        as_admin = self.for_admins or _is_lent(task) or any(":" in name for name in given)
        as_admin = as_admin or bool(known if method == self.method else any(map(given.get, known)))
        return await task.ask(method, target, body, as_admin=as_admin)


class Net(SharedKind):
    """OS::Neutron::Net."""

    path, singular = f"{BASE}/networks", "network"
    attributes: ClassVar = told(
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
        **MORE,
        "name": TEXT,
        "admin_state_up": Property("boolean", default=True, change=IN_PLACE),
        "shared": Property("boolean", default=False, change=IN_PLACE),
        "port_security_enabled": FLAG,
        "dns_domain": TEXT,
        **ZONED,
        **not_built("dhcp_agent_ids", "qos_policy"),
    }


class ProviderNet(Net):
    """OS::Neutron::ProviderNet: one that administrators place on a physical network."""

    for_admins = True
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


class Subnet(NetworkKind):
    """OS::Neutron::Subnet."""

    path, singular = f"{BASE}/subnets", "subnet"
    needed = (("network", "network_id"),)
    attributes: ClassVar = told(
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
        **MORE,
        "network": Property(change=REPLACE, refers="network"),
        "network_id": Property(change=REPLACE, refers="network", alias_of="network"),
        "subnetpool": Property(change=REPLACE, refers="subnetpool"),
        "prefixlen": Property("integer", least=0, change=REPLACE),
        "cidr": Property(change=REPLACE),
        "name": TEXT,
        "gateway_ip": TEXT,
        "enable_dhcp": Property("boolean", default=True, change=IN_PLACE),
        "dns_nameservers": Property("list", default=[], change=IN_PLACE),
        "allocation_pools": Property(
            "list", change=IN_PLACE, parts=dict.fromkeys(("start", "end"), NEEDED_TEXT)
        ),
        "host_routes": Property("list", change=IN_PLACE, parts=ROUTE),
        "ip_version": Property("integer", default=4, allowed=(4, 6), change=REPLACE),
        "ipv6_ra_mode": IPV6_MODE,
        "ipv6_address_mode": IPV6_MODE,
        "tenant_id": Property(change=REPLACE),
        **not_built("segment"),
    }

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """A gateway of null is none at all; one that is not there is the first address."""
        if "gateway_ip" in given and given["gateway_ip"] is None:
            given = {**given, "gateway_ip": ""}
        return super().checked(given, place)

    async def body(self, task: ResourceContext, properties: Mapping[str, Any]) -> dict[str, Any]:
        """Its network by name as well; `gateway_ip: null` or "" is none at all."""
        found = await super().body(task, properties)
        network = found.pop("network", None) or found.pop("network_id", None)
        if network:
            found["network_id"] = await self.network(task, network)
        if pool := found.pop("subnetpool", None):
            found["subnetpool_id"] = await task.find(f"{BASE}/subnetpools", "subnetpools", pool)
        if found.get("gateway_ip") in {"", "~"}:
            found["gateway_ip"] = None
        return found


class SubnetPool(SharedKind):
    """OS::Neutron::SubnetPool: where subnets get their addresses from."""

    path, singular = f"{BASE}/subnetpools", "subnetpool"
    attributes: ClassVar = told(
        *("default_prefixlen", "default_quota", "ip_version", "is_default", "max_prefixlen"),
        *("min_prefixlen", "name", "prefixes", "shared", "tenant_id"),
    )
    properties: ClassVar = {
        **MORE,
        "name": TEXT,
        "prefixes": Property("list", required=True, change=IN_PLACE),
        "default_prefixlen": NUMBER,
        "default_quota": NUMBER,
        "is_default": FLAG,
        "max_prefixlen": NUMBER,
        "min_prefixlen": NUMBER,
        "shared": Property("boolean", change=REPLACE),
        "tenant_id": Property(change=REPLACE),
        **not_built("address_scope"),
    }


class Port(NetworkKind):
    """OS::Neutron::Port."""

    path, singular = f"{BASE}/ports", "port"
    left_out: ClassVar = frozenset({*MORE, "no_fixed_ips", "replacement_policy"})
    needed = (("network", "network_id"),)
    attributes: ClassVar = told(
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
        **MORE,
        "network": Property(change=REPLACE, refers="network"),
        "network_id": Property(change=REPLACE, refers="network", alias_of="network"),
        "name": TEXT,
        **OF_PORT,
        "fixed_ips": Property(
            "list", change=IN_PLACE, parts=texts("subnet", "subnet_id", "ip_address")
        ),
        "replacement_policy": Property(default="AUTO", allowed=("AUTO", ALWAYS), change=IN_PLACE),
        "security_groups": LIST,
        "device_id": TEXT,
        "device_owner": TEXT,
        "dns_name": TEXT,
    }

    def change(self, before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, str]:
        """With each update another one, if its template says so."""
        is_new = after["replacement_policy"] == ALWAYS
        return super().change(before, after) | ({"replacement_policy": REPLACE} if is_new else {})

    async def body(self, task: ResourceContext, properties: Mapping[str, Any]) -> dict[str, Any]:
        """Networks, subnets and groups by name as well."""
        found = await super().body(task, properties)
        if network := found.pop("network", None) or found.pop("network_id", None):
            found["network_id"] = await self.network(task, network)
        if properties.get("no_fixed_ips"):
            found["fixed_ips"] = []
        if "fixed_ips" in found:
            found["fixed_ips"] = [await self.address(task, one) for one in found["fixed_ips"]]
        if "security_groups" in found:
            found["security_groups"] = [await group(task, one) for one in found["security_groups"]]
        return found

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """With all that is known of its network and subnets."""
        found = await super().tell(task)
        names = [one["subnet_id"] for one in found["fixed_ips"]]
        subnets = [await task.ask("GET", f"{BASE}/subnets/{name}") for name in names]
        network = (await task.ask("GET", f"{BASE}/networks/{found['network_id']}"))["network"]
        return {**found, "network": network, "subnets": [one["subnet"] for one in subnets]}

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """A port's server may own it by now: what it has is left alone. Without groups of its template it has the project's default one."""
        if "security_groups" in changed and changed["security_groups"] is None:
            changed = {**changed, "security_groups": ["default"]}
        if (
            "no_fixed_ips" in changed
            and not changed["no_fixed_ips"]
            and task.row["properties"].get("no_fixed_ips")
        ):
            network = (await self.tell(task))["network"]
            usual = [{"subnet": one} for one in network["subnets"][:1]]
            changed = {**changed, "fixed_ips": task.properties["fixed_ips"] or usual}
        await super().update(
            task, {name: one for name, one in changed.items() if name != "device_id"}
        )


async def group(task: ResourceContext, name: Any) -> str:
    """The id of a security group by id or name."""
    return await task.find(f"{BASE}/security-groups", "security_groups", name)


class SecurityGroup(NetworkKind):
    """OS::Neutron::SecurityGroup, with its rules."""

    path, singular = f"{BASE}/security-groups", "security_group"
    left_out: ClassVar = frozenset({"rules", "value_specs", "tags"})
    properties: ClassVar = {
        "name": TEXT,
        "description": TEXT,
        "rules": Property(
            "list",
            default=[],
            change=IN_PLACE,
            parts={
                **RULE,
                **texts("remote_group_id"),
                "remote_mode": Property(allowed=("remote_ip_prefix", "remote_group_id")),
            },
        ),
        "stateful": FLAG,
    }

    async def create(self, task: ResourceContext) -> str:
        """The group, then its rules in place of those that every group begins with, where they say otherwise."""
        made = await super().create(task)
        await self._put_rules(task, made, task.properties["rules"])
        return made

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """New rules take the place of old ones."""
        await super().update(task, changed)
        if "rules" in changed:
            rules = list(changed["rules"] or ())
            if all(one.get("direction") != "egress" for one in rules):
                rules += [{"direction": "egress", "ethertype": one} for one in ("IPv4", "IPv6")]
            await self._put_rules(task, task.id, rules)

    async def _put_rules(
        self, task: ResourceContext, name: str, rules: list[dict[str, Any]]
    ) -> None:
        """All that lets traffic in is what the template says; of what lets it out, only if that says anything."""
        path = f"{BASE}/security-group-rules"
        held = (await task.ask("GET", f"{path}?security_group_id={name}"))["security_group_rules"]
        directions = {"ingress"} | {one.get("direction", "ingress") for one in rules}
        for rule in held:
            if rule["direction"] in directions:
                await task.ask("DELETE", f"{path}/{rule['id']}")
        said: list[dict[str, Any]] = []
        for one in rules:
            body = {key: value for key, value in one.items() if value not in (None, "")}
            mode, other = body.pop("remote_mode", None), body.get("remote_group_id")
            if mode == "remote_group_id":
                body["remote_group_id"] = name if other is None else await group(task, other)
            body = {"direction": "ingress", "ethertype": "IPv4", **body, "security_group_id": name}
            if body not in said:  # a group has each rule once
                await task.ask("POST", path, {"security_group_rule": body})
            said.append(body)


class SecurityGroupRule(NetworkKind):
    """OS::Neutron::SecurityGroupRule."""

    path, singular = f"{BASE}/security-group-rules", "security_group_rule"
    properties: ClassVar = {
        "security_group": Property(required=True, change=REPLACE, refers="security_group"),
        **replacing(RULE),
        "protocol": Property(default="tcp", description="empty: all of them", change=REPLACE),
        "remote_group": Property(change=REPLACE, refers="security_group"),
    }

    async def body(self, task: ResourceContext, properties: Mapping[str, Any]) -> dict[str, Any]:
        """Groups by name as well."""
        found = await super().body(task, properties)
        found["protocol"] = found.get("protocol") or None
        found["security_group_id"] = await group(task, found.pop("security_group"))
        if other := found.pop("remote_group", None):
            found["remote_group_id"] = await group(task, other)
        return found


KINDS = {
    "OS::Neutron::Net": Net(),
    "OS::Neutron::ProviderNet": ProviderNet(),
    "OS::Neutron::Subnet": Subnet(),
    "OS::Neutron::SubnetPool": SubnetPool(),
    "OS::Neutron::Port": Port(),
    "OS::Neutron::SecurityGroup": SecurityGroup(),
    "OS::Neutron::SecurityGroupRule": SecurityGroupRule(),
}
