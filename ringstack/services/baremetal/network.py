"""The Networking ports of nodes: provisioning ports for the ramdisk, and tenants' VIFs.

All functions are idempotent, run in the caller's transaction and raise `core.errors` exceptions.
A network card has either its provisioning port or its VIF bound, because both need its MAC.
"""

from __future__ import annotations

from core.api.context import RequestContext
from core.errors import Conflict, Refused
from core.sql import rows
from core.sql.database import Connection
from networkd.contract import PROVISIONING_NETWORK
from ringstack.services.baremetal import diskless, states, tables
from ringstack.services.baremetal.service import Service
from ringstack.services.baremetal.tables import NodeRow, PortRow


async def _cards(db: Connection, node: NodeRow) -> list[PortRow]:
    return await rows.filter_in(db, tables.port, "node_id", [node["id"]], "created_us", "id")


async def _delete_boot_port(db: Connection, service: Service, card: PortRow) -> None:
    if card["boot_vif_id"]:
        await service.networks.machines.delete(db, card["boot_vif_id"])
        await rows.update(db, tables.port, card["id"], {"boot_vif_id": None})


async def attach_boot_network(
    db: Connection, service: Service, node: NodeRow, purpose: str = "provisioning"
) -> None:
    """Connect a node to its `provisioning`, `cleaning` or `inspection` network only.

    Raises:
        Refused: The network does not exist, or the node has no PXE-enabled port on it.
        Conflict: The network has no free address.
    """
    machine_ports, info = service.networks.machines, node["driver_info"]
    default_name = info.get("provisioning_network") or PROVISIONING_NETWORK
    name = info.get(f"{purpose}_network") or default_name
    try:
        network = await machine_ports.flat_network(db, str(name))
    except Refused as error:
        hint = f"Create the network, or set {purpose}_network in the node's driver_info."
        raise Refused(error.code, f"{error.message} {hint}") from None
    cards, physicals = await _cards(db, node), {None, network["physical"]}
    bootable = [c for c in cards if c["pxe_enabled"] and c["physical_network"] in physicals]
    if not bootable:
        text = f"Node {node['id']} has no PXE-enabled port on physical network"
        raise Refused("NoPxePort", f"{text} {network['physical']}.")
    for card in cards:
        if card["vif_id"]:
            await machine_ports.unbind(db, card["vif_id"])
        current = await machine_ports.get(db, card["boot_vif_id"] or "")
        if current and card in bootable and current["network_id"] == network["id"]:
            await machine_ports.bind(db, current["id"], node["id"], card["address"])
            continue
        await _delete_boot_port(db, service, card)
        if card in bootable:
            port_id = await machine_ports.create(db, network, node["id"], card["address"])
            await rows.update(db, tables.port, card["id"], {"boot_vif_id": port_id})


async def attach_tenant_networks(db: Connection, service: Service, node: NodeRow) -> None:
    """Replace a node's provisioning ports with its VIFs. A node without a VIF retains them."""
    cards = await _cards(db, node)
    if not any(card["vif_id"] for card in cards):
        if await diskless.is_diskless(db, node["id"]):
            await attach_boot_network(db, service, node)
        return
    for card in cards:
        await _delete_boot_port(db, service, card)
        # The owner of a VIF can delete its port at any time.
        if card["vif_id"] and await service.networks.machines.get(db, card["vif_id"]):
            await service.networks.machines.bind(db, card["vif_id"], node["id"], card["address"])


async def detach_networks(db: Connection, service: Service, node: NodeRow) -> None:
    """Delete a node's provisioning ports and unbind its VIFs, which stay attached."""
    for card in await _cards(db, node):
        await _delete_boot_port(db, service, card)
        if card["vif_id"]:
            await service.networks.machines.unbind(db, card["vif_id"])


async def attach_vif(
    db: Connection,
    service: Service,
    context: RequestContext,
    node: NodeRow,
    vif_id: str,
    port_id: str | None = None,
) -> None:
    """Assign a Networking port to a free network card, or to the card `port_id`.

    The VIF is bound at once if the node is active, and otherwise at the end of its deployment.

    Raises:
        Conflict: The VIF is already attached.
        Refused: The caller may not use the VIF, or no card on its physical network is free.
        NotFound: The caller cannot see the VIF.
    """
    if other := await rows.first_by(db, tables.port, vif_id=vif_id):
        text = f"Unable to attach VIF because VIF {vif_id} is already attached to Ironic port"
        raise Conflict("VifAlreadyAttached", f"{text} {other['id']}")
    physical, interfaces = None, node["interfaces"]
    is_managed = interfaces.get("network") != "noop" and interfaces.get("deploy") != "fake"
    # The interface `noop` accepts any ID, but an operator may later change the interface.
    if is_managed or await service.networks.machines.get(db, vif_id):
        network = await service.networks.machines.authorize(db, context, vif_id)
        physical = network["physical"]
        if is_managed and network["kind"] != "flat":
            text = f"Unable to attach VIF {vif_id}: bare-metal nodes need a flat provider network."
            raise Refused("NoFlatNetwork", text)
    free = [
        card
        for card in await _cards(db, node)
        if not card["vif_id"] and port_id in {None, card["id"]}
        if not is_managed or card["physical_network"] in {None, physical}
    ]
    if not free:
        text = f"Unable to attach VIF {vif_id}, not enough free physical ports."
        raise Refused("NoFreePhysicalPorts", text)
    card = max(free, key=lambda card: (card["physical_network"] is not None, card["pxe_enabled"]))
    await rows.update(db, tables.port, card["id"], {"vif_id": vif_id})
    if is_managed and node["provision_state"] == states.ACTIVE:
        await _delete_boot_port(db, service, card)
        await service.networks.machines.bind(db, vif_id, node["id"], card["address"])


async def detach_vif(db: Connection, service: Service, node: NodeRow, vif_id: str) -> None:
    """Unbind a VIF and remove it from its network card, or raise Refused if it is not attached."""
    card = await rows.first_by(db, tables.port, node_id=node["id"], vif_id=vif_id)
    if card is None:
        text = f"Unable to detach VIF {vif_id} from node {node['id']} because it is not attached"
        raise Refused("VifNotAttached", f"{text} to it.")
    if node["interfaces"].get("network") != "noop":
        await service.networks.machines.unbind(db, vif_id)
    await rows.update(db, tables.port, card["id"], {"vif_id": None})


async def vif_ids(db: Connection, node: NodeRow) -> list[str]:
    """Return the IDs of a node's VIFs."""
    return [card["vif_id"] for card in await _cards(db, node) if card["vif_id"]]
