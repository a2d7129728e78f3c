"""The operations of the API on instances and backups.

Each function runs in the caller's `Database.shared_transaction`, after the caller has authorized
the request and validated its body. It checks states and quotas, and records the operation, which
`database.lifecycle.reconciler` completes. Errors are `Fault` with Trove's status (422 if the
instance is not ready), `OverQuota`, and the `Refused` errors of lower services.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from core.api.fault import Fault, bad_request, forbidden
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection, after_commit
from core.sql.table import Partial
from core.timestamps import SECOND_US, format_naive, format_seconds
from networkd.port_api import PortAPI
from ringstack.services.database import tables
from ringstack.services.database.lifecycle import records, resources
from ringstack.services.database.lifecycle.health import is_reporting, service_fault
from ringstack.services.database.service import Service
from ringstack.services.database.tables import (
    QUOTA,
    BackupRow,
    Catalog,
    DatabaseRow,
    InstanceRow,
    UserRow,
)
from ringstack.services.managed_guests.agent.database_state import Tombstone
from ringstack.services.managed_guests.contract import Guest, GuestImage

READY = ("ACTIVE", "RESTART_REQUIRED")
# The operations whose last step only waits for the engine, so that a remedy may replace them.
INTERRUPTIBLE = ("REBOOT", "RESIZE", "REBUILD", "UPGRADE", "DETACH")
RUNNING_BACKUP = ("NEW", "BUILDING")
DAY_US = 86_400 * SECOND_US
BACKUP_DEADLINE_US = DAY_US
HAND_OVER_DEADLINE_US = 300 * SECOND_US  # Short, because no instance accepts writes meanwhile.
MAX_REPLICAS = 5
MAX_TOMBSTONES = 200
NETWORK_QUOTA = replace(PortAPI.quota, translate=None)  # It raises OverQuota.


@dataclass(frozen=True, kw_only=True)
class NewInstance:
    """A create request whose flavor, image, network and configuration the caller has checked.

    Attributes:
        users: With sealed passwords. `instance_id` is ignored, as in `databases`. Both are added
            to those of `backup` or `source`.
        backup: The backup to restore.
        source: The instance to branch, to restore to `time_us`, or to replicate if `is_replica`.
    """

    project_id: str
    name: str
    image: GuestImage
    flavor_id: str
    ram_mb: int
    size_gb: int
    network_id: str
    subnet_id: str = ""
    address: str = ""
    volume_type: str = ""
    availability_zone: str = ""
    locality: str = ""
    is_public: bool = False
    allowed_cidrs: Sequence[str] = ()
    configuration_id: str = ""
    users: Sequence[UserRow] = ()
    databases: Sequence[DatabaseRow] = ()
    backup: BackupRow | None = None
    source: InstanceRow | None = None
    time_us: int | None = None
    is_replica: bool = False


def check_ready(row: InstanceRow, *also: str) -> None:
    """Raise a 422 Fault unless an instance is idle or has one of the statuses in `also`."""
    if row["status"] not in (*READY, *also):
        raise Fault(
            422,
            f"Instance {row['id']} is not currently available for an action to be performed "
            f"(status was {row['status']}).",
        )


def restore_window(row: InstanceRow, now_us: int) -> tuple[int, int] | None:
    """Return the earliest and latest time to which an instance can be restored, if any."""
    if not row["restorable_us"] or not row["history_s"] or row["status"] == "SHUTDOWN":
        return None
    return max(row["restorable_us"], now_us - row["history_s"] * SECOND_US), now_us


async def _origin(db: Connection, service: Service, new: NewInstance) -> tuple[Catalog, JsonObject]:
    """Return the inherited users and databases, and the source fields of the new volume."""
    origin = new.backup or new.source
    if origin is None:
        return {"users": [], "databases": [], "root_password": "", "was_root_enabled": False}, {}
    if origin["project_id"] != new.project_id:
        raise bad_request("The source must belong to the project of the new instance.")
    major_versions = {version.split(".")[0] for version in (origin["version"], new.image.version)}
    if origin["engine"] != new.image.engine or len(major_versions) > 1:
        raise bad_request(
            f"The source has the datastore {origin['engine']} {origin['version']}, which "
            f"{new.image.engine} {new.image.version} cannot read."
        )
    if new.size_gb < origin["size_gb"]:
        raise forbidden(f"The volume must have at least the source's {origin['size_gb']} GB.")
    if backup := new.backup:
        if backup["status"] != "COMPLETED":
            raise Fault(
                409, f"Unable to create instance because backup {backup['id']} is not completed."
            )
        key = "source_volid" if backup["storage_driver"] == "cinder" else "backup_id"
        return backup["catalog"], {key: backup["stored_id"]}
    source = new.source
    assert source is not None
    if not source["restorable_us"] or source["status"] == "SHUTDOWN":
        raise Fault(422, f"Instance {source['id']} has no data to copy ({source['status']}).")
    clone: JsonObject = {"source_volid": source["volume_id"]}
    if new.time_us is None:
        return await records.read_catalog(db, source), clone
    if (window := restore_window(source, service.now_us())) is None:
        raise bad_request(f"Instance {source['id']} keeps no history. Restore a backup instead.")
    if not window[0] <= new.time_us <= window[1]:
        earliest, latest = format_seconds(window[0] + SECOND_US - 1), format_seconds(window[1])
        raise bad_request(
            f"The time is outside the retention period of instance {source['id']}. "
            f"Choose a time from {earliest} to {latest}."
        )
    clone["metadata"] = {"ringstack:at": format_naive(new.time_us)}
    return await records.catalog_at(db, source["id"], new.time_us), clone


async def _check_primary(db: Connection, primary: InstanceRow, new: NewInstance) -> None:
    check_ready(primary, "BACKUP")
    if primary["replica_of"]:
        raise forbidden(f"Cannot create a replica of a replica {primary['id']}.")
    if new.users or new.databases or new.locality:
        raise bad_request("Cannot specify users, databases or locality when creating a replica.")
    if new.network_id != primary["network_id"]:
        raise bad_request("A replica must be on the network of its replication source.")
    if len(await records.replica_set(db, primary)) > MAX_REPLICAS:
        raise Fault(413, f"An instance can have at most {MAX_REPLICAS} replicas.")


def _new_password(service: Service, project_id: str) -> str:
    return service.seal(project_id, service.env.random_bytes(24).hex())


async def create_instance(db: Connection, service: Service, new: NewInstance) -> InstanceRow:
    """Create an empty instance, a restored instance, a branch or a replica, in status BUILD."""
    catalog, volume_source = await _origin(db, service, new)
    primary = new.source if new.is_replica else None
    if primary:
        await _check_primary(db, primary, new)
    amounts = {"instances": 1, "volumes": new.size_gb, "ram": new.ram_mb}
    await QUOTA.check(db, new.project_id, amounts)
    now_us, origin = service.now_us(), new.backup or new.source
    row: InstanceRow = {
        "id": service.new_id(),
        "project_id": new.project_id,
        "name": new.name,
        "status": "BUILD",
        "step": "reserve_slot" if primary else "create_volume",
        "deadline_us": now_us + (DAY_US if new.backup else records.STEP_DEADLINE_S * SECOND_US),
        "target": {"source_id": new.source["id"] if new.source else "", "is_empty": not origin},
        "fault": "",
        "fault_us": 0,
        "engine": new.image.engine,
        "version": new.image.version,
        "image_id": new.image.id,
        "flavor_id": new.flavor_id,
        "ram_mb": new.ram_mb,
        "size_gb": new.size_gb,
        "volume_type": new.volume_type or (origin["volume_type"] if origin else ""),
        "volume_id": "",
        "server_id": "",
        "network_id": new.network_id,
        "subnet_id": new.subnet_id,
        "address": new.address,
        "availability_zone": new.availability_zone,
        "locality": primary["locality"] if primary else new.locality,
        "server_group_id": primary["server_group_id"] if primary else "",
        "is_public": False,
        "allowed_cidrs": [],
        "floating_ip_id": "",
        "public_address": "",
        "configuration_id": new.configuration_id,
        "replica_of": primary["id"] if primary else "",
        "is_fenced": False,
        "restart_count": 0,
        "root_password": "",
        "was_root_enabled": False,
        # The engine skips those that had run before the volume was copied.
        "tombstones": [] if primary else catalog.get("tombstones", []),
        "tombstone_position": -1,
        "replication_password": (
            primary["replication_password"] if primary else _new_password(service, new.project_id)
        ),
        "tls": "",
        "tls_addresses": [],
        "tls_us": 0,
        "restorable_us": 0,
        "history_s": service.settings.history_s,
        "history_bytes": 0,
        "backup_time": "",
        "backup_retention_days": 0,
        "next_backup_us": 0,
        "sent_digest": "",
        "created_us": now_us,
        "updated_us": now_us,
    }
    if new.locality:
        body = {"server_group": {"name": f"database-{row['id']}", "policies": [new.locality]}}
        response = await service.guests.request(db, "POST", resources.SERVER_GROUPS, body)
        row["server_group_id"] = response["server_group"]["id"]
    await rows.insert(db, tables.instance, row)
    users = {user["name"]: user for user in (*catalog["users"], *new.users)}
    databases = {entry["name"]: entry for entry in (*new.databases, *catalog["databases"])}
    catalog = {**catalog, "users": [*users.values()], "databases": [*databases.values()]}
    await records.write_catalog(db, service, row, catalog)
    await set_access(db, service, row, is_public=new.is_public, allowed_cidrs=new.allowed_cidrs)
    if not primary:
        volume_id = await resources.create_volume(db, service, row, volume_source)
        await records.update(db, service, row, {"volume_id": volume_id})
    return row


async def _begin(
    db: Connection, service: Service, row: InstanceRow, status: str, step: str, **target: object
) -> None:
    await records.update(
        db, service, row, records.step_columns(service.now_us(), status, step, target)
    )


async def delete_instance(db: Connection, service: Service, row: InstanceRow) -> None:
    """Start deleting an instance in any state. It must have no replicas."""
    replicas = await rows.filter_by(db, tables.instance, replica_of=row["id"])
    if any(replica["status"] != "SHUTDOWN" for replica in replicas):
        raise forbidden(f"Detach replicas before deleting replica source {row['id']}.")
    await records.update(db, service, row, {"configuration_id": ""})
    await _begin(db, service, row, "SHUTDOWN", "delete")


async def update_instance(
    db: Connection, service: Service, row: InstanceRow, changes: Partial[InstanceRow]
) -> None:
    """Change `name` or `configuration_id`. Call it without changes if the group's values change."""
    await records.update(db, service, row, changes)


