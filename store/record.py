"""Record types stored in registers, and the row types of listings. Pure.

A record fully describes one version of one name. Records are msgpack arrays (msgspec `array_like`),
so new fields must be appended and have defaults. Listing fields come first, so a listing decodes
nothing else (`Summary` is a prefix of `ObjectRecord`).

Keys of `attributes` are lower-case and have the form `<namespace>:<name>`. Listings show only
`STORAGE_CLASS`. The namespaces are:

- `meta:` user metadata (X-Object-Meta-*, x-amz-meta-*).
- `header:` stored response headers (cache-control, content-disposition, content-encoding,
  content-language, expires).
- `s3:` and `swift:` data private to one API (checksums, large-object markers, ACLs).
- `encryption:` encryption parameters (`proxy.encryption`), without which the body cannot be read.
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
VERSIONS = "versions"  # Pages of older versions, and overflow records with their long fields.
SPACES = (OBJECTS, UPLOADS, PARTS, VERSIONS)
# Set only on objects whose storage class is not the default.
STORAGE_CLASS = "s3:storage-class"


class ObjectName(NamedTuple):
    """The full name of a record. `space` separates objects from multipart state."""

    account: str
    container: str
    name: str
    space: str = OBJECTS


class Extent(msgspec.Struct, array_like=True, frozen=True):
    """A byte range of stored data: `length` bytes from offset `start`.

    `blob_size` is the total size of that data. Data of at most STRIPE_BYTES is the single blob
    `blob`. Larger data is split into stripes of that size, one blob each, whose IDs derive from
    `blob` (see `stripe_id`). This keeps the record of a multi-terabyte object small.
    """

    blob: bytes  # 16-byte blob ID.
    policy: int
    blob_size: int
    start: int
    length: int

    @property
    def single(self) -> bool:
        """Whether the data is in the single blob `blob`."""
        return self.blob_size <= STRIPE_BYTES

    def blobs(self, start: int = 0, length: int | None = None) -> Iterator[Extent]:
        """Yield one extent per blob for bytes [start, start+length) of this extent."""
        at = self.start + start
        end = self.start + self.length if length is None else at + length
        if self.single:
            yield Extent(self.blob, self.policy, self.blob_size, at, end - at)
            return
        while at < end:
            number, skip = divmod(at, STRIPE_BYTES)
            size = min(STRIPE_BYTES, self.blob_size - number * STRIPE_BYTES)
            count = min(size - skip, end - at)
            yield Extent(stripe_id(self.blob, number), self.policy, size, skip, count)
            at += count


def stripe_id(first: bytes, number: int) -> bytes:
    """Return the blob ID of stripe `number` (from 0), given the first stripe's ID."""
    return xxhash.xxh3_128_digest(first + number.to_bytes(4, "big")) if number else first


class PartMark(msgspec.Struct, array_like=True, frozen=True):
    """Boundary of one part of a multipart object: its number (1-10000), size and hex MD5."""

    number: int
    size: int
    etag: str
    checksum: str = ""


class Summary(msgspec.Struct, array_like=True, frozen=True):
    """The listing fields of an object. Times are microseconds since 1970 UTC."""

    modified_us: int
    size: int
    etag: str
    content_type: str

    @property
    def storage_class(self) -> str:
        """The storage class (see `STORAGE_CLASS`), or "" for the default."""
        return ""


class VersionSummary(Summary, array_like=True, frozen=True, gc=False):
    """The listing fields of a version: those of `Summary` plus data from `Versions`.

    Object listings use this type too. To keep them fast, Python's cyclic garbage collector does not
    track instances (`gc=False`). That is safe because all fields are scalars.
    """

    version_id: bytes = b""
    marker: bool = False
    older_count: int = 0
    older_size: int = 0
    storage_class: str = ""


class Versions(msgspec.Struct, array_like=True, frozen=True):
    """The version information of a record, including its older versions.

    Attributes:
        id: 16 bytes, or empty for the null version.
        marker: The version is a delete marker.
        older: The older entries, packed by `names.pack_all`.
        older_count: The number of older versions, including those in pages.
        older_size: Their total size in bytes.
        overflow: Name of the overflow record that holds the rest of this version.
        below_null: True if this version is older than the most recently deleted null version.
            This preserves that version's position in the version order.
        page_fence: Raised before an orphaned page of this key is deleted. A mutation uses only the
            new pages that it wrote since the last change of this number.
    """

    id: bytes
    marker: bool = False
    older: bytes = b""
    older_count: int = 0
    older_size: int = 0
    overflow: str = ""
    below_null: bool = False
    page_fence: int = 0


