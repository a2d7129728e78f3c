"""The tables of the database service, with its quota."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.quota import UNLIMITED, Quota, quota_table
from core.sql.table import Id, Indexed, Name, Text, column, define_table, new_metadata, reference
from ringstack.services.database.datastores import GIB
from ringstack.services.managed_guests.agent.database_state import Tombstone

InstanceKey = Annotated[str, reference("database_instance.id", primary_key=True)]
NameKey = Annotated[Name, column(primary_key=True)]


class InstanceRow(TypedDict):
    """A database instance. Its managed guest has the same ID. An absent reference is "".

    Attributes:
        status: Trove's status, as the API shows it.
        step: The current step of the operation in progress (`database.lifecycle.plan`), or "".
        deadline_us: The time at which `step` fails.
        target: The parameters of the operation in progress.
        fault: The reason why the last operation failed, or "".
        volume_type: The name that the user requested, or "".
        allowed_cidrs: The clients' address ranges. An empty list allows every address.
        replica_of: The ID of the primary.
        is_fenced: True if the engine must not accept writes although it is not a replica.
        restart_count: The number of requested restarts.
        root_password: Sealed. It is "" while the root user is disabled.
        was_root_enabled: Trove's `rootEnabled`, which stays true after the user is disabled.
        tombstones: The deletions and renamings that the agent, or a replica, has not applied yet.
            A replica has none of its own.
        tombstone_position: A log position that includes `tombstones`, or -1 until they have run.
        replication_password: Sealed, and shared by a primary and its replicas.
        tls: The sealed key and certificate, which are valid for `tls_addresses`.
        restorable_us: The start of the instance's history, or 0 until it is first ACTIVE.
        history_s: The retention period of the volume.
        history_bytes: The last measured size of the volume's history.
        backup_time: The time of the daily backup (`HH:MM`, UTC), or "" for none.
        sent_digest: The digest of the guest's current desired state and ingress rules.
    """

    id: Id
    project_id: Indexed
    name: Name
    status: str
    step: str
    deadline_us: int
    target: JsonObject
    fault: Text
    fault_us: int
    engine: str
    version: str
    image_id: str
    flavor_id: Name
    ram_mb: int
    size_gb: int
    volume_type: Name
    volume_id: Indexed
    server_id: Indexed
    network_id: str
    subnet_id: str
    address: str
    availability_zone: Name
    locality: str
    server_group_id: str
    is_public: bool
    allowed_cidrs: list[str]
    floating_ip_id: Indexed
    public_address: str
    configuration_id: Indexed
    replica_of: Indexed
    is_fenced: bool
    restart_count: int
    root_password: Text
    was_root_enabled: bool
    tombstones: list[Tombstone]
    tombstone_position: int
    replication_password: Text
    tls: Text
    tls_addresses: list[str]
    tls_us: int
    restorable_us: int
    history_s: int
    history_bytes: int
    backup_time: str
    backup_retention_days: int
    next_backup_us: int
    sent_digest: str
    created_us: int
    updated_us: int


class DatabaseRow(TypedDict):
    """A database of an instance. An empty character set or collation is the engine's default."""

    instance_id: InstanceKey
    name: NameKey
    character_set: str
    collate: str


class UserRow(TypedDict):
    """A user of an instance, with a sealed password and the names of the granted databases.

    Attributes:
        grant_ids: The ID of the latest request that granted a database, by database name.
    """

    instance_id: InstanceKey
    name: NameKey
    host: Name
    password: Text
    databases: list[str]
    grant_ids: dict[str, str]


class Catalog(TypedDict):
    """The users and databases of an instance at one time.

    A catalog that an older release stored lacks `tombstones`, and its users lack `grant_ids`.

    Attributes:
        tombstones: The deletions that a copy of the volume from that time may lack.
    """

    users: list[UserRow]
    databases: list[DatabaseRow]
    root_password: str
    was_root_enabled: bool
    tombstones: NotRequired[list[Tombstone]]