async def catalog_changed(
    db: Connection, service: Service, row: InstanceRow, tombstones: Sequence[Tombstone] = ()
) -> None:
    """Record a change of the user or database rows, or of the root columns, of an instance.

    Raises:
        Fault: 422 if the instance is not ready or is a replica. The transaction then rolls back.
    """
    check_ready(row, "BACKUP")
    if row["replica_of"]:
        raise Fault(422, f"Instance {row['id']} is a replica. Change its replication source.")
    row = await rows.by_id(db, tables.instance, row["id"]) or row
    if len(row["tombstones"]) + len(tombstones) > MAX_TOMBSTONES:
        raise Fault(
            422,
            f"Instance {row['id']} or one of its replicas has not applied the earlier deletions. "
            "Retry later, or delete a failed replica.",
        )
    if tombstones:
        pending = [*row["tombstones"], *tombstones]
        await records.update(db, service, row, {"tombstones": pending, "tombstone_position": -1})
    catalog = await records.read_catalog(db, row)
    for member in await records.replica_set(db, row):
        await records.write_catalog(db, service, member, catalog)


async def set_access(
    db: Connection,
    service: Service,
    row: InstanceRow,
    *,
    is_public: bool,
    allowed_cidrs: Sequence[str],
) -> None:
    """Set the clients' address ranges, and allocate or release the floating IP."""
    changes: Partial[InstanceRow] = {"is_public": is_public, "allowed_cidrs": [*allowed_cidrs]}
    if is_public and not row["floating_ip_id"]:
        if row["status"] == "SHUTDOWN":
            check_ready(row)
        # The address belongs to the service project, which has no quota.
        in_project = tables.instance.c.project_id == row["project_id"]
        count = await rows.count(db, tables.instance, in_project, tables.instance.c.is_public)
        await NETWORK_QUOTA.check(db, row["project_id"], {"floatingip": count + 1})
        floating_ip = await resources.allocate_floating_ip(db, service, row["network_id"])
        changes["floating_ip_id"] = floating_ip["id"]
        changes["public_address"] = floating_ip["floating_ip_address"]
    elif not is_public:
        await resources.delete(db, service, resources.FLOATING_IPS, row["floating_ip_id"])
        changes["floating_ip_id"] = changes["public_address"] = ""
    await records.update(db, service, row, changes)


