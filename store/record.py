"""What a name means: the records kept in registers, and the rows of a listing. Pure.

A record is the whole truth about one name at one version. Records are msgpack arrays (msgspec
`array_like`), so fields may only ever be appended, each with a default; what a listing shows comes
first, so that a listing decodes nothing else (`Summary` is the prefix of `ObjectRecord`).

Keys of `attributes` are `<namespace>:<name>`, lower-case:
`meta:` user metadata (X-Object-Meta-*, x-amz-meta-*), `header:` standard response headers kept with the
object (cache-control, content-disposition, content-encoding, content-language, expires),
`s3:` and `swift:` what one dialect keeps for itself (checksums, large-object markers, ACLs),
`encryption:` how the body is encrypted (`proxy.encryption`): without it the body cannot be read.
Of those, listings show `STORAGE_CLASS`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec
import xxhash

from core.limits import STRIPE_BYTES

OBJECTS = "objects"
UPLOADS = "uploads"
PARTS = "parts"
VERSIONS = "versions"  # what of older versions is long
SPACES = (OBJECTS, UPLOADS, PARTS, VERSIONS)
STORAGE_CLASS = "s3:storage-class"  # of an object whose class is another than the usual one


class ObjectName(NamedTuple):
    """Where a record lives. `space` separates a container's objects from its multipart state."""

    account: str
    container: str
    name: str
    space: str = OBJECTS


class Extent(msgspec.Struct, array_like=True, frozen=True):
    """`length` bytes from `start` of `blob_size` bytes that were stored together.

    Up to STRIPE_BYTES they are one blob. More are stripes of that size, a blob each, whose ids follow from the first
    one's (`stripe_id`): so the record of an object of terabytes is small.
    """

    blob: bytes  # 16-byte id
    policy: int
    blob_size: int
    start: int
    length: int

    @property
    def single(self) -> bool:
        """It lies in one blob, which is called `blob`."""
        return self.blob_size <= STRIPE_BYTES

    def blobs(self, start: int = 0, length: int | None = None) -> Iterator[Extent]:
        """The blobs that bytes [start, start+length) of it lie in, each with what it has of them, in order."""
        at = self.start + start
        end = self.start + self.length if length is None else at + length
        if self.single:
            yield Extent(self.blob, self.policy, self.blob_size, at, end - at)
            return
        while at < end:
            number, skip = divmod(at, STRIPE_BYTES)
            size = min(STRIPE_BYTES, self.blob_size - number * STRIPE_BYTES)
            taken = min(size - skip, end - at)
            yield Extent(stripe_id(self.blob, number), self.policy, size, skip, taken)
            at += taken


def stripe_id(first: bytes, number: int) -> bytes:
    """Id of a stripe (from 0) of a body whose first one is called `first`."""
    return xxhash.xxh3_128_digest(first + number.to_bytes(4, "big")) if number else first


class PartMark(msgspec.Struct, array_like=True, frozen=True):
    """Boundary of one part of a multipart object: its number (1-10000), size and hex MD5."""

    number: int
    size: int
    etag: str
    checksum: str = ""


class Summary(msgspec.Struct, array_like=True, frozen=True):
    """What a listing shows of an object. Times are microseconds since 1970 UTC."""

    modified_us: int
    size: int
    etag: str
    content_type: str

    @property
    def storage_class(self) -> str:
        """See `STORAGE_CLASS`; "" for the usual one, of which nothing is kept."""
        return ""


class VersionSummary(Summary, array_like=True, frozen=True, gc=False):
    """What a listing of versions shows of the current one: as `Summary`, and then of what `Versions` has.

    Pages of objects are made of these, too; that the collector does not know them (they name nothing) makes up for the longer rows.
    """

    version_id: bytes = b""
    marker: bool = False
    older_count: int = 0
    older_size: int = 0
    storage_class: str = ""


class Versions(msgspec.Struct, array_like=True, frozen=True):
    """What a record says of itself as one of several versions, and of those before it.

    `id` is 16 bytes, or empty for the null version. A `marker` says that the object was deleted. `older`: packed as
    `store.versions` does; how many they are, and their bytes together. `aside`: the record that has the rest of this one.
    `below_null`: the version was older than the null version that was last deleted.
    """

    id: bytes
    marker: bool = False
    older: bytes = b""
    older_count: int = 0
    older_size: int = 0
    aside: str = ""
    below_null: bool = False


