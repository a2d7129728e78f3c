"""`OS::Neutron::*`: routers, their legs and routes, and floating addresses."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar
from urllib.parse import quote

from core.errors import NotFound
from stackd.resources.amazon_network import outer_network
from stackd.resources.base import (
    IN_PLACE,
    REPLACE,
    UNSUPPORTED,
    Property,
    ResourceContext,
    not_built,
    texts,
)
from stackd.resources.network import (
    BASE,
    FIXED_ZONE_HINTS,
    MORE,
    NUMBER,
    ROUTE,
    TEXT,
    ZONED,
    NetworkKind,
)
from stackd.resources.rest_resource import told

GATEWAY = {
    **texts("network", "network_id"),
    "enable_snat": Property("boolean"),
    "external_fixed_ips": Property("list", parts=texts("ip_address", "subnet", "subnet_id")),
}


class Router(NetworkKind):
    """OS::Neutron::Router."""

    path, singular = f"{BASE}/routers", "router"
    attributes: ClassVar = told(
        "admin_state_up", "external_gateway_info", "name", "status", "tenant_id"
    )
    properties: ClassVar = {
        **MORE,
        "name": TEXT,
        "external_gateway_info": Property("map", change=IN_PLACE, parts=GATEWAY),
        **ZONED,
        **FIXED_ZONE_HINTS,
        **not_built("l3_agent_id", "l3_agent_ids"),
        "admin_state_up": Property("boolean", default=True, change=IN_PLACE),
        "distributed": Property("boolean", change=REPLACE),
        "ha": Property("boolean", change=REPLACE),
    }

    async def body(self, task: ResourceContext, properties: Mapping[str, Any]) -> dict[str, Any]:
        """Its outer network and subnets by name as well."""
        found = await super().body(task, properties)
        gateway = dict(found.get("external_gateway_info") or {})
        if network := gateway.pop("network", None) or gateway.pop("network_id", None):
            gateway["network_id"] = await self.network(task, network)
            if addresses := gateway.get("external_fixed_ips"):
                gateway["external_fixed_ips"] = [await self.address(task, one) for one in addresses]
            found["external_gateway_info"] = {
                name: one for name, one in gateway.items() if one not in (None, [])
            }
        return found


class RouterInterface(NetworkKind):
    """OS::Neutron::RouterInterface: no thing of its own, but a change of a router."""

    path, singular = f"{BASE}/routers", "router"
    needed = (("router", "router_id"), ("subnet", "subnet_id", "port", "port_id"))
    properties: ClassVar = {
        "router": Property(change=REPLACE, refers="router"),
        "router_id": Property(change=REPLACE, refers="router", alias_of="router"),
        "subnet": Property(change=REPLACE, refers="subnet"),
        "subnet_id": Property(change=REPLACE, refers="subnet", alias_of="subnet"),
        "port": Property(change=REPLACE, refers="port"),
        "port_id": Property(change=REPLACE, refers="port", alias_of="port"),
    }

    async def create(self, task: ResourceContext) -> str:
        """Give the router a leg."""
        given = task.properties
        router = await task.find(
            f"{BASE}/routers", "routers", given["router"] or given["router_id"]
        )
        if port := given["port"] or given["port_id"]:
            leg = {"port_id": await task.find(f"{BASE}/ports", "ports", port)}
        else:
            leg = {"subnet_id": await self.subnet(task, given["subnet"] or given["subnet_id"])}
        await task.ask("PUT", f"{BASE}/routers/{router}/add_router_interface", leg)
        task.data |= {"router": router, "leg": leg}
        return f"{router}:{next(iter(leg))}={next(iter(leg.values()))}"

    async def remove(self, task: ResourceContext) -> None:
        """Take it away."""
        if "router" in task.data:
            path = f"{BASE}/routers/{task.data['router']}/remove_router_interface"
            await task.ask("PUT", path, task.data["leg"])

    async def check(self, task: ResourceContext) -> None:
        """The router has the leg."""
        (name, value), router = next(iter(task.data["leg"].items())), task.data["router"]
        legs = (await task.ask("GET", f"{BASE}/ports?device_id={router}"))["ports"]
        held = {one["id"] for one in legs} | {
            address["subnet_id"] for one in legs for address in one["fixed_ips"]
        }
        if value not in held:
            raise NotFound("NotFound", f"the router has no leg with {name} {value}")

    async def live(self, task: ResourceContext) -> dict[str, Any]:
        """Whether it is there."""
        await self.check(task)
        return {}

    async def is_gone(self, task: ResourceContext) -> bool:
        """As soon as it was taken away."""
        del task
        return True

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """Nothing."""
        del task
        return {}


class ExtraRouteSet(NetworkKind):
    """OS::Neutron::ExtraRouteSet: some routes of a router, beside those that others gave it."""

    path, singular = f"{BASE}/routers", "router"
    properties: ClassVar = {
        "router": Property(required=True, change=REPLACE, refers="router"),
        "routes": Property("list", default=[], change=IN_PLACE, parts=ROUTE),
    }

    async def _tell(self, task: ResourceContext, verb: str, routes: list[Any]) -> None:
        if routes:
            path = f"{self.path}/{task.data['router']}/{verb}_extraroutes"
            await task.ask("PUT", path, {"router": {"routes": routes}})

    async def create(self, task: ResourceContext) -> str:
        """Give them to the router."""
        router = await task.find(self.path, "routers", task.properties["router"])
        task.data |= {"router": router, "routes": task.properties["routes"]}
        await self._tell(task, "add", task.properties["routes"])
        return router

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Take those that its template does not have any more, and give the new ones."""
        del changed
        before, after = task.data["routes"], task.properties["routes"]
        await self._tell(task, "remove", [one for one in before if one not in after])
        await self._tell(task, "add", [one for one in after if one not in before])
        task.data["routes"] = after

    async def check(self, task: ResourceContext) -> None:
        """The router has them."""
        now = (await self.seen(task))["routes"]
        for one in task.data["routes"]:
            if one not in now:
                raise NotFound("NotFound", f"the router has no route to {one['destination']}")

    async def live(self, task: ResourceContext) -> dict[str, Any]:
        """Whether they are there."""
        await self.check(task)
        return {}

    async def remove(self, task: ResourceContext) -> None:
        """Take them."""
        await self._tell(task, "remove", task.data["routes"])

    async def is_gone(self, task: ResourceContext) -> bool:
        """As soon as they were taken."""
        del task
        return True