class PageRef(msgspec.Struct, array_like=True, frozen=True):
    """Reference to an immutable page of older versions, with a summary of those versions.

    Attributes:
        id: 16 random bytes. Their hexadecimal form is the page's name in the `versions` space.
        height: 1 if the page holds versions. A higher page holds references of `height - 1`.
        count: The number of versions in and below the page.
        size: Their total size in bytes.
        oldest_us: Their lowest `version_order.position_us`.
        newest_us: Their highest `version_order.position_us`.
        has_null: One of them is the null version.
        has_random_id: One of them has an ID from an earlier release, which encodes no time.
        below_null: Unless None, the `below_null` of all of them. It overrides the stored values.
    """

    id: bytes
    height: int
    count: int
    size: int
    oldest_us: int
    newest_us: int
    has_null: bool
    has_random_id: bool
    below_null: bool | None


class ObjectRecord(msgspec.Struct, array_like=True, frozen=True):
    """One version of one object.

    If `manifest` is empty, the body is inline in the register.

    Attributes:
        size: Bytes that GET returns. It differs from the stored `body_size` only for large-object
            manifests.
        shared: Another record may reference the same blobs, so they outlive this one.
        borrowed: The records that this one was composed from may reference its blobs until they are
            deleted.
        part_of: The owning record, without which this one is useless.
        expires_in: Account and container of an expiring object. The expirer sees only registers,
            and needs the container to check whether versioning is enabled.
    """

    modified_us: int
    size: int
    etag: str
    content_type: str
    attributes: dict[str, str]
    manifest: tuple[Extent, ...]
    body_size: int
    expires_s: int = 0  # Seconds since 1970, or 0 for never.
    shared: bool = False
    parts: tuple[PartMark, ...] = ()
    borrowed: bool = False
    packed: bytes = b""  # Compressed form of a very long manifest. See `names.encode_object`.
    part_of: ObjectName | None = None
    # None means that the null version is the only one there has ever been.
    versions: Versions | None = None
    expires_in: tuple[str, str] | None = None

    @property
    def version_id(self) -> bytes:
        """The 16-byte version ID, or b"" for the null version."""
        return b"" if self.versions is None else self.versions.id

    @property
    def overflow(self) -> str:
        """Name of the overflow record that holds the manifest, or "" if there is none."""
        return "" if self.versions is None else self.versions.overflow

    @property
    def is_marker(self) -> bool:
        """Whether this version is a delete marker."""
        return self.versions is not None and self.versions.marker

    @property
    def is_page(self) -> bool:
        """Whether this record is a page, which only holds older entries of `part_of`."""
        return self.part_of is not None and self.versions is not None and bool(self.versions.older)

    def blobs(self) -> Iterator[Extent]:
        """Yield every blob that this version references.

        To check whether a stored record uses a blob in any version, use `names.blobs_of`.
        """
        for extent in self.manifest:
            yield from extent.blobs()

    @property
    def extent_count(self) -> int:
        """Extents needed to reference the whole body. An inline body needs one."""
        return len(self.manifest) or 1

    @property
    def owns_blobs(self) -> bool:
        """Whether this is, and will remain, the only record that references its blobs."""
        return not (self.shared or self.borrowed)

    def expired(self, now_us: int) -> bool:
        """Return True if the object has an expiry time and `now_us` is at or after it."""
        return bool(self.expires_s) and now_us >= self.expires_s * 1_000_000


Entry = ObjectRecord | PageRef  # An item of a version history.


class Shard(msgspec.Struct, array_like=True, frozen=True):
    """The index range of the objects from the name `lower` up to the next shard's `lower`.

    `lower` is a prefix of a UTF-8 name. `floor` is the highest tombstone floor of the ranges from
    which this one was split or merged, or empty.
    """

    lower: bytes
    range_id: bytes
    floor: bytes = b""


class Split(msgspec.Struct, array_like=True, frozen=True):
    """An attempt to replace the range `parent` with `children`.

    A merge has one child, which also replaces some of the shards that follow `parent`.

    Attributes:
        stage: The container's stage at the start. The attempt is cancelled at any other stage.
        deadline_s: Seconds since 1970 after which other processes may cancel the attempt.
        pause_s: How long a request waits for the fenced parent before it cancels the attempt.
    """

    parent: bytes
    children: tuple[bytes, ...]
    stage: int
    deadline_s: int
    pause_s: float