def next_backup_us(backup_time: str, now_us: int) -> int:
    """Return the first time after `now_us` at which it is `backup_time` (`HH:MM`) in UTC."""
    hours, minutes = map(int, backup_time.split(":"))
    offset_us = (hours * 60 + minutes) * 60 * SECOND_US
    return ((now_us - offset_us) // DAY_US + 1) * DAY_US + offset_us


async def set_backup_schedule(
    db: Connection, service: Service, row: InstanceRow, backup_time: str, retention_days: int
) -> None:
    """Schedule a daily backup at `HH:MM` UTC, or none for "". The caller bounds the retention."""
    changes: Partial[InstanceRow] = {
        "backup_time": backup_time,
        "backup_retention_days": retention_days,
        "next_backup_us": next_backup_us(backup_time, service.now_us()) if backup_time else 0,
    }
    await records.update(db, service, row, changes)


async def _guest(db: Connection, service: Service, row: InstanceRow, *also: str) -> Guest:
    """Return the guest of an instance that is ready, or that has a status in `also`.

    For `also`, an operation that waits for a failed engine counts as ERROR.
    """
    guest = (await service.guests.get(db, [row["id"]])).get(row["id"])
    has_failed = guest and service_fault(guest, row["size_gb"], service.now_us())
    may_interrupt = has_failed and "ERROR" in also and row["step"] == "settle"
    check_ready(row, *also, *(INTERRUPTIBLE if may_interrupt else ()))
    if guest is None or row["is_fenced"] or not row["restorable_us"]:
        raise Fault(422, f"Instance {row['id']} failed to build or was ejected. Delete it.")
    return guest


async def restart(db: Connection, service: Service, row: InstanceRow) -> None:
    """Restart the engine, which applies all pending settings."""
    await _guest(db, service, row, "ERROR")
    await records.update(db, service, row, {"restart_count": row["restart_count"] + 1})
    await _begin(db, service, row, "REBOOT", "settle")


async def reboot(db: Connection, service: Service, row: InstanceRow) -> None:
    """Reboot the server. If the engine is unresponsive or already restarting, reset the power."""
    guest = await _guest(db, service, row, "ERROR", "REBOOT")
    responds = is_reporting(guest, service.now_us()) and guest.observed.get("healthy") is True
    context, hard = await service.guests.context(db), not responds or row["status"] == "REBOOT"
    await service.servers.reboot(db, context, guest.server_id, hard=hard)
    await _begin(db, service, row, "REBOOT", "replace_server", boot_id=guest.boot_id)


async def resize_flavor(
    db: Connection, service: Service, row: InstanceRow, flavor_id: str, ram_mb: int
) -> None:
    """Move an instance to another flavor, which the caller has checked."""
    guest = await _guest(db, service, row, "ERROR")
    if flavor_id == row["flavor_id"]:
        raise bad_request(
            f"The new flavor id must be different than the current flavor id of '{flavor_id}'."
        )
    await QUOTA.check(db, row["project_id"], {"ram": ram_mb - row["ram_mb"]})
    context = await service.guests.context(db)
    await service.servers.resize(
        db, context, guest.server_id, flavor_id, start=True, keep_root_size=True
    )
    target = {"boot_id": guest.boot_id, "flavor_id": flavor_id, "ram_mb": ram_mb}
    await _begin(db, service, row, "RESIZE", "replace_server", **target)


async def resize_volume(db: Connection, service: Service, row: InstanceRow, size_gb: int) -> None:
    """Extend the volume and file system of an instance. As in Trove, its replicas grow too."""
    if size_gb <= row["size_gb"]:
        raise bad_request(
            f"The new volume 'size' must be larger than the current volume size of "
            f"'{row['size_gb']}'."
        )
    for member in row, *await rows.filter_by(db, tables.instance, replica_of=row["id"]):
        has_failed_to_build = not (member["step"] or member["restorable_us"])
        is_skipped = member is not row and (has_failed_to_build or member["status"] == "SHUTDOWN")
        if member["size_gb"] < size_gb and not is_skipped:
            await _guest(db, service, member, "ERROR")  # A full volume may be the error's cause.
            await QUOTA.check(db, row["project_id"], {"volumes": size_gb - member["size_gb"]})
            context = await service.guests.context(db)
            await service.volumes.extend(db, context, member["volume_id"], size_gb)
            await _begin(db, service, member, "RESIZE", "extend_volume", size_gb=size_gb)


async def rebuild(
    db: Connection, service: Service, row: InstanceRow, image: GuestImage, status: str = "REBUILD"
) -> None:
    """Replace the server's root disk and keep the data. For an upgrade, `status` is UPGRADE."""
    guest = await _guest(db, service, row, "ERROR")
    # MariaDB's release series has two components, and PostgreSQL's has one.
    series = {version.rpartition(".")[0] for version in (row["version"], image.version)}
    if image.engine != row["engine"] or len(series) > 1:
        raise bad_request(
            f"Cannot change {row['engine']} {row['version']} to {image.engine} {image.version}: "
            "only minor upgrades are supported."
        )
    path, body = f"/compute/v2.1/servers/{guest.server_id}/action", {"imageRef": image.id}
    await service.guests.request(db, "POST", path, {"rebuild": body})
    target = {"boot_id": guest.boot_id, "image_id": image.id, "version": image.version}
    await _begin(db, service, row, status, "replace_server", **target)


async def reset_status(db: Connection, service: Service, row: InstanceRow) -> None:
    """Abandon the operation in progress, except a deletion, and set the status to ERROR.

    An instance that has been ACTIVE returns to that status as soon as its engine is healthy.
    """
    if row["step"] not in {"", "delete"}:
        await records.update(db, service, row, {"deadline_us": 0})
    if row["step"] != "delete":
        await records.update(db, service, row, {"status": "ERROR"})


async def detach_replica(db: Connection, service: Service, row: InstanceRow) -> None:
    """Turn a replica into an independent, writable instance."""
    if not row["replica_of"]:
        raise bad_request(f"Instance {row['id']} is not a replica.")
    await _guest(db, service, row, "ERROR")
    password = _new_password(service, row["project_id"])
    tombstones = (await records.read_catalog(db, row))["tombstones"]
    await records.update(db, service, row, {"replica_of": "", "tombstones": tombstones})
    await records.update(db, service, row, {"replication_password": password})
    await _begin(db, service, row, "DETACH", "settle")


async def _hold_replicas(
    db: Connection, service: Service, primary: InstanceRow, status: str
) -> list[InstanceRow]:
    """Give a primary's working replicas a status that excludes other operations."""
    working = []
    for replica in await rows.filter_by(db, tables.instance, replica_of=primary["id"]):
        check_ready(replica, "ERROR", "SHUTDOWN")
        if replica["restorable_us"] and replica["status"] != "SHUTDOWN":
            had_failed = replica["fault"].startswith(records.REPLICATION_FAULT)
            await _begin(db, service, replica, status, "await_primary", had_failed=had_failed)
            working.append(replica)
    return working


async def promote(db: Connection, service: Service, row: InstanceRow) -> None:
    """Swap the roles of a replica and its primary without losing a commit."""
    primary = await rows.by_id(db, tables.instance, row["replica_of"])
    if primary is None:
        raise bad_request(f"Instance {row['id']} is not a replica.")
    for member in row, primary:
        guest = await _guest(db, service, member)
        if not is_reporting(guest, service.now_us()):
            raise Fault(422, f"Instance {member['id']} does not respond. Eject a failed source.")
        if member is row and guest.observed.get("replication") != "streaming":
            raise Fault(422, f"Replica {row['id']} is not connected to its source. Retry later.")
    await _hold_replicas(db, service, primary, "PROMOTE")
    await _begin(db, service, primary, "PROMOTE", "hand_over", successor_id=row["id"])
    deadline_us = service.now_us() + HAND_OVER_DEADLINE_US
    await records.update(db, service, primary, {"is_fenced": True, "deadline_us": deadline_us})


async def eject(db: Connection, service: Service, row: InstanceRow) -> None:
    """Stop a failed primary's server, and then promote its most advanced replica."""
    if not await rows.first_by(db, tables.instance, replica_of=row["id"]):
        raise bad_request(f"Instance {row['id']} is not a replica source.")
    guest = await _guest(db, service, row, "ERROR")
    if not service_fault(guest, row["size_gb"], service.now_us()):
        raise bad_request(
            f"Replica Source {row['id']} cannot be ejected as it has a current heartbeat"
        )
    if not await _hold_replicas(db, service, row, "EJECT"):
        raise Fault(422, f"Instance {row['id']} has no working replica.")
    await records.update(db, service, row, {"is_fenced": True})
    await _begin(db, service, row, "EJECT", "stop_server")


async def create_backup(  # noqa: PLR0913
    db: Connection,
    service: Service,
    row: InstanceRow,
    name: str,
    *,
    description: str = "",
    incremental: bool = False,
    parent_id: str = "",
    storage_driver: str = "swift",
    is_scheduled: bool = False,
) -> BackupRow:
    """Start a backup of an instance's current data.

    An incremental backup is based on the instance's latest backup, and is full if there is none.
    `parent_id` must name that backup. The `storage_driver` `cinder` creates a copy-on-write clone.
    """
    check_ready(row)
    backups = await rows.filter_by(db, tables.backup, instance_id=row["id"])
    is_clone = storage_driver == "cinder"
    if any(backup["status"] in RUNNING_BACKUP for backup in backups):
        raise Fault(422, f"Instance {row['id']} already has a backup in progress.")
    if is_clone and (incremental or parent_id):
        raise bad_request("A backup with the storage driver cinder cannot be incremental.")
    bases = [b for b in backups if (b["status"], b["storage_driver"]) == ("COMPLETED", "swift")]
    latest_id = max(bases, key=lambda base: base["created_us"])["id"] if bases else ""
    if parent_id and parent_id != latest_id:
        raise bad_request(f"Backup {parent_id} is not the instance's latest completed backup.")
    if not is_scheduled or await tables.free_scheduled_backups(db, row["project_id"]) <= 0:
        await QUOTA.check(db, row["project_id"], {"backups": 1})
    now_us = service.now_us()
    backup: BackupRow = {
        "id": service.new_id(),
        "project_id": row["project_id"],
        "instance_id": row["id"],
        "name": name,
        "description": description,
        "status": "NEW",
        "fault": "",
        "storage_driver": storage_driver,
        "parent_id": latest_id if incremental or parent_id else "",
        "is_scheduled": is_scheduled,
        "expires_us": now_us + row["backup_retention_days"] * DAY_US if is_scheduled else 0,
        "engine": row["engine"],
        "version": row["version"],
        "size_gb": row["size_gb"],
        "volume_type": row["volume_type"],
        "catalog": await records.read_catalog(db, row),
        "snapshot_id": "",
        "stored_id": "",
        "deadline_us": now_us + BACKUP_DEADLINE_US,
        "created_us": now_us,
        "updated_us": now_us,
    }
    if is_clone:
        source = {"source_volid": row["volume_id"]}
        backup["stored_id"] = await resources.create_volume(db, service, backup, source)
        backup["status"] = "BUILDING"
    else:
        # A backup of the volume itself would block branches and resizes until it ends.
        context = await service.guests.context(db)
        snapshot = await service.volumes.snapshot_create(
            db, context, row["volume_id"], backup["id"]
        )
        backup["snapshot_id"] = snapshot.id
    await rows.insert(db, tables.backup, backup)
    await records.update(db, service, row, {} if is_scheduled else {"status": "BACKUP"})
    return backup


async def delete_backup(db: Connection, service: Service, backup: BackupRow) -> None:
    """Start deleting a backup and its incremental backups, unless one of them is running."""
    family = [backup]
    for member in family:
        if member["status"] in RUNNING_BACKUP:
            raise Fault(422, f"Backup {member['id']} cannot be deleted because it is running.")
        family.extend(await rows.filter_by(db, tables.backup, parent_id=member["id"]))
        await rows.update(db, tables.backup, member["id"], {"status": "DELETING"})
    after_commit(db, "database backups", service.wake)


async def delete_project_data(service: Service, db: Connection, project_id: str) -> None:
    """Start deleting a project's instances and backups, and delete its other rows."""
    for row in await rows.filter_by(db, tables.instance, project_id=project_id):
        await _begin(db, service, row, "SHUTDOWN", "delete")
    is_backup = tables.backup.c.project_id == project_id
    await rows.update_where(db, tables.backup, {"status": "DELETING"}, is_backup)
    await rows.delete(db, tables.configuration, tables.configuration.c.project_id == project_id)
    await QUOTA.reset(db, project_id)
