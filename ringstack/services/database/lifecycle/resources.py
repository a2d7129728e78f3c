"""The volumes, floating IPs and server groups that instances have in the service project."""

from __future__ import annotations

from contextlib import suppress

from blockd.read_model import (
    VolumeTypeRow,
    default_volume_type,
    may_use_volume_type,
    volume_type_named,
)
from core.api.fault import bad_request
from core.errors import NotFound
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from networkd.read_model import port, router
from ringstack.services.database.service import Service
from ringstack.services.database.tables import BackupRow, InstanceRow

VOLUME_API = "/volume/v3"
FLOATING_IPS = "/network/v2.0/floatingips"
SERVER_GROUPS = "/compute/v2.1/os-server-groups"


async def find_volume_type(db: Connection, project_id: str, name: str) -> VolumeTypeRow:
    """Return a volume type that a project may use, its default for "", or raise Fault 400."""
    base = await (volume_type_named(db, name) if name else default_volume_type(db, project_id))
    if base is None or not await may_use_volume_type(db, base, project_id):
        raise bad_request(f"Volume type {name} could not be found.")
    return base


async def _type_with_history(db: Connection, service: Service, project_id: str, name: str) -> str:
    """Return the private copy of a project's volume type that has the retention period."""
    base = await find_volume_type(db, project_id, name)
    history_s = service.settings.history_s
    private_name = f"database-{history_s}s-{base['id']}"
    if await volume_type_named(db, private_name) is None:
        body = {
            "name": private_name,
            "description": f"The type {base['name']} with history, for database instances.",
            "os-volume-type-access:is_public": False,
            "extra_specs": {**base["extra_specs"], "ringstack:retention_s": str(history_s)},
        }
        send = service.guests.request
        response = await send(db, "POST", f"{VOLUME_API}/types", {"volume_type": body})
        type_id = response["volume_type"]["id"]
        if base["encryption"]:
            encryption = {k: v for k, v in base["encryption"].items() if k != "encryption_id"}
            path = f"{VOLUME_API}/types/{type_id}/encryption"
            await send(db, "POST", path, {"encryption": encryption})
        if qos_id := base["qos_id"]:
            path = f"{VOLUME_API}/qos-specs/{qos_id}/associate?vol_type_id={type_id}"
            await send(db, "GET", path)
    return private_name


async def create_volume(
    db: Connection, service: Service, owner: InstanceRow | BackupRow, source: JsonObject
) -> str:
    """Create a volume and return its ID. `source` has further fields of Cinder's request."""
    type_name = await _type_with_history(db, service, owner["project_id"], owner["volume_type"])
    body = {"name": f"database-{owner['id']}", "size": owner["size_gb"], "volume_type": type_name}
    response = await service.guests.request(
        db, "POST", f"{VOLUME_API}/volumes", {"volume": body | source}, version="volume 3.47"
    )
    return str(response["volume"]["id"])


async def external_network_id(db: Connection, network_id: str) -> str:
    """Return the external network of a network's router, or raise a 400 Fault."""
    for interface in await rows.filter_by(db, port, network_id=network_id):
        router_row = await rows.by_id(db, router, interface["device_id"])
        if router_row and (external_id := router_row["gateway_network_id"]):
            return external_id
    raise bad_request(
        f"Public access needs a router with an external gateway on network {network_id}."
    )


async def allocate_floating_ip(db: Connection, service: Service, network_id: str) -> JsonObject:
    """Create a floating IP that can be associated with a port on a network."""
    body = {"floating_network_id": await external_network_id(db, network_id)}
    response = await service.guests.request(db, "POST", FLOATING_IPS, {"floatingip": body})
    return dict(response["floatingip"])


async def associate(
    db: Connection, service: Service, floating_ip_id: str, port_id: str | None
) -> None:
    """Associate a floating IP with a port, or with none."""
    body = {"floatingip": {"port_id": port_id}}
    await service.guests.request(db, "PUT", f"{FLOATING_IPS}/{floating_ip_id}", body)


async def delete(db: Connection, service: Service, collection: str, resource_id: str) -> None:
    """Delete a resource, unless the ID is empty or the resource is already gone."""
    if resource_id:
        with suppress(NotFound):
            await service.guests.request(db, "DELETE", f"{collection}/{resource_id}")