class ExtraRoute(ExtraRouteSet):
    """OS::Neutron::ExtraRoute: a set of one."""

    words: ClassVar = {
        "router_id": Property(required=True, change=REPLACE, refers="router"),
        **dict.fromkeys(ROUTE, Property(required=True, change=IN_PLACE)),
    }

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """As a set."""
        route = self.taken(self.words, given, place)
        return {"router": route.pop("router_id"), "routes": [route]}


class RouterGateway(NetworkKind):
    """OS::Neutron::RouterGateway: a router's way out while this is there."""

    path, singular = f"{BASE}/routers", "router"
    needed = (("network", "network_id"),)
    properties: ClassVar = {
        "router_id": Property(required=True, change=REPLACE, refers="router"),
        "network": Property(change=REPLACE, refers="network"),
        "network_id": Property(change=REPLACE, refers="network", alias_of="network"),
    }

    async def create(self, task: ResourceContext) -> str:
        """Give the router its gateway."""
        given = task.properties
        router = await task.find(f"{BASE}/routers", "routers", given["router_id"])
        outer = await self.network(task, given["network"] or given["network_id"])
        body = {"router": {"external_gateway_info": {"network_id": outer}}}
        await task.ask("PUT", f"{self.path}/{router}", body)
        task.data |= {"router": router, "network": outer}
        return f"{router}:{outer}"

    async def _has(self, task: ResourceContext) -> bool:
        seen = (await task.ask("GET", f"{self.path}/{task.data['router']}"))["router"]
        return bool((seen["external_gateway_info"] or {}).get("network_id") == task.data["network"])

    async def remove(self, task: ResourceContext) -> None:
        """Take it away, if it is still the one."""
        if await self._has(task):
            body: dict[str, Any] = {"router": {"external_gateway_info": {}}}
            await task.ask("PUT", f"{self.path}/{task.data['router']}", body)

    async def check(self, task: ResourceContext) -> None:
        """The router has this gateway."""
        if not await self._has(task):
            raise NotFound("NotFound", "the router has another gateway, or none")

    async def live(self, task: ResourceContext) -> dict[str, Any]:
        """Whether it is there."""
        await self.check(task)
        return {}

    async def is_gone(self, task: ResourceContext) -> bool:
        """As soon as it was taken away."""
        del task
        return True

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """Nothing."""
        del task
        return {}


