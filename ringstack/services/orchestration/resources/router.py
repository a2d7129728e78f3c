"""`OS::Neutron::*` resource types for routers, routes and floating IPs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar
from urllib.parse import quote

from core.errors import NotFound
from ringstack.services.ec2.mapping.vpcs import external_network
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    UNSUPPORTED,
    Property,
    ResourceContext,
    not_implemented,
    optional_strings,
)
from ringstack.services.orchestration.resources.network import (
    BASE,
    COMMON_PROPERTIES,
    FIXED_ZONE_HINTS,
    NUMBER,
    PROJECT_AND_ZONE_PROPERTIES,
    ROUTE,
    TEXT,
    NeutronResource,
)
from ringstack.services.orchestration.resources.rest_resource import Link, service_attributes

GATEWAY = {
    **optional_strings("network", "network_id"),
    "enable_snat": Property("boolean"),
    "external_fixed_ips": Property(
        "list", parts=optional_strings("ip_address", "subnet", "subnet_id")
    ),
}


class Router(NeutronResource):
    """OS::Neutron::Router."""

    path, singular = f"{BASE}/routers", "router"
    attributes: ClassVar = service_attributes(
        "admin_state_up", "external_gateway_info", "name", "status", "tenant_id"
    )
    properties: ClassVar = {
        **COMMON_PROPERTIES,
        "name": TEXT,
        "external_gateway_info": Property("map", change=IN_PLACE, parts=GATEWAY),
        **PROJECT_AND_ZONE_PROPERTIES,
        **FIXED_ZONE_HINTS,
        **not_implemented("l3_agent_id", "l3_agent_ids"),
        "admin_state_up": Property("boolean", default=True, change=IN_PLACE),
        "distributed": Property("boolean", change=REPLACE),
        "ha": Property("boolean", change=REPLACE),
    }

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Build the request body, resolving gateway network and subnet names to IDs."""
        body = await super().request_body(context, properties)
        gateway = dict(body.get("external_gateway_info") or {})
        if network := gateway.pop("network", None) or gateway.pop("network_id", None):
            gateway["network_id"] = await self.resolve_network(context, network)
            if addresses := gateway.get("external_fixed_ips"):
                gateway["external_fixed_ips"] = [
                    await self.resolve_fixed_ip(context, fixed_ip) for fixed_ip in addresses
                ]
            body["external_gateway_info"] = {
                name: value for name, value in gateway.items() if value not in (None, [])
            }
        return body


class RouterInterface(Link, NeutronResource):
    """OS::Neutron::RouterInterface: the attachment of a subnet or port to a router."""

    path, singular, removes_immediately = f"{BASE}/routers", "router", True
    required_alternatives = (("router", "router_id"), ("subnet", "subnet_id", "port", "port_id"))
    properties: ClassVar = {
        "router": Property(change=REPLACE, refers="router"),
        "router_id": Property(change=REPLACE, refers="router", alias_of="router"),
        "subnet": Property(change=REPLACE, refers="subnet"),
        "subnet_id": Property(change=REPLACE, refers="subnet", alias_of="subnet"),
        "port": Property(change=REPLACE, refers="port"),
        "port_id": Property(change=REPLACE, refers="port", alias_of="port"),
    }

    async def create(self, context: ResourceContext) -> str:
        """Add the interface to the router and return a composite physical ID."""
        properties = context.properties
        router = await context.find(
            f"{BASE}/routers", "routers", properties["router"] or properties["router_id"]
        )
        if port := properties["port"] or properties["port_id"]:
            interface = {"port_id": await context.find(f"{BASE}/ports", "ports", port)}
        else:
            subnet = properties["subnet"] or properties["subnet_id"]
            interface = {"subnet_id": await self.resolve_subnet(context, subnet)}
        await context.request("PUT", f"{BASE}/routers/{router}/add_router_interface", interface)
        context.data |= {"router": router, "leg": interface}
        return f"{router}:{next(iter(interface))}={next(iter(interface.values()))}"

    async def remove(self, context: ResourceContext) -> None:
        """Remove the interface from the router."""
        if "router" in context.data:
            path = f"{BASE}/routers/{context.data['router']}/remove_router_interface"
            await context.request("PUT", path, context.data["leg"])

    async def check_health(self, context: ResourceContext) -> None:
        """Raise NotFound if the router lacks the interface."""
        (name, value), router = next(iter(context.data["leg"].items())), context.data["router"]
        router_ports = await context.get(f"{BASE}/ports?device_id={router}", "ports")
        attached_ids = {port["id"] for port in router_ports} | {
            address["subnet_id"] for port in router_ports for address in port["fixed_ips"]
        }
        if value not in attached_ids:
            raise NotFound("NotFound", f"the router has no interface with {name} {value}")