class HistoryRow(TypedDict):
    """The catalog that an instance had from `since_us` until the time of its next row."""

    instance_id: InstanceKey
    since_us: Annotated[int, column(primary_key=True)]
    catalog: Catalog


class BackupRow(TypedDict):
    """A backup, which outlives its instance.

    Attributes:
        status: NEW, BUILDING, COMPLETED, FAILED or DELETING. The API hides DELETING backups.
        storage_driver: `swift` for a Block Storage backup, or `cinder` for a copy-on-write clone.
        parent_id: The base of an incremental backup, or "".
        expires_us: The end of a scheduled backup's retention.
        snapshot_id: The temporary snapshot from which a Block Storage backup is read.
        stored_id: The ID of the Block Storage backup or of the clone.
    """

    id: Id
    project_id: Indexed
    instance_id: Indexed
    name: Name
    description: Text
    status: Indexed
    fault: Text
    storage_driver: str
    parent_id: Indexed
    is_scheduled: bool
    expires_us: int
    engine: str
    version: str
    size_gb: int
    volume_type: Name
    catalog: Catalog
    snapshot_id: str
    stored_id: Indexed
    deadline_us: int
    created_us: int
    updated_us: int


class ConfigurationRow(TypedDict):
    """A configuration group with validated engine settings."""

    id: Id
    project_id: Indexed
    name: Name
    description: Text
    engine: str
    version: str
    settings: JsonObject
    created_us: int
    updated_us: int


metadata = new_metadata()
instance = define_table("database_instance", metadata, InstanceRow)
database = define_table("database_database", metadata, DatabaseRow)
user = define_table("database_user", metadata, UserRow)
history = define_table("database_history", metadata, HistoryRow)
backup = define_table("database_backup", metadata, BackupRow)
configuration = define_table("database_configuration", metadata, ConfigurationRow)
limits = quota_table("database_quota", metadata)
# The columns of `instance` that name billable resources, with their kinds in usage records.
BILLED_KINDS = {"server_id": "server", "volume_id": "volume", "floating_ip_id": "floating_ip"}
# A daily schedule with the longest retention period has this many backups at its peak.
SCHEDULED_BACKUPS_PER_INSTANCE = 36


async def _count_backups(db: Connection, project_id: str, condition: rows.Condition) -> int:
    exists = backup.c.project_id == project_id, backup.c.status != "DELETING"
    return await rows.count(db, backup, *exists, condition)


async def free_scheduled_backups(db: Connection, project_id: str) -> int:
    """Return how many more scheduled backups are exempt from a project's quota, or the excess < 0.

    The retention period alone is no bound, because a client can move the schedule every minute.
    """
    instance_count = await rows.count(db, instance, instance.c.project_id == project_id)
    scheduled_count = await _count_backups(db, project_id, backup.c.is_scheduled)
    return instance_count * SCHEDULED_BACKUPS_PER_INSTANCE - scheduled_count


async def _usage(db: Connection, project_id: str, _user_id: str) -> dict[str, int]:
    instances = await rows.filter_by(db, instance, project_id=project_id)
    manual_count = await _count_backups(db, project_id, ~backup.c.is_scheduled)
    is_configuration = configuration.c.project_id == project_id
    return {
        "instances": len(instances),
        # A resize in progress reserves its target.
        "volumes": sum(max(row["size_gb"], row["target"].get("size_gb", 0)) for row in instances),
        "ram": sum(max(row["ram_mb"], row["target"].get("ram_mb", 0)) for row in instances),
        "history": -(-sum(row["history_bytes"] for row in instances) // GIB),
        "backups": manual_count + max(0, -await free_scheduled_backups(db, project_id)),
        "configurations": await rows.count(db, configuration, is_configuration),
    }


DEFAULTS = {
    "instances": 10,
    "volumes": 40,
    "ram": UNLIMITED,
    "backups": 50,
    "configurations": 50,
    "history": 40,  # In GB. `database.lifecycle.history` enforces it; it rejects no request.
}
QUOTA = Quota(limits, DEFAULTS, _usage)
