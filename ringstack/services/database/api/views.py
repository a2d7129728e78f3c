"""The representations of instances and backups."""

from __future__ import annotations

from collections.abc import Sequence

from core.api.call import ApiRequest
from core.api.visibility import is_admin
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.timestamps import SECOND_US, TimeFormat, format_seconds
from ringstack.services.database import tables
from ringstack.services.database.api.common import links
from ringstack.services.database.api.offerings import stable_id
from ringstack.services.database.datastores import DATASTORES, GIB
from ringstack.services.database.lifecycle import operations
from ringstack.services.database.lifecycle.health import is_reporting, observed_state, service_fault
from ringstack.services.database.service import Service
from ringstack.services.database.tables import BackupRow, InstanceRow
from ringstack.services.managed_guests.contract import Guest

format_time = TimeFormat("seconds")  # Gophercloud rejects a zone.


async def instance_views(
    db: Connection,
    service: Service,
    call: ApiRequest,
    instances: Sequence[InstanceRow],
    *,
    detailed: bool = True,
) -> list[JsonObject]:
    """Return the views of instances. A key for an absent relation is omitted, as in Trove."""
    ids, now_us, views = [row["id"] for row in instances], service.now_us(), []
    guests = await service.guests.get(db, ids)
    replicas = await rows.filter_in(db, tables.instance, "replica_of", ids, "created_us")
    group_ids = {row["configuration_id"] for row in instances}
    groups = {g["id"]: g for g in await rows.filter_in(db, tables.configuration, "id", group_ids)}

    def reference(collection: str, resource_id: str) -> JsonObject:
        return {"id": resource_id, "links": links(call, collection, resource_id)}

    for row in instances:
        guest, group = guests.get(row["id"]), groups.get(row["configuration_id"])
        outage = service_fault(guest, row["size_gb"], now_us) if guest else ""
        view = reference("instances", row["id"]) | _summary(row, guest, outage, now_us)
        fault, fault_us = row["fault"], row["fault_us"]
        if outage and guest and row["restorable_us"] and not (row["step"] or row["is_fenced"]):
            view["status"] = "ERROR"
            fault, fault_us = f"{outage} {fault}".strip(), max(guest.reported_us, fault_us)
        view["flavor"] = reference("flavors", row["flavor_id"])
        optional: JsonObject = {
            "replica_of": row["replica_of"] and reference("instances", row["replica_of"]),
            "replicas": [
                reference("instances", replica["id"])
                for replica in replicas
                if replica["replica_of"] == row["id"]
            ],
        }
        if detailed:
            view |= _details(row, guest, now_us)
            # A fault can quote the guest, and clients print it to a terminal.
            message = "".join(char if char.isprintable() else " " for char in fault)
            created = format_time(fault_us)
            optional["fault"] = fault and {"message": message, "created": created, "details": ""}
            optional["locality"] = row["locality"]
            if group:
                view["configuration"] = reference("configurations", group["id"])
                view["configuration"]["name"] = group["name"]
        if is_admin(call):
            view |= {"tenant_id": row["project_id"], "server_id": row["server_id"] or None}
            view["volume_id"] = row["volume_id"] or None
        views.append(view | {key: value for key, value in optional.items() if value})
    return views


def _summary(row: InstanceRow, guest: Guest | None, outage: str, now_us: int) -> JsonObject:
    operating_status = "UNKNOWN"
    if is_reporting(guest, now_us):
        failing = "RUNNING" if observed_state(guest).get("healthy") else "SHUTDOWN"
        operating_status = failing if outage else "HEALTHY"
    version = row["version"]
    view: JsonObject = {
        "name": row["name"],
        "status": row["status"],
        "operating_status": operating_status,
        "datastore": {"type": row["engine"], "version": version, "version_number": version},
        "volume": {"size": row["size_gb"]},
        "access": {"is_public": row["is_public"], "allowed_cidrs": row["allowed_cidrs"]},
    }
    addresses = [
        {"address": address, "type": "private", "network": row["network_id"]}
        for address in (guest.addresses if guest else ())
    ]
    if addresses and row["public_address"]:
        addresses.append({"address": row["public_address"], "type": "public"})
    if addresses:
        view |= {"addresses": addresses, "ip": [entry["address"] for entry in addresses]}
    return view


def _details(row: InstanceRow, guest: Guest | None, now_us: int) -> JsonObject:
    schedule = {"time": row["backup_time"], "retention_days": row["backup_retention_days"]}
    view: JsonObject = {
        "created": format_time(row["created_us"]),
        "updated": format_time(row["updated_us"]),
        "port": DATASTORES[row["engine"]].port,
        "backup_schedule": schedule if row["backup_time"] else None,
        "restore_window": None,
        "history_bytes": row["history_bytes"],
    }
    if window := operations.restore_window(row, now_us):
        earliest = format_seconds(window[0] + SECOND_US - 1)  # Rounded into the window.
        view["restore_window"] = {"earliest": earliest, "latest": format_seconds(window[1])}
    if (used_bytes := observed_state(guest).get("volume_used_bytes")) is not None:
        used_gb = min(max(used_bytes, 0), row["size_gb"] * GIB) / GIB
        view["volume"] = {"size": row["size_gb"], "used": round(used_gb, 2)}
    return view


def backup_view(row: BackupRow) -> JsonObject:
    """Return the view of a backup. Its `size` is that of the volume that a restore needs."""
    version_id = stable_id(row["engine"], row["version"])
    view: JsonObject = {
        "id": row["id"],
        "name": row["name"],
        "description": row["description"] or None,
        "instance_id": row["instance_id"],
        "project_id": row["project_id"],
        "parent_id": row["parent_id"] or None,
        "status": row["status"],
        "size": float(row["size_gb"]),
        "locationRef": None,
        "storage_driver": row["storage_driver"],
        "datastore": {"type": row["engine"], "version": row["version"], "version_id": version_id},
        "created": format_time(row["created_us"]),
        "updated": format_time(row["updated_us"]),
    }
    return view | ({"fault": {"message": row["fault"]}} if row["fault"] else {})
