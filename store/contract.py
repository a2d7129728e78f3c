"""The store as the dialects see it: one protocol, implemented by the cluster client and by a model.

Promises (design guarantees G1-G5): a verb that returns has its effect on stable storage of a
majority; verbs on one object are linearizable; a listing started after a return shows it.
Errors: NotFound (with code NoSuchContainer, NoSuchObject), Conflict (ContainerNotEmpty),
PreconditionFailed and whatever a `check`/`finish`/`change` callback raises (nothing is stored then),
Full (507), UnknownOutcome and Unavailable (503), Refused("NameTooLong" | "BadName").

A `Check` receives the current record (None when absent or expired) and raises to refuse. It is run
early, before a body is read, and decided on the confirmed record at the commit; it must be pure.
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
    Draft,
    ListQuery,
    ObjectName,
    ObjectPage,
    ObjectRecord,
    StoredObject,
    VersionPage,
)

Check = Callable[[ObjectRecord | None], None]
Choose = Callable[[Sequence[ObjectRecord]], Sequence[ObjectRecord]]
Finish = Callable[[BodyDigest], Draft]
Change = Callable[[ObjectRecord], Draft]
AttributeChange = Mapping[str, str | None]  # None removes the key


class Deleted(NotFound):
    """There is no object, since it was deleted; `marker` says when, and has the version id of that."""

    def __init__(self, where: ObjectName, marker: ObjectRecord) -> None:
        super().__init__("NoSuchObject", f"there is no object {where.name!r}")
        self.marker = marker


class VersionDelete(NamedTuple):
    """One request of `Store.delete_versions`; the fields are the arguments of `delete_version`."""

    version_id: bytes
    check: Check | None = None
    bypass_lock: bool = False


class Near(Protocol):
    """A body that is read without asking anybody."""

    @property
    def lost(self) -> bool:
        """It is no longer there."""
        ...

    def fill(self, start: int, target: bytearray | memoryview) -> bool:
        """Verified bytes from `start` on into the target; False, with anything in it, when `Store.read` has to give them."""
        ...


class Store(Protocol):
    """Accounts, containers and objects."""

    @property
    def policies(self) -> Sequence[Policy]:
        """All storage policies, the default one first."""
        ...

    # -- accounts ------------------------------------------------------------------------------

    async def get_account(self, account: str) -> AccountInfo:
        """Metadata and totals; an account nobody wrote to is empty, never NotFound."""
        ...

    async def account_attributes(self, account: str) -> Mapping[str, str]:
        """Its metadata alone: totals cost a look at every container."""
        ...

    async def update_account(self, account: str, change: AttributeChange) -> None:
        """Merge attributes."""
        ...

    async def list_containers(self, account: str, query: ListQuery) -> ContainerPage:
        """Containers of an account with their statistics."""
        ...

    async def part_bytes(self, account: str, container: str = "") -> Mapping[str, int]:
        """Bytes of the parts that wait in unfinished uploads, per container that has any; of all, or of one alone."""
        ...

    # -- containers ----------------------------------------------------------------------------

    async def create_container(
        self,
        account: str,
        container: str,
        *,
        policy: str | None,
        change: AttributeChange,
        only_new: bool = False,
    ) -> bool:
        """Create, or merge attributes into an existing one; True when it was created.

        Raises Conflict("PolicyMismatch") when it exists with another policy than asked for, Conflict("ContainerExists") when it
        exists at all and `only_new` is asked for, and Refused("NoSuchPolicy").
        """
        ...

    async def get_container(self, account: str, container: str) -> ContainerRecord:
        """Its record. Raises NotFound("NoSuchContainer")."""
        ...

    async def count_container(self, account: str, container: str) -> ContainerInfo:
        """Record and statistics. While it is written to, that can mean a look at all its names. Raises NotFound("NoSuchContainer")."""
        ...

    async def container_attributes(self, account: str, container: str) -> Mapping[str, str]:
        """Its metadata alone, at most a second old. Raises NotFound("NoSuchContainer")."""
        ...

    async def update_container(self, account: str, container: str, change: AttributeChange) -> None:
        """Merge attributes. Raises NotFound("NoSuchContainer")."""
        ...

    async def delete_container(self, account: str, container: str) -> None:
        """Delete an empty one. Raises NotFound, Conflict("ContainerNotEmpty")."""
        ...

    async def list_objects(
        self, account: str, container: str, query: ListQuery, *, space: str = OBJECTS
    ) -> ObjectPage:
        """Objects of a container. Raises NotFound("NoSuchContainer")."""
        ...

    async def list_versions(
        self, account: str, container: str, query: ListQuery, *, after: bytes | None = None
    ) -> VersionPage:
        """All versions of the objects of a container, markers included.

        The versions of a key come newest first, or oldest first with `query.reverse`.
        `after`: resume within the key `query.marker` after this version id, which may have been
        deleted since (see `store.version_order`).
        Raises NotFound("NoSuchContainer").
        """
        ...

    # -- objects -------------------------------------------------------------------------------

    async def get_object(
        self, where: ObjectName, *, version_id: bytes | None = None
    ) -> StoredObject:
        """The current record, or that of a version (b"": the null one), which may be a marker.

        Raises NotFound("NoSuchContainer" | "NoSuchObject" | "NoSuchVersion"); `Deleted` where a marker says so.
        """
        ...

    def read(
        self, found: StoredObject, start: int = 0, length: int | None = None
    ) -> AsyncIterator[bytes]:
        """Stored body bytes [start, start+length), verified, as a stream of pieces.

        For a large-object manifest this is the manifest itself (`body_size` bytes).
        """
        ...

    def near(self, found: StoredObject) -> Near | None:
        """The stored body, if it is known to be in the memory of this machine."""
        ...

    async def read_stretches(
        self, wanted: Sequence[tuple[StoredObject, int, int]]
    ) -> list[Buffer | None]:
        """(start, length) of stored bodies, a little of many at once; None for what `read` must give."""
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
        """Store a body. `finish` sees its digest once it is complete and gives the record's fields.

        Not `hashed`: the digest need not have an MD5, and `finish` gives an entity tag. `policy`: the storage policy that it lies in,
        "" for the container's; small bodies lie in their records. Raises Refused("NoSuchPolicy").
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
        """Store a body that is in memory, at once: `check` is decided at the commit only, and `draft.etag` is required.

        `series`: the caller adds new names that begin with this, in order, and this is the next. It saves a round each,
        and a small one may be on its way when this returns. `stored` is called as soon as it is, if that is known so early.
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
        """Make `where` name the source's bytes; copies no data. `draft.etag` defaults to the source's.

        `policy`: as for `put_object`; a body that lies in another one is written anew. None: it stays where it is.

        Raises PreconditionFailed("SourceChanged") when the source is no longer what was found; for a copy onto itself its
        metadata count, too.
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
        """Make an object of byte ranges (found, start, length) of others, in order, copying no blobs.

        `policy`: as for `put_object`, of what has to be written nevertheless, since it lay in records.

        `adopt`: the sources are about to be deleted, and `own_blobs` will say when they are. `draft.etag` is required.
        `request_id`: of `new_request`: this takes effect once, whoever tries it how often. Raises Conflict("AlreadyDone") when it
        did before, UnknownOutcome("Forgotten") when that is too long ago to tell, Refused("ManifestTooLong").
        """
        ...

    async def new_request(self, where: ObjectName) -> bytes:
        """An id for one change of an object, made before several may try it."""
        ...

    async def cancel_request(self, where: ObjectName, request_id: bytes) -> bool:
        """See that a request never takes effect; False: it did. Raises UnknownOutcome("Forgotten")."""
        ...

    async def own_blobs(self, found: StoredObject) -> None:
        """All that an object was composed of with `adopt` is deleted: from now on its blobs go with it."""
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
        """Change the metadata of an existing object or version, keeping its body. Raises NotFound, Refused("ObjectLocked").

        Without `touch` it stays as old as it was. With `unless_locked`, a version under retention
        or legal hold is rejected: only its lock, tags and ACL may change.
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
        """Have an object or version lie in another storage policy ("" is the container's), and merge attributes. Nothing else changes.

        What is locked may move. Raises as `get_object`, what `check` does, PreconditionFailed("SourceChanged") when the body was
        replaced meanwhile, and Refused("NoSuchPolicy").
        """
        ...

    async def discard_objects(
        self, account: str, container: str, objects: Sequence[str], *, space: str = OBJECTS
    ) -> None:
        """See that some objects are not there, whatever they were: one round, no answer about them.

        For small ones that nobody else is changing: blobs are left to the sweep, and others may be told that they cannot
        know what became of their change. Raises NotFound("NoSuchContainer").
        """
        ...

    async def delete_object(
        self, where: ObjectName, *, check: Check | None = None
    ) -> ObjectRecord | None:
        """Delete an object; where versions are kept, put a marker above them, and return that.

        Raises NotFound("NoSuchContainer" | "NoSuchObject"); a marker is made whether or not there is an object.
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
        """Remove one version (b"": the null one) or marker for ever, and return it. The one before it is current then.

        Raises NotFound("NoSuchContainer" | "NoSuchVersion"), Refused("ObjectLocked").
        """
        ...

    async def delete_versions(
        self, where: ObjectName, requests: Sequence[VersionDelete]
    ) -> Sequence[ObjectRecord | RingstackError]:
        """Permanently delete several versions of one key in a single mutation.

        Returns one item per request: the deleted version, or the error that `delete_version`
        raises for it. Raises NotFound("NoSuchContainer").
        """
        ...

    async def prune_versions(self, where: ObjectName, choose: Choose) -> Sequence[ObjectRecord]:
        """Remove the versions that `choose` picks of all, which it is given newest first; returns them.

        Locked ones stay, and the newest does unless all go: nothing comes back by this. `choose` is pure and may be asked several times. Raises NotFound("NoSuchContainer").
        """
        ...