class ExtraRouteSet(NeutronResource):
    """OS::Neutron::ExtraRouteSet: routes added to a router's existing routes."""

    path, singular, removes_immediately = f"{BASE}/routers", "router", True
    properties: ClassVar = {
        "router": Property(required=True, change=REPLACE, refers="router"),
        "routes": Property("list", default=[], change=IN_PLACE, parts=ROUTE),
    }

    async def _change_routes(self, context: ResourceContext, verb: str, routes: list[Any]) -> None:
        if routes:
            path = f"{self.path}/{context.data['router']}/{verb}_extraroutes"
            await context.request("PUT", path, {"router": {"routes": routes}})

    async def create(self, context: ResourceContext) -> str:
        """Add the routes to the router and return the router ID."""
        router = await context.find(self.path, "routers", context.properties["router"])
        context.data |= {"router": router, "routes": context.properties["routes"]}
        await self._change_routes(context, "add", context.properties["routes"])
        return router

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Remove the routes that the template dropped and add the new ones."""
        del changed
        before, after = context.data["routes"], context.properties["routes"]
        await self._change_routes(
            context, "remove", [route for route in before if route not in after]
        )
        await self._change_routes(context, "add", [route for route in after if route not in before])
        context.data["routes"] = after

    async def check_health(self, context: ResourceContext) -> None:
        """Raise NotFound if the router lacks any of the routes."""
        live_routes = (await self.show(context))["routes"]
        for route in context.data["routes"]:
            if route not in live_routes:
                raise NotFound("NotFound", f"the router has no route to {route['destination']}")

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Return no properties, or raise NotFound if a route is missing."""
        await self.check_health(context)
        return {}

    async def remove(self, context: ResourceContext) -> None:
        """Remove the routes from the router."""
        await self._change_routes(context, "remove", context.data["routes"])