class FloatingIP(NetworkKind):
    """OS::Neutron::FloatingIP."""

    path, singular = f"{BASE}/floatingips", "floatingip"
    attributes: ClassVar = told(
        "fixed_ip_address",
        "floating_ip_address",
        "floating_network_id",
        "port_id",
        "router_id",
        "tenant_id",
    )
    needed: ClassVar[tuple[tuple[str, ...], ...]] = (("floating_network", "floating_network_id"),)
    properties: ClassVar = {
        **MORE,
        "floating_network": Property(change=REPLACE, refers="network"),
        "floating_network_id": Property(
            change=REPLACE, refers="network", alias_of="floating_network"
        ),
        "floating_subnet": Property(change=REPLACE, refers="subnet"),
        "port_id": TEXT,
        "fixed_ip_address": TEXT,
        "floating_ip_address": Property(change=REPLACE),
        "dns_name": Property(change=UNSUPPORTED),
        "dns_domain": Property(change=UNSUPPORTED),
    }

    async def body(self, task: ResourceContext, properties: Mapping[str, Any]) -> dict[str, Any]:
        """Its network by name as well."""
        found = await super().body(task, properties)
        if network := found.pop("floating_network", None) or found.pop("floating_network_id", None):
            found["floating_network_id"] = await self.network(task, network)
        if subnet := found.pop("floating_subnet", None):
            found["subnet_id"] = await self.subnet(task, subnet)
        return found


class FloatingIPAssociation(NetworkKind):
    """OS::Neutron::FloatingIPAssociation: a floating address leads to a port while this is there."""

    path, singular = f"{BASE}/floatingips", "floatingip"
    is_association = True
    properties: ClassVar = {
        "floatingip_id": Property(required=True, change=REPLACE),
        "port_id": Property(required=True, change=IN_PLACE),
        "fixed_ip_address": TEXT,
    }

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Point it elsewhere."""
        del changed
        await self.create(task)

    async def create(self, task: ResourceContext) -> str:
        """Point the address at the port."""
        where = {name: task.properties[name] for name in ("port_id", "fixed_ip_address")}
        body = {"floatingip": {name: one for name, one in where.items() if one}}
        await task.ask("PUT", f"{self.path}/{task.properties['floatingip_id']}", body)
        return str(task.properties["floatingip_id"])

    def port(self, task: ResourceContext) -> Any:
        """Where it leads."""
        return task.properties["port_id"]

    async def remove(self, task: ResourceContext) -> None:
        """Point it nowhere, if it still leads there."""
        seen = await self.seen(task)
        if seen["port_id"] == self.port(task):
            await task.ask("PUT", f"{self.path}/{task.id}", {"floatingip": {"port_id": None}})

    async def check(self, task: ResourceContext) -> None:
        """The address leads there."""
        if (await self.seen(task))["port_id"] != self.port(task):
            raise NotFound("NotFound", "the address leads elsewhere")

    async def live(self, task: ResourceContext) -> dict[str, Any]:
        """Where it leads."""
        return {"port_id": (await self.seen(task))["port_id"]}

    async def is_gone(self, task: ResourceContext) -> bool:
        """As soon as it was pointed elsewhere."""
        del task
        return True


class PortForward(NetworkKind):
    """OS::Neutron::FloatingIPPortForward: one port of a floating address leads to one of a server."""

    path, singular = f"{BASE}/floatingips", "port_forwarding"
    is_association = True
    properties: ClassVar = {
        "floating_ip": Property(required=True, change=REPLACE),
        "internal_port": Property(required=True, change=IN_PLACE),
        "internal_ip_address": Property(required=True, change=IN_PLACE),
        "internal_port_number": NUMBER,
        "external_port": Property("integer", required=True, change=IN_PLACE),
        "protocol": Property(required=True, allowed=("tcp", "udp"), change=IN_PLACE),
    }

    def _top(self, task: ResourceContext) -> str:
        return f"{self.path}/{task.data['address']}/port_forwardings"

    async def body(self, task: ResourceContext, properties: Mapping[str, Any]) -> dict[str, Any]:
        """All of it; without a number inside, that is the one outside."""
        port = await task.find(f"{BASE}/ports", "ports", properties["internal_port"])
        same = ("internal_ip_address", "external_port", "protocol")
        number = properties["internal_port_number"] or properties["external_port"]
        found = {name: properties[name] for name in same}
        return {self.singular: {**found, "internal_port_id": port, "internal_port": number}}

    async def create(self, task: ResourceContext) -> str:
        """Below its address."""
        task.data["address"] = quote(task.properties["floating_ip"], safe="")
        made = await task.ask("POST", self._top(task), await self.body(task, task.properties))
        return str(made[self.singular]["id"])

    async def seen(self, task: ResourceContext) -> dict[str, Any]:
        """See the base."""
        return dict((await task.ask("GET", f"{self._top(task)}/{task.id}"))[self.singular])

    async def live(self, task: ResourceContext) -> dict[str, Any]:
        """Whether it is there."""
        await self.seen(task)
        return {}

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Put it anew."""
        del changed
        await task.ask(
            "PUT", f"{self._top(task)}/{task.id}", await self.body(task, task.properties)
        )

    async def remove(self, task: ResourceContext) -> None:
        """Delete it."""
        await task.ask("DELETE", f"{self._top(task)}/{task.id}")


