"""The desired and observed state of a PostgreSQL or MariaDB guest. Pure."""

from __future__ import annotations

from typing import Literal, TypedDict

ROOT_USER = "root"
REPLICATION_USER = "ringstack_replication"
ANY_HOST = "%"

# A fenced primary serves reads and its replicas, but no user can write to it.
Role = Literal["primary", "fenced", "replica"]
SettingValue = bool | int | float | str


class Database(TypedDict):
    """A database. Its character set and collation apply at creation; "" selects the default."""

    name: str
    character_set: str
    collate: str


class User(TypedDict):
    """A user. The agent applies the password and the grants each time that they change.

    Attributes:
        host: The client address pattern. PostgreSQL supports only `ANY_HOST`.
        password: None preserves the password of an existing user, and creates no user.
        password_id: It changes each time that the API sets the password, even to the same value.
        databases: The databases to grant. Only a tombstone revokes a grant.
    """

    name: str
    host: str
    password: str | None
    password_id: str
    databases: list[str]


class Tombstone(TypedDict):
    """The deletion of a database, user or grant, or the renaming of a user.

    The agent runs each `id` once, in list order, before it creates databases and users. A name may
    therefore be deleted and created again in one generation. A failed tombstone is not repeated.

    Attributes:
        new_name: If not "", the user becomes `new_name` at `new_host` and is not deleted.
        database: For a grant, the database that the user `name` loses, otherwise "".
    """

    id: str
    kind: Literal["database", "user", "grant"]
    name: str
    host: str
    new_name: str
    new_host: str
    database: str


class Tls(TypedDict):
    """PEM texts. Replicas verify their source's address against its certificate with `ca`."""

    key: str
    certificate: str
    ca: str


class DesiredState(TypedDict):
    """The complete desired state. Only a primary applies databases, users, tombstones and root.

    Attributes:
        instance_id: A volume that carries another ID is a clone, and loses its source's slots.
        is_new_volume: Permits formatting a blank volume and initializing the engine on it.
        volume_gb: The agent waits until the device has this size, and grows the file system.
        grant_ids: A value for some grants, by user and database. A change grants all rights again.
        root_password: None preserves the password.
        root_password_id: The equivalent of a user's `password_id`.
        settings: Values that `database.datastores` has validated.
        restart_count: A change restarts the engine.
        source_address: The IP address of a replica's primary, otherwise "".
        replication_password: A random secret that a primary shares only with its replicas.
        replica_ids: The instances for which this instance retains a bounded amount of log.
    """

    instance_id: str
    is_new_volume: bool
    volume_gb: int
    databases: list[Database]
    users: list[User]
    grant_ids: dict[str, dict[str, str]]
    tombstones: list[Tombstone]
    root_enabled: bool
    root_password: str | None
    root_password_id: str
    settings: dict[str, SettingValue]
    restart_count: int
    tls: Tls
    role: Role
    source_address: str
    replication_password: str
    replica_ids: list[str]


class ObservedUser(TypedDict):
    """An existing user, with the databases that were granted to it."""

    name: str
    host: str
    databases: list[str]


class ObservedState(TypedDict, total=False):
    """The agent's report. Keys other than `healthy` are absent while their values are unknown.

    Attributes:
        healthy: True if the engine answered the queries for this report.
        error: The reason why the engine is not healthy.
        fault: The reason why clients cannot rely on the engine even if it is healthy, or "".
        object_error: The errors of databases, users and tombstones. They fail no generation.
        role: The role that is in effect.
        position: The log position (LSN or GTID sequence number). It is comparable between a
            primary and its replicas, and final on a fenced primary.
        replication: The state of a replica's connection to its source; "" for other roles.
        databases: The existing databases, without those of the system.
        users: The existing users, without root and those of the system.
        is_truncated: True if `databases` or `users` is incomplete because of the size limit.
    """

    healthy: bool
    error: str
    fault: str
    object_error: str
    version: str
    role: Role
    writable: bool
    position: int
    replication: Literal["", "connecting", "streaming", "failed"]
    replication_error: str
    restart_required: bool
    root_enabled: bool
    volume_used_bytes: int
    volume_total_bytes: int
    databases: list[str]
    users: list[ObservedUser]
    is_truncated: bool
