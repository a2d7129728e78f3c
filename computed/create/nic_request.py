"""Resolution and validation of the networks and ports requested for a server."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Unpack

from computed.errors import conflict, forbidden, invalid, resource_not_found
from computed.server_request import NetworkRequest
from computed.service import Service
from computed.tables.server import NicRow
from core.api.context import RequestContext
from core.api.fields import UUID
from core.api.visibility import is_admin
from core.errors import Conflict, NotFound
from core.sql.database import Connection
from core.sql.table import Partial
from networkd.port_api import Network


def nic_row(service: Service, network_id: str, /, **columns: Unpack[Partial[NicRow]]) -> NicRow:
    """Return a new interface row in which `columns` override the defaults."""
    return {
        "id": service.new_id(),
        "server_id": "",
        "port_id": None,
        "network_id": network_id,
        "network_name": "",
        "mac": "",
        "mtu": 0,
        "requested": {},
        "addresses": [],
        "tag": None,
        "owns_port": True,
        "plugged": False,
        "position": 0,
        "created_us": service.now_us(),
        **columns,
    }


async def resolve_nics(
    db: Connection,
    service: Service,
    context: RequestContext,
    requested: Sequence[NetworkRequest] | None,
    group_names: list[str],
    *,
    project_id: str,
) -> list[NicRow]:
    """Return the requested interfaces for a server in the given project.

    If `requested` is None, use the project's only network, if it has one.

    Raises:
        Refused: The input is invalid, or a network is external (Forbidden).
        Conflict: The network is ambiguous, or a port is in use.
    """
    if requested is None:
        candidates = await service.networks.networks(db, context)
        if len(candidates) > 1:
            raise conflict(
                "Multiple possible networks found, use a Network ID to be more specific."
            )
        nic_rows = [
            nic_row(service, network.id, network_name=network.name, mtu=network.mtu)
            for network in candidates
        ]
    else:
        nic_rows = await _requested_nics(db, service, context, requested, project_id)
    group_ids: list[str] = []
    new_port_rows = [row for row in nic_rows if not row["port_id"]]
    if new_port_rows and group_names != ["default"]:
        try:
            group_ids = await service.networks.group_ids(db, context, group_names)
        except (NotFound, Conflict) as error:
            raise invalid(error.message) from None
    for position, row in enumerate(nic_rows):
        row["position"] = position
        if not row["port_id"]:
            creator_id = "" if is_admin(context) else context.identity.user_id
            row["requested"] = {**row["requested"], "group_ids": group_ids, "user_id": creator_id}
    return nic_rows


async def _requested_nics(
    db: Connection,
    service: Service,
    context: RequestContext,
    requested: Sequence[NetworkRequest],
    project_id: str,
) -> list[NicRow]:
    network_ids = [entry.network_id for entry in requested if entry.network_id]
    networks = await _get_usable_networks(db, service, context, network_ids)
    nic_rows: list[NicRow] = []
    for entry in requested:
        if entry.port_id:
            try:
                row = await port_row(db, service, context, entry.port_id, project_id)
            except NotFound as error:
                raise invalid(error.message) from None
            row["owns_port"] = entry.delete_on_termination
        elif entry.network_id:
            network = networks[entry.network_id]
            row = nic_row(service, network.id, network_name=network.name, mtu=network.mtu)
            row["requested"] = {"address": entry.fixed_ip} if entry.fixed_ip else {}
        else:
            raise invalid("Bad network format: missing 'uuid'")
        nic_rows.append(row | {"tag": entry.tag})
    ports = [row["port_id"] for row in nic_rows if row["port_id"]]
    if len(set(ports)) != len(ports):
        raise invalid("A port is specified more than once.")
    return nic_rows


async def _get_usable_networks(
    db: Connection, service: Service, context: RequestContext, ids: list[str]
) -> dict[str, Network]:
    for network_id in ids:
        if not UUID.fullmatch(network_id):
            raise invalid(
                f"Bad networks format: network uuid is not in proper format ({network_id[:80]})"
            )
    if not ids:
        return {}
    visible_networks = await service.networks.networks(db, context, ids)
    by_id = {network.id: network for network in visible_networks}
    for network_id in ids:
        if network_id not in by_id:
            raise invalid(f"Network {network_id} could not be found.")
        is_restricted = by_id[network_id].external and not by_id[network_id].shared
        if is_restricted and not context.is_allowed("network:attach_external_network"):
            raise forbidden(
                f"It is not allowed to create an interface on external network {network_id}"
            )
        if not by_id[network_id].subnet_ids:
            raise invalid(f"Network {network_id} requires a subnet in order to boot instances on.")
    return by_id


async def port_row(
    db: Connection, service: Service, context: RequestContext, port_id: str, project_id: str
) -> NicRow:
    """Return a new interface row that uses an existing port.

    The port must belong to the server's project, `project_id`. It is not enough that the caller can
    see the port, because network owners and administrators also see other projects' ports.

    Raises:
        Refused: The port is unusable, missing (NotFound) or in use (Conflict).
    """
    try:
        port = await service.networks.port(db, context, port_id)
    except NotFound:
        raise resource_not_found("Port id", port_id) from None
    if port.project_id != project_id:
        raise invalid(f"Port {port_id} not usable for instance.")
    _check_port_unused(port_id, port.device_id)
    if not port.addresses:
        raise invalid(f"Port {port_id} requires a FixedIP in order to be used.")
    network = await service.networks.network(db, port.network_id)
    row = nic_row(service, port.network_id, network_name=network.name, mtu=network.mtu)
    return {**row, "port_id": port.id, "mac": port.mac, "owns_port": False}


def _check_port_unused(port_id: str, device_id: str) -> None:
    if device_id:
        raise conflict(f"Port {port_id} is still in use.")
