"""The `Store` protocol used by the S3 and Swift APIs.

The cluster client and a model implement it.

Guarantees (G1-G5 in the design): when an operation returns, its effect is on stable storage on a
majority of replicas. Operations on one object are linearizable. A listing started after an
operation returns reflects that operation.

Errors: NotFound (code NoSuchContainer or NoSuchObject), Conflict (ContainerNotEmpty),
PreconditionFailed, Full (507), UnknownOutcome and Unavailable (503), and Refused (NameTooLong or
BadName). An exception from a `check`, `finish` or `change` callback propagates, and nothing is
stored.

A `Check` receives the current record, or None if it is absent or expired, and raises to reject the
operation. It runs once before the body is read, and again on the confirmed record at the commit. It
must be pure.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from core.env import Buffer
from core.errors import NotFound, RingstackError
from ring.policy import Policy
from store.record import (
    OBJECTS,
    AccountInfo,
    BodyDigest,
    ContainerInfo,
    ContainerPage,
    ContainerRecord,
    ContainerRecordPage,
    Draft,
    ListQuery,
    ObjectName,
    ObjectPage,
    ObjectRecord,
    StoredObject,
    VersionPage,
)

PRUNE_VERSIONS_MAX = 5_000  # Versions that one `prune_versions` call examines by default.

Check = Callable[[ObjectRecord | None], None]
Choose = Callable[[Sequence[ObjectRecord]], Sequence[ObjectRecord]]
Finish = Callable[[BodyDigest], Draft]
Change = Callable[[ObjectRecord], Draft]
AttributeChange = Mapping[str, str | None]  # A value of None removes the key.


class Deleted(NotFound):
    """NotFound error for an object whose newest version is a delete marker.

    `marker` holds the time and version ID of the deletion.
    """

    def __init__(self, where: ObjectName, marker: ObjectRecord) -> None:
        super().__init__("NoSuchObject", f"there is no object {where.name!r}")
        self.marker = marker


class VersionDelete(NamedTuple):
    """One request of `Store.delete_versions`, with the arguments of `delete_version`."""

    version_id: bytes
    check: Check | None = None
    bypass_lock: bool = False


class LocalReader(Protocol):
    """A body that can be read locally, without calling a device."""

    @property
    def lost(self) -> bool:
        """Whether the local copy has become unavailable."""
        ...

    def fill(self, start: int, target: bytearray | memoryview) -> bool:
        """Copy verified bytes, starting at offset `start`, into `target`.

        On False, `target` has undefined contents and the caller must use `Store.read`.
        """
        ...


class Store(Protocol):
    """Operations on accounts, containers and objects."""

    @property
    def policies(self) -> Sequence[Policy]:
        """All storage policies, the default one first."""
        ...

    # -- Accounts ---------------------------------------------------------------------------------

    async def get_account(self, account: str) -> AccountInfo:
        """Return an account's metadata and totals, which reads the statistics of every container.

        An account that was never written is empty and does not raise NotFound.
        """
        ...

    async def account_attributes(self, account: str) -> Mapping[str, str]:
        """Return only an account's metadata, without scanning containers for totals."""
        ...

    async def update_account(self, account: str, change: AttributeChange) -> None:
        """Merge `change` into an account's metadata. A value of None removes its key."""
        ...

    async def list_containers(self, account: str, query: ListQuery) -> ContainerPage:
        """List an account's containers with their statistics."""
        ...

    async def list_container_records(self, account: str, query: ListQuery) -> ContainerRecordPage:
        """List an account's containers without reading statistics. Common prefixes are omitted."""
        ...

    async def part_bytes(self, account: str, container: str = "") -> Mapping[str, int]:
        """Return the bytes held by unfinished multipart uploads, by container.

        Containers with none are omitted. `container` limits the result to one container.
        """
        ...

    # -- Containers -------------------------------------------------------------------------------

    async def create_container(
        self,
        account: str,
        container: str,
        *,
        policy: str | None,
        change: AttributeChange,
        only_new: bool = False,
    ) -> bool:
        """Create a container or merge attributes into it; return True if created.

        Raises:
            Conflict: The container exists with another policy (PolicyMismatch), or exists and
                `only_new` is set (ContainerExists).
            Refused: The policy does not exist (NoSuchPolicy).
        """
        ...

    async def get_container(self, account: str, container: str) -> ContainerRecord:
        """Return a container's record, or raise NotFound("NoSuchContainer")."""
        ...

    async def count_container(self, account: str, container: str) -> ContainerInfo:
        """Return a container's record and statistics.

        The statistics of a large container are approximate while it is being written.

        Raises:
            NotFound: The container does not exist (NoSuchContainer).
        """
        ...

    async def container_attributes(self, account: str, container: str) -> Mapping[str, str]:
        """Return only a container's metadata from a cache.

        The result reflects every change that a proxy had acknowledged before the call.

        Raises:
            NotFound: The container does not exist (NoSuchContainer).
        """
        ...

    async def update_container(self, account: str, container: str, change: AttributeChange) -> None:
        """Merge attributes into a container, or raise NotFound("NoSuchContainer")."""
        ...

    async def delete_container(self, account: str, container: str) -> None:
        """Delete an empty container.

        Raises:
            NotFound: The container does not exist.
            Conflict: The container has objects (ContainerNotEmpty).
        """
        ...

    async def list_objects(
        self, account: str, container: str, query: ListQuery, *, space: str = OBJECTS
    ) -> ObjectPage:
        """List a container's objects, or raise NotFound("NoSuchContainer")."""
        ...

    async def list_versions(
        self, account: str, container: str, query: ListQuery, *, after: bytes | None = None
    ) -> VersionPage:
        """List all object versions in a container, including delete markers.

        The versions of a key come newest first, or oldest first with `query.reverse`. `after`
        resumes within the key `query.marker` after that version ID, which may have been deleted
        since (see `store.history.version_order`).

        Raises:
            NotFound: The container does not exist (NoSuchContainer).
        """
        ...

    # -- Objects ----------------------------------------------------------------------------------

    async def get_object(
        self, where: ObjectName, *, version_id: bytes | None = None
    ) -> StoredObject:
        """Return the current object, or the version `version_id`.

        The ID b"" selects the null version. A requested version may be a delete marker.

        Raises:
            NotFound: The code is NoSuchContainer, NoSuchObject or NoSuchVersion.
            Deleted: The current version is a delete marker.
        """
        ...

    def read(
        self, stored_object: StoredObject, start: int = 0, length: int | None = None
    ) -> AsyncIterator[bytes]:
        """Stream the verified bytes [start, start+length) of a stored body.

        For a large-object manifest, the body is the manifest itself (`body_size` bytes).
        """
        ...

    def local_reader(self, stored_object: StoredObject) -> LocalReader | None:
        """Return a local reader if the body is known to be in this machine's memory."""
        ...

    async def read_byte_ranges(
        self, ranges: Sequence[tuple[StoredObject, int, int]]
    ) -> list[Buffer | None]:
        """Read many small (object, start, length) ranges in one batch.

        A result is None if that range must be fetched with `read`.
        """
        ...

    async def put_object(
        self,
        where: ObjectName,
        body: AsyncIterator[bytes],
        finish: Finish,
        *,
        check: Check | None = None,
        hashed: bool = True,
        policy: str = "",
    ) -> StoredObject:
        """Store a streamed body as an object.

        `finish` receives the digest of the complete body and returns the record's fields. If
        `hashed` is false, the digest may lack an MD5, and `finish` must supply the ETag. `policy`
        names the storage policy, with "" for the container's. Small bodies are stored inline in
        their records.

        Raises:
            Refused: The policy does not exist (NoSuchPolicy).
        """
        ...

    def put_bytes(
        self,
        where: ObjectName,
        body: bytes,
        draft: Draft,
        *,
        check: Check | None = None,
        series: str = "",
        stored: Callable[[], None] | None = None,
    ) -> Coroutine[Any, Any, StoredObject]:
        """Store an in-memory body as an object.

        `check` runs only at the commit, and `draft.etag` is required.

        `series` is a name prefix. It declares that the caller adds new names with this prefix in
        order, and that `where` is the next such name. This saves one round trip per object. The
        write of a small object may then start before the result is awaited.

        `stored` is an early notification that the object is stored. It is not always called.
        """
        ...

    async def copy_object(
        self,
        source: StoredObject,
        where: ObjectName,
        draft: Draft,
        *,
        check: Check | None = None,
        policy: str | None = None,
    ) -> StoredObject:
        """Copy an object by referencing the source's blobs.

        `draft.etag` defaults to the source's. `policy` is as for `put_object`, and a body in
        another policy is rewritten. With None, the body stays in its current policy.

        Raises:
            PreconditionFailed: The source changed since it was read (SourceChanged). For a copy
                onto itself, metadata changes count too.
        """
        ...

    async def compose_object(
        self,
        where: ObjectName,
        pieces: Sequence[tuple[StoredObject, int, int]],
        draft: Draft,
        *,
        check: Check | None = None,
        adopt: bool = False,
        request_id: bytes = b"",
        policy: str = "",
    ) -> StoredObject:
        """Create an object from (object, start, length) ranges, without copying blobs.

        `draft.etag` is required.

        - `policy` is as for `put_object`, and applies to inline pieces, which must be written to
          blobs.
        - `adopt` declares that the sources will be deleted, and that the caller will then call
          `own_blobs`.
        - `request_id`, from `new_request`, makes the operation take effect at most once across all
          retries and callers.

        Raises:
            Conflict: The request already took effect (AlreadyDone).
            UnknownOutcome: The request is too old for its outcome to be known (Forgotten).
            Refused: There are too many pieces (ManifestTooLong).
        """
        ...

    async def new_request(self, where: ObjectName) -> bytes:
        """Return an idempotency ID for one change that several callers may attempt."""
        ...

    async def cancel_request(self, where: ObjectName, request_id: bytes) -> bool:
        """Prevent a request from taking effect, or return False if it already did.

        Raises:
            UnknownOutcome: The request is too old for its outcome to be known (Forgotten).
        """
        ...

    async def own_blobs(self, stored_object: StoredObject) -> None:
        """Make an object composed with `adopt` the owner of its blobs.

        Call this after deleting all its sources. The blobs are then deleted with the object.
        """
        ...

    async def update_object(
        self,
        where: ObjectName,
        change: Change,
        *,
        touch: bool = True,
        version_id: bytes | None = None,
        bypass_lock: bool = False,
        unless_locked: bool = False,
    ) -> StoredObject:
        """Change the metadata of an existing object or version, keeping its body.

        Without `touch`, the modification time is unchanged. With `unless_locked`, a version under
        retention or legal hold is rejected: only its lock, tags and ACL may change.

        Raises:
            NotFound: The object or version does not exist.
            Refused: Object Lock forbids the change (ObjectLocked).
        """
        ...

    async def move_object(
        self,
        where: ObjectName,
        policy: str,
        change: AttributeChange,
        *,
        check: Check | None = None,
        version_id: bytes | None = None,
    ) -> None:
        """Move an object or version to another storage policy and merge attributes.

        The policy "" is the container's. Nothing else changes, and locked versions may be moved.
        Errors from `get_object` and `check` propagate.

        Raises:
            PreconditionFailed: The body was replaced meanwhile (SourceChanged).
            Refused: The policy does not exist (NoSuchPolicy).
        """
        ...

    async def discard_objects(
        self, account: str, container: str, objects: Sequence[str], *, space: str = OBJECTS
    ) -> None:
        """Delete objects unconditionally, usually in one round trip, without per-object results.

        Use this only for small objects with no concurrent writers. Their blobs are left to garbage
        collection, and a concurrent writer may get UnknownOutcome.

        Raises:
            NotFound: The container does not exist (NoSuchContainer).
        """
        ...

    async def delete_object(
        self, where: ObjectName, *, check: Check | None = None, marker: Draft | None = None
    ) -> ObjectRecord | None:
        """Delete an object, or with versioning, add a delete marker and return it.

        The marker is created even if there is no object. It gets the `attributes` and the
        `original` of `marker`.

        Raises:
            NotFound: The code is NoSuchContainer or NoSuchObject.
        """
        ...

    async def delete_version(
        self,
        where: ObjectName,
        version_id: bytes,
        *,
        check: Check | None = None,
        bypass_lock: bool = False,
    ) -> ObjectRecord:
        """Permanently delete one version or delete marker, and return it.

        The ID b"" selects the null version. If the version was current, the previous one becomes
        current.

        Raises:
            NotFound: The code is NoSuchContainer or NoSuchVersion.
            Refused: Object Lock protects the version (ObjectLocked).
        """
        ...

    async def delete_versions(
        self, where: ObjectName, requests: Sequence[VersionDelete]
    ) -> Sequence[ObjectRecord | RingstackError]:
        """Permanently delete several versions of one key in a single mutation.

        Returns:
            One item per request, either the deleted version or the error that `delete_version`
            raises for it.

        Raises:
            NotFound: The container does not exist (NoSuchContainer).
        """
        ...

    async def prune_versions(
        self, where: ObjectName, choose: Choose, *, skip: int = 0, limit: int = PRUNE_VERSIONS_MAX
    ) -> Sequence[ObjectRecord]:
        """Delete and return the versions that `choose` selects.

        `choose` receives a window of the history, newest first: the `limit` oldest versions that
        follow the `skip` oldest ones. It must be pure and may be called several times. Locked
        versions are kept. The window's newest version is kept unless all versions of the object
        are deleted, so an older version never becomes current.

        Raises:
            NotFound: The container does not exist (NoSuchContainer).
        """
        ...