class ExtraRoute(ExtraRouteSet):
    """OS::Neutron::ExtraRoute: a route set that contains a single route."""

    template_properties: ClassVar = {
        "router_id": Property(required=True, change=REPLACE, refers="router"),
        **dict.fromkeys(ROUTE, Property(required=True, change=IN_PLACE)),
    }

    def validate_properties(self, properties: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties and convert them to those of a route set."""
        route = self.validate_against(self.template_properties, properties, location)
        return {"router": route.pop("router_id"), "routes": [route]}


class RouterGateway(Link, NeutronResource):
    """OS::Neutron::RouterGateway: the external gateway of a router."""

    path, singular, removes_immediately = f"{BASE}/routers", "router", True
    required_alternatives = (("network", "network_id"),)
    properties: ClassVar = {
        "router_id": Property(required=True, change=REPLACE, refers="router"),
        "network": Property(change=REPLACE, refers="network"),
        "network_id": Property(change=REPLACE, refers="network", alias_of="network"),
    }

    async def create(self, context: ResourceContext) -> str:
        """Set the router's external gateway."""
        properties = context.properties
        router = await context.find(f"{BASE}/routers", "routers", properties["router_id"])
        network_id = await self.resolve_network(
            context, properties["network"] or properties["network_id"]
        )
        body = {"router": {"external_gateway_info": {"network_id": network_id}}}
        await context.request("PUT", f"{self.path}/{router}", body)
        context.data |= {"router": router, "network": network_id}
        return f"{router}:{network_id}"

    async def _has_gateway(self, context: ResourceContext) -> bool:
        router = await context.get(f"{self.path}/{context.data['router']}", "router")
        return bool(
            (router["external_gateway_info"] or {}).get("network_id") == context.data["network"]
        )

    async def remove(self, context: ResourceContext) -> None:
        """Clear the gateway if it still uses this resource's network."""
        if await self._has_gateway(context):
            body: dict[str, Any] = {"router": {"external_gateway_info": {}}}
            await context.request("PUT", f"{self.path}/{context.data['router']}", body)

    async def check_health(self, context: ResourceContext) -> None:
        """Raise NotFound if the router has a different gateway or none."""
        if not await self._has_gateway(context):
            raise NotFound("NotFound", "the router has a different external gateway or none")


class FloatingIP(NeutronResource):
    """OS::Neutron::FloatingIP."""

    path, singular = f"{BASE}/floatingips", "floatingip"
    attributes: ClassVar = service_attributes(
        "fixed_ip_address",
        "floating_ip_address",
        "floating_network_id",
        "port_id",
        "router_id",
        "tenant_id",
    )
    required_alternatives: ClassVar[tuple[tuple[str, ...], ...]] = (
        ("floating_network", "floating_network_id"),
    )
    properties: ClassVar = {
        **COMMON_PROPERTIES,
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

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Build the request body, resolving network and subnet names to IDs."""
        body = await super().request_body(context, properties)
        if network := body.pop("floating_network", None) or body.pop("floating_network_id", None):
            body["floating_network_id"] = await self.resolve_network(context, network)
        if subnet := body.pop("floating_subnet", None):
            body["subnet_id"] = await self.resolve_subnet(context, subnet)
        return body


class FloatingIPAssociation(NeutronResource):
    """OS::Neutron::FloatingIPAssociation: maps a floating IP to a port."""

    path, singular = f"{BASE}/floatingips", "floatingip"
    is_association = removes_immediately = True
    properties: ClassVar = {
        "floatingip_id": Property(required=True, change=REPLACE),
        "port_id": Property(required=True, change=IN_PLACE),
        "fixed_ip_address": TEXT,
    }

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Associate the floating IP with the new port or fixed IP."""
        del changed
        await self.create(context)

    async def create(self, context: ResourceContext) -> str:
        """Associate the floating IP with the port."""
        target = {name: context.properties[name] for name in ("port_id", "fixed_ip_address")}
        body = {"floatingip": {name: value for name, value in target.items() if value}}
        await context.request("PUT", f"{self.path}/{context.properties['floatingip_id']}", body)
        return str(context.properties["floatingip_id"])

    def target_port_id(self, context: ResourceContext) -> Any:
        """Return the ID of the target port."""
        return context.properties["port_id"]

    async def remove(self, context: ResourceContext) -> None:
        """Disassociate the floating IP if it still maps to the target port."""
        floating_ip = await self.show(context)
        if floating_ip["port_id"] == self.target_port_id(context):
            await context.request(
                "PUT", f"{self.path}/{context.id}", {"floatingip": {"port_id": None}}
            )

    async def check_health(self, context: ResourceContext) -> None:
        """Raise NotFound if the floating IP no longer maps to the target port."""
        if (await self.show(context))["port_id"] != self.target_port_id(context):
            raise NotFound("NotFound", "the floating IP is no longer associated with the port")

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Return the port that the floating IP currently maps to."""
        return {"port_id": (await self.show(context))["port_id"]}


class PortForward(NeutronResource):
    """OS::Neutron::FloatingIPPortForward: forwards one TCP or UDP port to a server."""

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

    def _collection_path(self, context: ResourceContext) -> str:
        return f"{self.path}/{context.data['address']}/port_forwardings"

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Build the full request body. The internal port number defaults to the external one."""
        port = await context.find(f"{BASE}/ports", "ports", properties["internal_port"])
        copied_names = ("internal_ip_address", "external_port", "protocol")
        number = properties["internal_port_number"] or properties["external_port"]
        fields = {name: properties[name] for name in copied_names}
        return {**fields, "internal_port_id": port, "internal_port": number}

    async def create(self, context: ResourceContext) -> str:
        """Create the port forwarding under its floating IP."""
        context.data["address"] = quote(context.properties["floating_ip"], safe="")
        fields = await self.request_body(context, context.properties)
        return await context.create(self._collection_path(context), self.singular, fields)

    async def show(self, context: ResourceContext) -> dict[str, Any]:
        return dict(
            await context.get(f"{self._collection_path(context)}/{context.id}", self.singular)
        )

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Return no properties, or raise NotFound if the port forwarding is missing."""
        await self.show(context)
        return {}

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Send all properties again, regardless of which ones changed."""
        del changed
        body = {self.singular: await self.request_body(context, context.properties)}
        await context.request("PUT", f"{self._collection_path(context)}/{context.id}", body)

    async def remove(self, context: ResourceContext) -> None:
        await context.request("DELETE", f"{self._collection_path(context)}/{context.id}")


class ServerFloatingIP(FloatingIP):
    """OS::Nova::FloatingIP: the floating IP type used by older templates."""

    required_alternatives = ()
    properties: ClassVar = {"pool": Property(change=REPLACE, refers="network")}
    attribute_fields: ClassVar = {"ip": "floating_ip_address", "pool": "floating_network_id"}
    attributes: ClassVar = {
        "ip": "the floating IP address",
        "pool": "the ID of the external network",
    }

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Build the request body.

        `pool` names an external network and defaults to the first one in the cloud.
        """
        pool = properties["pool"] or await external_network(context.cloud)
        return {"floating_network_id": await self.resolve_network(context, pool)}


class ServerFloatingIPAssociation(FloatingIPAssociation):
    """OS::Nova::FloatingIPAssociation: maps a floating IP to a server's first port."""

    properties: ClassVar = {
        "floating_ip": Property(required=True, change=REPLACE),
        "server_id": Property(required=True, change=IN_PLACE),
    }

    async def create(self, context: ResourceContext) -> str:
        """Associate the floating IP with the server's oldest port."""
        properties = context.properties
        ports = await context.get(f"{BASE}/ports?device_id={properties['server_id']}", "ports")
        if not ports:
            raise NotFound("NotFound", f"the server {properties['server_id']} has no port")
        port = min(ports, key=lambda candidate: (candidate["created_at"], candidate["id"]))["id"]
        floating_ip_id = await context.find(self.path, "floatingips", properties["floating_ip"])
        await context.request(
            "PUT", f"{self.path}/{floating_ip_id}", {"floatingip": {"port_id": port}}
        )
        context.data["port"] = port
        return floating_ip_id

    def target_port_id(self, context: ResourceContext) -> Any:
        """Return the ID of the port chosen at creation."""
        return context.data.get("port")


RESOURCE_TYPES = {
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
