"""The VIP port of a load balancer."""

from __future__ import annotations

import ipaddress

from core.api.context import RequestContext
from core.api.fault import Fault
from core.errors import NotFound
from core.sql.database import Connection
from networkd.contract import BALANCER_OWNER
from networkd.port_api import Binding, Port
from ringstack.services.load_balancer.api.faults import invalid, missing
from ringstack.services.load_balancer.db.provisioning import vip_device_id
from ringstack.services.load_balancer.service import Service
from ringstack.services.load_balancer.tables import tree as tables


async def allocate_vip(
    db: Connection, service: Service, call: RequestContext, balancer: tables.LoadBalancerRow
) -> None:
    """Create or adopt the VIP port of a new load balancer, and complete the row's VIP columns.

    Networking's policy and quota apply to the caller. Its faults keep their status, except that a
    missing network, subnet or port is a 400.
    """
    networks, binding = service.networks, Binding(vip_device_id(balancer["id"]), "", "")
    address = balancer["vip_address"] and str(ipaddress.ip_address(balancer["vip_address"]))
    balancer["owns_vip_port"] = not balancer["vip_port_id"]
    try:
        if balancer["vip_port_id"]:
            port = await networks.port(db, call, balancer["vip_port_id"])
            if port.project_id != balancer["project_id"]:
                raise missing("Port", port.id, 400)
            await networks.bind_port(db, call, port.id, binding)
        else:
            port = await _create_port(db, service, call, balancer, address or "")
    except NotFound as error:
        raise Fault(400, error.message) from None
    candidates = [
        (subnet_id, fixed_ip)
        for subnet_id, fixed_ip in port.addresses
        if balancer["vip_subnet_id"] in {None, subnet_id} and address in {None, fixed_ip}
    ]
    if not candidates or balancer["vip_network_id"] not in {None, port.network_id}:
        raise invalid(f"Port {port.id} has no fixed IP with the requested VIP attributes.")
    if len(candidates) > 1 and not balancer["owns_vip_port"]:
        raise invalid(
            "VIP port's subnet could not be determined. Please specify either a VIP "
            "subnet or address."
        )
    owned = Binding(binding.device_id, BALANCER_OWNER, "")
    await networks.bind_port(db, call.elevated(service.policy), port.id, owned)
    balancer["vip_subnet_id"], balancer["vip_address"] = candidates[0]
    balancer |= {"vip_port_id": port.id, "vip_network_id": port.network_id}


async def _create_port(
    db: Connection,
    service: Service,
    call: RequestContext,
    balancer: tables.LoadBalancerRow,
    address: str,
) -> Port:
    networks, project_id = service.networks, balancer["project_id"]
    network_id: str | None = balancer["vip_network_id"]
    subnet_id = balancer["vip_subnet_id"]
    if subnet_id:
        network_id = await networks.usable_network_of(db, call, subnet_id, project_id)
        if network_id is None or balancer["vip_network_id"] not in {None, network_id}:
            raise missing("Subnet", subnet_id, 400)
    elif not network_id:
        raise invalid("VIP must contain one of: vip_port_id, vip_network_id, vip_subnet_id.")
    elif not (visible := await networks.networks(db, call, [network_id])):
        raise missing("Network", network_id, 400)
    elif not visible[0].subnet_ids:
        raise invalid("Supplied network does not contain a subnet.")
    elif not address:
        subnets = await networks.subnets(db, visible[0].subnet_ids)
        subnet_id = min(visible[0].subnet_ids, key=lambda name: subnets[name].ip_version)
    binding = Binding(vip_device_id(balancer["id"]), "", "")
    return await networks.create_port(
        db,
        call,
        network_id,
        binding,
        project_id=project_id,
        address=address,
        subnet_id=subnet_id or "",
    )