class ServerFloatingIP(FloatingIP):
    """OS::Nova::FloatingIP: as older templates call one."""

    needed = ()
    properties: ClassVar = {"pool": Property(change=REPLACE, refers="network")}
    told_as: ClassVar = {"ip": "floating_ip_address", "pool": "floating_network_id"}
    attributes: ClassVar = {"ip": "the address", "pool": "its network"}

    async def body(self, task: ResourceContext, properties: Mapping[str, Any]) -> dict[str, Any]:
        """A pool is an outer network; without one, the cloud's first."""
        pool = properties["pool"] or await outer_network(task)
        return {"floating_network_id": await self.network(task, pool)}


class ServerFloatingIPAssociation(FloatingIPAssociation):
    """OS::Nova::FloatingIPAssociation: to the first port of a server."""

    properties: ClassVar = {
        "floating_ip": Property(required=True, change=REPLACE),
        "server_id": Property(required=True, change=IN_PLACE),
    }

    async def create(self, task: ResourceContext) -> str:
        """Point the address there."""
        given = task.properties
        ports = (await task.ask("GET", f"{BASE}/ports?device_id={given['server_id']}"))["ports"]
        if not ports:
            raise NotFound("NotFound", f"the server {given['server_id']} has no port")
        port = min(ports, key=lambda one: (one["created_at"], one["id"]))["id"]
        found = await task.find(self.path, "floatingips", given["floating_ip"])
        await task.ask("PUT", f"{self.path}/{found}", {"floatingip": {"port_id": port}})
        task.data["port"] = port
        return found

    def port(self, task: ResourceContext) -> Any:
        """Where it leads."""
        return task.data.get("port")


KINDS = {
    "OS::Neutron::ExtraRoute": ExtraRoute(),
    "OS::Neutron::FloatingIPPortForward": PortForward(),
    "OS::Neutron::ExtraRouteSet": ExtraRouteSet(),
    "OS::Neutron::FloatingIP": FloatingIP(),
    "OS::Neutron::FloatingIPAssociation": FloatingIPAssociation(),
    "OS::Neutron::Router": Router(),
    "OS::Neutron::RouterGateway": RouterGateway(),
    "OS::Neutron::RouterInterface": RouterInterface(),
    "OS::Nova::FloatingIP": ServerFloatingIP(),
    "OS::Nova::FloatingIPAssociation": ServerFloatingIPAssociation(),
}