class ContainerRecord(msgspec.Struct, array_like=True, frozen=True):
    """A container (S3 bucket) with its policy, metadata and index range identity.

    `incarnation` (16 bytes) is new for every creation, so a re-created container shares nothing
    with the deleted one. `stage` is the lowest stage at which its ranges accept requests.
    `shards` is empty until the first split. Read it and `split` through `store.shards`.
    `versioned_stage` is the stage at which versioning was last enabled, or 0.
    """

    modified_us: int
    created_us: int
    policy: int
    attributes: dict[str, str]
    incarnation: bytes
    stage: int = 0
    shards: tuple[Shard, ...] = ()
    split: Split | None = None
    versioned_stage: int = 0


class AccountRecord(msgspec.Struct, array_like=True, frozen=True):
    """An account's metadata. An account that was never written exists and is empty."""

    modified_us: int
    created_us: int
    attributes: dict[str, str]


class ContainerInfo(NamedTuple):
    """A container with its statistics (sizes in bytes)."""

    name: str
    record: ContainerRecord
    object_count: int
    bytes_used: int


class PolicyTotals(NamedTuple):
    """The statistics of an account's containers that have one storage policy."""

    container_count: int = 0
    object_count: int = 0
    bytes_used: int = 0

    def including(self, container: ContainerInfo) -> PolicyTotals:
        """Return the totals with one more container."""
        return PolicyTotals(
            self.container_count + 1,
            self.object_count + container.object_count,
            self.bytes_used + container.bytes_used,
        )


class AccountInfo(NamedTuple):
    """An account with the statistics of its containers, by storage policy ID."""

    name: str
    record: AccountRecord
    by_policy: dict[int, PolicyTotals]

    @property
    def container_count(self) -> int:
        """The number of containers."""
        return sum(totals.container_count for totals in self.by_policy.values())

    @property
    def object_count(self) -> int:
        """The number of objects in all containers."""
        return sum(totals.object_count for totals in self.by_policy.values())

    @property
    def bytes_used(self) -> int:
        """The size of all objects in bytes."""
        return sum(totals.bytes_used for totals in self.by_policy.values())


class StoredObject(NamedTuple):
    """An object as read: its record, inline body and register version (ballot).

    `inline` is empty if the body is in blobs.
    """

    where: ObjectName
    record: ObjectRecord
    inline: bytes
    version: bytes


class ListQuery(NamedTuple):
    """Parameters of a listing.

    Names are ordered by their UTF-8 bytes. `marker` and `end_marker` are exclusive bounds in
    listing order. Names that contain `delimiter` after `prefix` collapse into one common prefix
    row, which is omitted if it equals the marker. `limit` must not be negative.
    """

    prefix: str = ""
    delimiter: str = ""
    marker: str = ""
    end_marker: str = ""
    limit: int = 10_000
    reverse: bool = False


class ObjectRow(NamedTuple):
    """A row of an object listing. `summary` is None for a common prefix."""

    name: str
    summary: Summary | None


class ContainerRow(NamedTuple):
    """A row of a container listing; `info` is None for a common prefix."""

    name: str
    info: ContainerInfo | None


class ObjectPage(NamedTuple):
    """A page of an object listing.

    `truncated` means that more names follow. Requests share instances, so callers must not modify
    them. `memo`, if present, lives as long as the page is unchanged, and an API may cache rendered
    output in it.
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
    """A page of versions, ordered by name and then newest first."""

    rows: list[VersionRow]
    truncated: bool


class ContainerPage(NamedTuple):
    """A page of a container listing. `truncated` means that more names follow."""

    rows: list[ContainerRow]
    truncated: bool


class ContainerRecordPage(NamedTuple):
    """A page of container records by name, in listing order and without statistics."""

    records: dict[str, ContainerRecord]
    truncated: bool


class BodyDigest(NamedTuple):
    """The size in bytes and the hexadecimal MD5 of a stored body."""

    size: int
    md5: str


class Original(NamedTuple):
    """The identity that an imported version had in its source.

    Attributes:
        nonce: The part of the version ID that is otherwise random, or b"" for the null version.
            In a container that has ever been versioned, it overrides the versioning state.
        predecessor: The ID and ETag of the key's newest version or marker, or None if there must
            be none. The write is rejected otherwise, so a repeated request adds no second version.
    """

    modified_us: int
    nonce: bytes
    predecessor: tuple[bytes, str] | None


class Draft(NamedTuple):
    """The fields that an API supplies for a new object.

    `size` and `etag` override the values computed from the body. See `ObjectRecord` for `part_of`.
    A version with an `original` gets no default retention.
    """

    content_type: str
    attributes: dict[str, str]
    expires_s: int = 0
    etag: str | None = None
    size: int | None = None
    parts: tuple[PartMark, ...] = ()
    part_of: ObjectName | None = None
    original: Original | None = None
