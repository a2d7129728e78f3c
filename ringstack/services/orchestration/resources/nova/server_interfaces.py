"""Network interfaces of `OS::Nova::Server`, and the ports created for them."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any

from core.errors import Conflict, NotFound
from core.json_types import JsonObject
from ringstack.services.orchestration.resources.base import ResourceContext
from ringstack.services.orchestration.resources.network import BASE as NETWORKS
from ringstack.services.orchestration.resources.network import Port, resolve_security_group
from ringstack.services.orchestration.resources.nova.server_properties import (
    NetworkSpec,
    resolve_network_spec,
)
from ringstack.services.orchestration.resources.nova_api import BASE


async def network_request(context: ResourceContext, entry: Mapping[str, Any]) -> dict[str, Any]:
    """Convert one `networks` entry of the template to the Compute API's format.

    If the entry has a port, subnet, floating IP or extra port properties, the result names a port.
    That port is created if necessary, and a created port is deleted with the server.
    """
    spec = await resolve_network_spec(context, entry)
    tag = {"tag": entry["tag"]} if entry.get("tag") else {}
    if spec.port or spec.subnet or entry.get("floating_ip") or entry.get("port_extra_properties"):
        return {"port": await _port(context, spec, entry), **tag}
    return {"uuid": spec.network, **tag} | ({"fixed_ip": spec.address} if spec.address else {})


async def _port(context: ResourceContext, spec: NetworkSpec, entry: Mapping[str, Any]) -> str:
    """Return the interface's port ID, associating the entry's floating IP, if any."""
    port = spec.port or await _create_port(context, spec, entry)
    if entry.get("floating_ip"):
        path, body = f"{NETWORKS}/floatingips/{entry['floating_ip']}", {"port_id": port}
        await context.request("PUT", path, {"floatingip": body})
    return port


async def _create_port(
    context: ResourceContext, spec: NetworkSpec, entry: Mapping[str, Any]
) -> str:
    """Create a port that matches `spec`, in the server's security groups."""
    address = {"subnet_id": spec.subnet, "ip_address": spec.address}
    port = await Port().request_body(context, entry.get("port_extra_properties") or {})
    port |= {"network_id": spec.network, "name": context.generated_name()}
    if address := {name: value for name, value in address.items() if value}:
        port["fixed_ips"] = [address]
    if groups := context.properties["security_groups"]:
        port["security_groups"] = [
            await resolve_security_group(context, group_name) for group_name in groups
        ]
    port_id = await context.create(f"{NETWORKS}/ports", "port", port)
    context.data["ports"] = [*context.data.get("ports", []), port_id]
    return port_id


async def attached_interfaces(context: ResourceContext) -> list[JsonObject]:
    """Return the server's current interface attachments."""
    path = f"{BASE}/servers/{context.id}/os-interface"
    attachments: list[JsonObject] = await context.get(path, "interfaceAttachments")
    return attachments


async def plan_interfaces(context: ResourceContext, networks: Sequence[Mapping[str, Any]]) -> None:
    """Record the ports the server should have, keeping any that already match."""
    unmatched, planned = await attached_interfaces(context), []
    specs = [await resolve_network_spec(context, entry) for entry in networks]
    for spec in specs:
        match = next((interface for interface in unmatched if spec.matches(interface)), None)
        if match is not None:
            unmatched.remove(match)
        planned.append(None if match is None else match["port_id"])
    context.data["interfaces"] = [
        await _port(context, spec._replace(port=port or spec.port), entry)
        for port, spec, entry in zip(planned, specs, networks, strict=True)
    ]


async def sync_interfaces(context: ResourceContext) -> bool:
    """Return True if the server has exactly the planned ports.

    Otherwise, detach or attach one port and return False.
    """
    planned_ports = context.data.get("interfaces")
    if planned_ports is None:
        return True
    attached_ports = [interface["port_id"] for interface in await attached_interfaces(context)]
    path = f"{BASE}/servers/{context.id}/os-interface"
    with contextlib.suppress(Conflict):  # The server is busy.
        if unwanted := [port_id for port_id in attached_ports if port_id not in planned_ports]:
            await context.request("DELETE", f"{path}/{unwanted[0]}")
            return False
        if missing := [port_id for port_id in planned_ports if port_id not in attached_ports]:
            body = {"interfaceAttachment": {"port_id": missing[0]}}
            await context.request("POST", path, body)
            return False
        await delete_implicit_ports(context, planned_ports)
        return True
    return False


async def delete_implicit_ports(context: ResourceContext, keep: Sequence[str] = ()) -> None:
    """Delete the ports created for this server, except those in `keep`."""
    for port_id in context.data.get("ports", ()):
        if port_id not in keep:
            with contextlib.suppress(NotFound):
                await context.request("DELETE", f"{NETWORKS}/ports/{port_id}")
