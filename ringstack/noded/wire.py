"""Messages between node daemons, and between a node daemon and a joining node. Pure.

They use the frames of `core.rpc.frame` with msgpack bodies. A peer without a certificate may call
only `AUTHORITY`, `JOIN` and `PUSH_MEMBERSHIP`.
"""

from __future__ import annotations

from typing import Annotated, TypeVar

import msgspec

from core.data_format import UNVERSIONED
from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from core.rpc.membership import Member
from ring.goal import Throttle

OK = 0
REFUSED = 1  # The body is an `ErrorReply`.
REDIRECT = 2  # The body is the address of the primary node or of a controller.
BAD = 3

STATUS = 1  # Returns a `NodeStatus` with the newest ring and list versions.
EPOCH = 2  # Takes an epoch number and returns the ring file.
MEMBERSHIP = 3  # Returns the signed membership list.
TOKEN = 4  # Primary only. Takes a validity in seconds and returns a token.
REPAIR = 5  # Starts a repair pass immediately.
READDRESS = 6  # Primary only. Takes the caller's new address and returns a `Readdressed`.
KEYS = 7  # Returns secrets by kind and number (see `ringstack.noded.shared_keys`).
# Takes a shared format to promise (from the primary only) or 0, and returns a `FormatState`.
FORMATS = 12
AUTHORITY = 16  # No certificate needed. Returns the authority's certificate.
# No certificate needed, primary only. Takes a `JoinRequest` and returns a `JoinResponse`.
JOIN = 17
# No certificate needed. Takes a signed list for a node whose own may be older. The signature
# authenticates it.
PUSH_MEMBERSHIP = 18
# The managed database cluster. `ringstack.noded.database_cluster.messages` defines the bodies.
DATABASE_INSPECT = 20  # Takes True for the role of a controller, and returns a `NodeReport`.
DATABASE_HEALTH = 21  # Returns a `ControllerHealth`.
DATABASE_ENROLL = 22  # Takes the caller's PEM public key, and returns an `Enrollment`.
DATABASE_STEP = 23  # From the primary node or a controller only. Takes a `StepRequest`.
DATABASE_OPERATIONS = range(20, 24)
HTTPS_CERTIFICATE = 40  # Returns the generated HTTPS certificate as PEM, or nothing without one.
PROBE = 44  # Takes a node's name, and returns True if that node accepts a new connection.
REPORT = 45  # Returns a `ringstack.noded.node_report.NodeReport`.
# Primary only, without high availability. `ringstack.noded.cluster_state.settings.primary_rows`
# calls them.
READ_SETTINGS = 46
WRITE_SETTINGS = 47
BACKUP_STATUS = 48  # Returns the node's `core.backup_status.BackupStatus`.
PROTECTIONS = 49  # Returns the rows of `tls` and `encrypt_objects` that the node has synchronized.
# With high availability, any controller serves these and the operations marked "primary only".
AUTHORITY_KEY = 30  # Only for a caller that the list names as a controller. Returns the CA key.
REMOVE_NODE = 31  # Takes a `RemoveRequest` and returns a `Removed`.
ROTATE_KEYS = 32  # Takes a `RotateRequest` and returns the secrets, as `KEYS` does.

T = TypeVar("T")


class NodeStatus(msgspec.Struct, array_like=True, frozen=True):
    """A node's newest ring and membership versions, its throttle, its key digest and its clock."""

    node: str
    ring: int
    roster: int
    throttle: Throttle = Throttle()
    keys: bytes = b""  # Empty if the node does not report its keys.
    has_authority_key: bool = False
    wall_us: int = 0  # Zero if the node does not report its clock.
    backup_stamp: int = 0  # Changes when a controller records a backup.


class ErrorReply(msgspec.Struct, array_like=True, frozen=True):
    """The error code and message of a rejected call."""

    code: str
    message: str


class JoinRequest(msgspec.Struct, array_like=True, frozen=True):
    """A joining node's token secret, identity, PEM public key and device directories."""

    secret: bytes
    member: Member
    public_key: bytes
    devices: tuple[str, ...]
    objectd_count: int | None
    plain_links: bool
    data_format: int = UNVERSIONED  # The oldest shared format that the node supports.
    without: tuple[str, ...] = ()  # The services that the node disables.
    newest_format: int = 0  # Zero if the node supports only `data_format`.


class Readdressed(msgspec.Struct, array_like=True, frozen=True):
    """The signed membership list and the ring that contain a node's new address."""

    roster: bytes
    ring: bytes


class RemoveRequest(msgspec.Struct, array_like=True, frozen=True):
    """The arguments of `ringstack.noded.primary.remove`."""

    name: str
    lost: bool
    accept_loss: bool
    doubtful: tuple[int, ...]


class Removed(msgspec.Struct, array_like=True, frozen=True):
    """The IDs of a removed node's staged devices, and the signed list after the removal."""

    staged: list[int]
    roster: bytes


class RotateRequest(msgspec.Struct, array_like=True, frozen=True):
    """The arguments of `ringstack.noded.key_rotation.rotate`."""

    kind: str
    keep_count: Annotated[int, msgspec.Meta(ge=3)]


class JoinResponse(msgspec.Struct, array_like=True, frozen=True):
    """A new node's certificate, membership list, ring and installation settings."""

    certificate: bytes
    roster: bytes
    ring: bytes
    installation: str
    region: str
    domains: tuple[str, ...]
    database: str
    secrets: bytes
    # Files under DATA/keys, which encrypt tokens and stored credentials.
    keys: dict[str, bytes]
    identity: str  # Address of the identity service's API.
    data_format: int = UNVERSIONED  # The active shared format.
    without: tuple[str, ...] = ()  # The primary node's setting of that name.
    promised_format: int = 0  # Zero if the primary node has promised only `data_format`.
    # The version and value of each policy file and shared setting.
    shared_items: dict[str, tuple[int, bytes | None]] = {}
    https_certificate: str = ""  # The `certificate` setting of the node that admitted this one.


def encode(value: object) -> bytes:
    """Encode a message as msgpack."""
    return msgspec.msgpack.encode(value)


def decode(body: bytes | memoryview, kind: type[T]) -> T:
    """Decode a msgpack message, raising Corrupt if it is malformed."""
    try:
        return msgspec.msgpack.decode(body, type=kind)
    except DECODE_ERRORS as error:
        raise Corrupt("BadMessage", f"a message cannot be read: {error}") from None
