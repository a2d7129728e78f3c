"""Resolution and validation of the networks and ports requested for a server."""

from __future__ import annotations

from typing import NamedTuple, Unpack

from computed.server_schemas import RequestedNetwork, RequestedNetworks
from computed.service import Service
from computed.tables.server import NicRow
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict
from core.api.fields import UUID
from core.api.visibility import is_admin
from core.errors import Conflict, NotFound
from core.sql.database import Connection
from core.sql.table import Partial
from networkd.port_api import Network


class Nics(NamedTuple):
    """Interface rows that are not yet assigned to a server.

    `allocate` is True if a network must be auto-allocated for the project.
    """

    rows: list[NicRow]
    allocate: bool = False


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
    call: ApiRequest,
    requested: RequestedNetworks | None,
    group_names: list[str],
    *,
    project_id: str,
) -> Nics:
    """Return the requested interfaces for a server in the given project.

    Raises:
        Fault: 400 for invalid input, 403 for a forbidden network, or 409 for an ambiguous network
            or a port in use.
    """
    if requested == "none":
        return Nics([])
    if not isinstance(requested, list) or not requested:
        if requested == [] and call.microversion >= (2, 37):
            return Nics([])
        candidates = await service.networks.networks(db, call)
        if len(candidates) > 1:
            raise conflict(
                "Multiple possible networks found, use a Network ID to be more specific."
            )
        nic_rows = [
            nic_row(service, network.id, network_name=network.name, mtu=network.mtu)
            for network in candidates
        ]
        if not nic_rows and requested == "auto":
            return Nics([], allocate=True)
    else:
        nic_rows = await _requested_nics(db, service, call, requested, project_id)
    group_ids: list[str] = []
    new_port_rows = [row for row in nic_rows if row["owns_port"]]
    if new_port_rows and group_names != ["default"]:
        try:
            group_ids = await service.networks.group_ids(db, call, group_names)
        except (NotFound, Conflict) as error:
            raise bad_request(error.message) from None
    for position, row in enumerate(nic_rows):
        row["position"] = position
        if row["owns_port"]:
            creator_id = "" if is_admin(call) else call.identity.user_id
            row["requested"] = {**row["requested"], "group_ids": group_ids, "user_id": creator_id}
    return Nics(nic_rows)


async def _requested_nics(
    db: Connection,
    service: Service,
    call: ApiRequest,
    requested: list[RequestedNetwork],
    project_id: str,
) -> list[NicRow]:
    networks = await _get_usable_networks(
        db, service, call, [str(entry["uuid"]) for entry in requested if entry.get("uuid")]
    )
    nic_rows: list[NicRow] = []
    for entry in requested:
        if (
            entry.get("tag") is not None
            and call.microversion < (2, 42)
            and call.microversion != (2, 32)
        ):
            raise bad_request("Additional properties are not allowed ('tag' was unexpected)")
        port_id = entry.get("port")
        if port_id:
            tag = entry.get("tag")
            nic_rows.append(await port_row(db, service, call, str(port_id), project_id, tag=tag))
            continue
        if not entry.get("uuid"):
            raise bad_request("Bad network format: missing 'uuid'")
        network = networks[str(entry["uuid"])]
        row = nic_row(
            service, network.id, network_name=network.name, mtu=network.mtu, tag=entry.get("tag")
        )
        if "fixed_ip" in entry:
            row["requested"] = {"address": entry["fixed_ip"]}
        nic_rows.append(row)
    ports = [row["port_id"] for row in nic_rows if row["port_id"]]
    if len(set(ports)) != len(ports):
        raise bad_request("A port is specified more than once.")
    return nic_rows


async def _get_usable_networks(
    db: Connection, service: Service, call: ApiRequest, ids: list[str]
) -> dict[str, Network]:
    for network_id in ids:
        if not UUID.fullmatch(network_id):
            raise bad_request(
                f"Bad networks format: network uuid is not in proper format ({network_id[:80]})"
            )
    if not ids:
        return {}
    visible_networks = await service.networks.networks(db, call, ids)
    by_id = {network.id: network for network in visible_networks}
    for network_id in ids:
        if network_id not in by_id:
            raise bad_request(f"Network {network_id} could not be found.")
        if by_id[network_id].external and not call.is_allowed("network:attach_external_network"):
            raise Fault(
                403, f"It is not allowed to create an interface on external network {network_id}"
            )
        if not by_id[network_id].subnet_ids:
            raise bad_request(
                f"Network {network_id} requires a subnet in order to boot instances on."
            )
    return by_id


async def port_row(
    db: Connection,
    service: Service,
    call: ApiRequest,
    port_id: str,
    project_id: str,
    *,
    tag: str | None = None,
) -> NicRow:
    """Return a new interface row that uses an existing port.

    The port must belong to the server's project, `project_id`. It is not enough that the caller can
    see the port, because network owners and administrators also see other projects' ports.

    Raises:
        Fault: 400 if the port is missing or unusable, or 409 if it is in use.
    """
    try:
        port = await service.networks.port(db, call, port_id)
    except NotFound:
        raise bad_request(f"Port id {port_id[:80]} could not be found.") from None
    if port.project_id != project_id:
        raise bad_request(f"Port {port_id} not usable for instance.")
    _check_port_unused(port_id, port.device_id)
    if not port.addresses:
        raise bad_request(f"Port {port_id} requires a FixedIP in order to be used.")
    network = await service.networks.network(db, port.network_id)
    row = nic_row(service, port.network_id, network_name=network.name, mtu=network.mtu, tag=tag)
    return {**row, "port_id": port.id, "mac": port.mac, "owns_port": False}


def _check_port_unused(port_id: str, device_id: str) -> None:
    if device_id:
        raise conflict(f"Port {port_id} is still in use.")


async def default_network(service: Service, call: ApiRequest) -> str:
    """Return the ID of the project's auto-allocated network, creating it if needed.

    Raises:
        Fault: 400 if the network cannot be allocated.
    """
    path = f"/network/v2.0/auto-allocated-topology/{call.identity.project_id}"
    status, body = await service.apps.request(call, "GET", path)
    if status != 200:
        raise bad_request(
            f"Unable to automatically allocate a network for project {call.identity.project_id}"
        )
    return str(body["auto_allocated_topology"]["id"])
