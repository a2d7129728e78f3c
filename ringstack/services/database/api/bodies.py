"""The request bodies of the Database API. Pure."""

from __future__ import annotations

import ipaddress
from typing import Annotated, Any, Literal, NotRequired, TypedDict

import msgspec

from core.api.fault import bad_request
from core.api.fields import Flag, Integer, IpAddress, Name, QuotaLimit, ShortText
from core.api.validation import between, check, closed, coerce, length, matches

ACCOUNTS_MAX = 200  # The number of users, of databases and of one user's grants in an instance.
GRANTS_MAX = 1000  # The number of grants of all users of an instance.


def _unsupported(feature: str) -> msgspec.Meta:
    def reject(value: object) -> None:
        if value:
            raise bad_request(f"{feature} is not supported.")

    return check(reject)


def _to_cidr(value: object) -> object:
    if not isinstance(value, str):
        return value
    if "%" in value:  # `ipaddress` accepts any text as the zone of an IPv6 address.
        raise ValueError("is not a valid CIDR")
    return str(ipaddress.ip_network(value, strict=False))


def _to_id(value: object) -> object:
    """Accept a URL that ends with the ID, and the integer ID of a flavor."""
    return str(value).rpartition("/")[2] if type(value) in {str, int} else value


Reference = Annotated[str, coerce(_to_id), length(0, 255)]
Size = Annotated[Integer, between(1, 2**31 - 1)]
Password = Annotated[str, length(1, 255), matches(r"[^\x00-\x1f\x7f]+")]
Cidr = Annotated[str, coerce(_to_cidr)]
Host = Annotated[str, length(0, 255), matches(r"[\w%.:/-]*")]


@closed
class DatabaseBody(TypedDict):
    """A database to create."""

    name: Name
    character_set: NotRequired[ShortText | None]
    collate: NotRequired[ShortText | None]


Databases = Annotated[list[DatabaseBody], length(0, ACCOUNTS_MAX)]


@closed
class GrantBody(TypedDict):
    """A database to grant to a user."""

    name: Name


@closed
class UserBody(TypedDict):
    """A user to create, or a user's new password and additional grants."""

    name: Name
    password: Password
    host: NotRequired[Host | None]
    databases: NotRequired[Annotated[list[GrantBody], length(0, ACCOUNTS_MAX)] | None]


Users = Annotated[list[UserBody], length(0, ACCOUNTS_MAX)]


@closed
class DatabaseList(TypedDict):
    """A body with databases."""

    databases: Annotated[list[DatabaseBody], length(1, ACCOUNTS_MAX)]


@closed
class GrantList(TypedDict):
    """A body with databases to grant."""

    databases: Annotated[list[GrantBody], length(1, ACCOUNTS_MAX)]


@closed
class UserList(TypedDict):
    """A body with users."""

    users: Annotated[list[UserBody], length(1, ACCOUNTS_MAX)]


@closed
class UserChanges(TypedDict, total=False):
    """The new attributes of a user."""

    name: Name
    password: Password
    host: Host


@closed
class RootBody(TypedDict, total=False):
    """The optional password of the root user."""

    password: Password


@closed
class DatastoreBody(TypedDict, total=False):
    """A datastore and one of its versions, each by name or ID."""

    type: ShortText
    version: ShortText
    version_number: ShortText


@closed
class VolumeBody(TypedDict):
    """A data volume, with its size in GiB."""

    size: Size
    type: NotRequired[ShortText | None]


Nic = TypedDict(
    "Nic",
    {
        "net-id": ShortText,
        "network_id": ShortText,
        "subnet_id": ShortText,
        "ip_address": IpAddress,
        "v4-fixed-ip": IpAddress,
        "v6-fixed-ip": Annotated[Any, _unsupported("An IPv6 address (v6-fixed-ip)")],
        "port-id": Annotated[Any, _unsupported("An existing port (port-id)")],
    },
    total=False,
)
closed(Nic)


@closed
class Access(TypedDict, total=False):
    """Whether an instance has a floating IP, and the address ranges of its clients."""

    is_public: Flag
    allowed_cidrs: Annotated[list[Cidr], length(0, 50)] | None


@closed
class RestorePoint(TypedDict, total=False):
    """A backup, or (as an extension) another instance at an optional past time."""

    backupRef: Reference
    instanceRef: Reference
    time: ShortText


@closed
class Schedule(TypedDict):
    """A daily backup at a UTC time."""

    time: Annotated[str, matches(r"([01][0-9]|2[0-3]):[0-5][0-9]")]
    retention_days: Annotated[Integer, between(1, 35)]


@closed
class NewInstance(TypedDict):
    """An instance to create."""

    name: Name
    flavorRef: NotRequired[Reference]
    volume: NotRequired[VolumeBody]
    datastore: NotRequired[DatastoreBody]
    nics: NotRequired[Annotated[list[Nic], length(0, 1)]]
    databases: NotRequired[Databases]
    users: NotRequired[Users]
    access: NotRequired[Access]
    configuration: NotRequired[Reference | None]
    restorePoint: NotRequired[RestorePoint]
    replica_of: NotRequired[Reference | None]
    replica_count: NotRequired[Annotated[Integer, between(1, 5)]]
    availability_zone: NotRequired[ShortText | None]
    locality: NotRequired[Literal["affinity", "anti-affinity"]]
    backup_schedule: NotRequired[Schedule | None]
    modules: NotRequired[Annotated[Any, _unsupported("Applying modules")]]
    region_name: NotRequired[Annotated[Any, _unsupported("Another region (region_name)")]]
    cluster_config: NotRequired[Annotated[Any, _unsupported("Clustering (cluster_config)")]]


@closed
class InstanceChanges(TypedDict, total=False):
    """The changes to an instance. An empty `replica_of` or `configuration` detaches it."""

    name: Name
    access: Access
    configuration: Reference | None
    replica_of: Annotated[Any, _unsupported("Attaching an existing instance (replica_of)")]
    datastore_version: Name
    backup_schedule: Schedule | None


@closed
class Resize(TypedDict, total=False):
    """The argument of the `resize` action."""

    flavorRef: Reference
    volume: VolumeBody


@closed
class Rebuild(TypedDict):
    """The argument of the `rebuild` action."""

    image_id: Name


@closed
class NewBackup(TypedDict):
    """A backup to create."""

    name: Name
    instance: Reference
    description: NotRequired[ShortText | None]
    incremental: NotRequired[Flag]
    parent_id: NotRequired[Reference | None]
    storage_driver: NotRequired[Literal["swift", "cinder"] | None]
    swift_container: NotRequired[Annotated[Any, _unsupported("Choosing a swift_container")]]
    restore_from: NotRequired[Annotated[Any, _unsupported("Importing a backup (restore_from)")]]


@closed
class ConfigurationBody(TypedDict, total=False):
    """A configuration group, or the changes to one."""

    name: Name
    description: ShortText | None
    datastore: DatastoreBody
    values: Annotated[dict[str, Any], length(0, 200)]


@closed
class QuotaBody(TypedDict):
    """The new limits of a project."""

    quotas: dict[str, QuotaLimit]