class ObjectRecord(msgspec.Struct, array_like=True, frozen=True):
    """One version of one object.

    `size` is what GET delivers; it differs from the stored bytes only for large-object manifests,
    whose own body is `body_size` long. Body bytes are inline in the register when `manifest` is empty.
    `shared`: another record may name the same blobs, so they outlive this one. `borrowed`: so may those that it
    was composed of, until they are gone. `part_of`: the record without which this one is of no use.
    `expires_in`: account and container of an expiring object. The expirer sees only registers, and
    needs the container to find out whether versioning is enabled.
    """

    modified_us: int
    size: int
    etag: str
    content_type: str
    attributes: dict[str, str]
    manifest: tuple[Extent, ...]
    body_size: int
    expires_s: int = 0  # seconds since 1970, 0 = never
    shared: bool = False
    parts: tuple[PartMark, ...] = ()
    borrowed: bool = False
    packed: bytes = (
        b""  # the manifest as it is stored when it is very long; see `names.encode_object`
    )
    part_of: ObjectName | None = None
    versions: Versions | None = None  # None: the only version that there ever was, the null one
    expires_in: tuple[str, str] | None = None

    @property
    def version_id(self) -> bytes:
        """16 bytes; empty for the null version."""
        return b"" if self.versions is None else self.versions.id

    @property
    def aside(self) -> str:
        """Name of the record in the space `versions` that has its manifest, "" for this one."""
        return "" if self.versions is None else self.versions.aside

    @property
    def is_marker(self) -> bool:
        """It stands for a deletion, not for an object."""
        return self.versions is not None and self.versions.marker

    def blobs(self) -> Iterator[Extent]:
        """Every blob that this version names. Whoever asks "is this blob in use?" asks `names.blobs_of`, of a stored record."""
        for extent in self.manifest:
            yield from extent.blobs()

    @property
    def extent_count(self) -> int:
        """How many pieces another record needs to name all of it; what is inline becomes a blob then."""
        return len(self.manifest) or 1

    @property
    def owns_blobs(self) -> bool:
        """No other record names any of them, nor will."""
        return not (self.shared or self.borrowed)

    def expired(self, now_us: int) -> bool:
        """True from the second named by `expires_s` on."""
        return bool(self.expires_s) and now_us >= self.expires_s * 1_000_000


class ContainerRecord(msgspec.Struct, array_like=True, frozen=True):
    """A container (an S3 bucket): its policy, metadata, and the identity of its index ranges.

    `incarnation` (16 bytes) is new for every creation, so a re-created container shares nothing with
    the deleted one. `stage` is the lowest stage at which its ranges accept requests.
    """

    modified_us: int
    created_us: int
    policy: int
    attributes: dict[str, str]
    incarnation: bytes
    stage: int = 0


class AccountRecord(msgspec.Struct, array_like=True, frozen=True):
    """An account: metadata only. An account nobody wrote to exists implicitly and is empty."""

    modified_us: int
    created_us: int
    attributes: dict[str, str]


class ContainerInfo(NamedTuple):
    """A container with its statistics (sizes in bytes)."""

    name: str
    record: ContainerRecord
    object_count: int
    bytes_used: int


class AccountInfo(NamedTuple):
    """An account with its statistics (sizes in bytes)."""

    name: str
    record: AccountRecord
    container_count: int
    object_count: int
    bytes_used: int


class StoredObject(NamedTuple):
    """An object as read: its record, its inline body (empty when in blobs) and its version (ballot)."""

    where: ObjectName
    record: ObjectRecord
    inline: bytes
    version: bytes


class ListQuery(NamedTuple):
    """Which names to list, in byte order of their UTF-8 form.

    `marker` and `end_marker` are exclusive bounds in the direction of travel. With a `delimiter`, names
    that continue past it after `prefix` collapse into one row (a common prefix), which is not shown again
    when it is the marker itself. `limit` >= 0.
    """

    prefix: str = ""
    delimiter: str = ""
    marker: str = ""
    end_marker: str = ""
    limit: int = 10_000
    reverse: bool = False


class ObjectRow(NamedTuple):
    """A row of an object listing; `summary` is None for a common prefix (a pseudo-directory)."""

    name: str
    summary: Summary | None


class ContainerRow(NamedTuple):
    """A row of a container listing; `info` is None for a common prefix."""

    name: str
    info: ContainerInfo | None


class ObjectPage(NamedTuple):
    """Rows in order; `truncated` when names remain beyond `limit`. Shared between requests: read only.

    `memo`, if there is one, lives as long as the page stays the same: a dialect may keep there what it
    makes of the rows.
    """

    rows: list[ObjectRow]
    truncated: bool
    memo: dict[Any, Any] | None = None


class VersionRow(NamedTuple):
    """A row of a listing of versions; `summary` is None for a common prefix."""

    name: str
    summary: VersionSummary | None
    is_latest: bool = False


class VersionPage(NamedTuple):
    """Versions in the order of names, newest first; `truncated` when there are more."""

    rows: list[VersionRow]
    truncated: bool


class ContainerPage(NamedTuple):
    """Rows in order; `truncated` when names remain beyond `limit`."""

    rows: list[ContainerRow]
    truncated: bool


class BodyDigest(NamedTuple):
    """What the store learned from a body: size in bytes and hex MD5."""

    size: int
    md5: str


class Draft(NamedTuple):
    """What a dialect wants a new object to be. `size` and `etag` override what the body gives. `part_of`: see `ObjectRecord`."""

    content_type: str
    attributes: dict[str, str]
    expires_s: int = 0
    etag: str | None = None
    size: int | None = None
    parts: tuple[PartMark, ...] = ()
    part_of: ObjectName | None = None
