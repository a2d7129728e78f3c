"""A `store.contract.Store` wrapper that archives overwritten objects.

It implements Swift's `X-Versions-Location` and `X-History-Location`, and lies below both APIs, so
it applies to every writer. The current object is first copied to `<length of the name, 3 hex
digits><name>/<seconds since 1970>`. A deletion restores the newest copy (`stack`) or writes a
delete marker (`history`). Copies move no data, and writers need no permission on the archive.

The old object is archived between the end of the new body and its commit. The commit succeeds only
if no other write has intervened.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from typing import Protocol

from core.env import Env
from core.errors import Conflict, NotFound, PreconditionFailed, Refused
from proxy.archive_names import (
    ARCHIVE,
    ARCHIVE_ROWS_MAX,
    DELETED_TYPE,
    EMPTY_MD5,
    HISTORY,
    RESTORED,
    Archive,
    archive_of,
    archived_name,
    draft_of,
    is_delete_marker,
    prefix_of,
)
from store.contract import Check, Finish, Store
from store.layer import StoreLayer
from store.record import (
    OBJECTS,
    Draft,
    ListQuery,
    ObjectName,
    ObjectRecord,
    ObjectRow,
    StoredObject,
)

TRIES_MAX = 8


class Write(Protocol):
    """A write with all arguments bound except its condition."""

    def __call__(self, *, check: Check | None) -> Awaitable[StoredObject]:
        """Perform the write under the condition `check`."""
        ...


class ArchivingStore(StoreLayer):
    """A store that copies replaced objects to their container's archive.

    `copier` returns the layer above this one. Copies must pass through that layer if it encrypts,
    because an object's key is bound to its name.
    """

    def __init__(self, store: Store, env: Env, copier: Callable[[], Store] | None = None) -> None:
        super().__init__(store)
        self._env = env
        self._copier: Callable[[], Store] = copier or (lambda: self)
        # Operations that replace nothing are delegated directly.
        self.get_object = store.get_object
        self.read = store.read
        self.local_reader = store.local_reader
        self.read_byte_ranges = store.read_byte_ranges
        self.update_object = store.update_object

    async def _archive_for(self, where: ObjectName, check: Check | None) -> Archive | None:
        """Return the archive to which a write must copy the object that it replaces.

        Return None if the container has no archive, `where` is not an ordinary object, or `check`
        shows that archiving is already handled. Raise NotFound if the container is missing.
        """
        if where.space != OBJECTS or isinstance(check, _ReplacementCheck):
            return None
        attributes = await self._store.container_attributes(where.account, where.container)
        return archive_of(attributes) if ARCHIVE in attributes else None

    # -- Writes -----------------------------------------------------------------------------------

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
        """Store a streamed object, archiving the object that it replaces.

        Raises:
            Conflict: Another write intervened (Contended).
        """
        put = partial(self._store.put_object, hashed=hashed, policy=policy)
        archive = await self._archive_for(where, check)
        if archive is None:
            return await put(where, body, finish, check=check)
        replacement = _ReplacementCheck(check)

        async def stream() -> AsyncIterator[bytes]:
            async for piece in body:
                yield piece
            replacement.expect(await self._archive_current(where, archive, check))

        try:
            return await put(where, stream(), finish, check=replacement)
        except _ReplacedError:
            raise contended() from None

    async def put_bytes(
        self,
        where: ObjectName,
        body: bytes,
        draft: Draft,
        *,
        check: Check | None = None,
        series: str = "",
        stored: Callable[[], None] | None = None,
    ) -> StoredObject:
        """Store an object from bytes, archiving the object that it replaces."""
        put = partial(self._store.put_bytes, where, body, draft, series=series, stored=stored)
        return await self._replace(where, put, check)

    async def copy_object(
        self,
        source: StoredObject,
        where: ObjectName,
        draft: Draft,
        *,
        check: Check | None = None,
        policy: str | None = None,
    ) -> StoredObject:
        """Copy an object, archiving the object that it replaces."""
        copy = partial(self._store.copy_object, source, where, draft, policy=policy)
        return await self._replace(where, copy, check)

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
        """Compose an object, archiving the object that it replaces."""
        compose = partial(
            self._store.compose_object,
            where,
            pieces,
            draft,
            adopt=adopt,
            request_id=request_id,
            policy=policy,
        )
        return await self._replace(where, compose, check)

    async def delete_object(
        self, where: ObjectName, *, check: Check | None = None, marker: Draft | None = None
    ) -> ObjectRecord | None:
        """Delete an object according to the container's archive mode."""
        archive = await self._archive_for(where, check)
        if archive is None:
            return await self._store.delete_object(where, check=check, marker=marker)
        for _ in range(TRIES_MAX):
            try:
                if archive.mode == HISTORY:
                    return await self._delete_with_marker(where, archive, check)
                return await self._restore_previous(where, archive, check)
            except _ReplacedError:
                continue
        raise contended()

    # -- Archives ---------------------------------------------------------------------------------

    async def _replace(self, where: ObjectName, write: Write, check: Check | None) -> StoredObject:
        """Archive the current object, then run `write`. Retry if the object changed in between."""
        archive = await self._archive_for(where, check)
        if archive is None:
            return await write(check=check)
        for _ in range(TRIES_MAX):
            replacement = _ReplacementCheck(check)
            replacement.expect(await self._archive_current(where, archive, check))
            try:
                return await write(check=replacement)
            except _ReplacedError:
                continue
        raise contended()

    async def _archive_current(
        self, where: ObjectName, archive: Archive, check: Check | None
    ) -> ObjectRecord | None:
        """Copy the current object to the archive if `check` passes, and return it.

        Raises:
            PreconditionFailed: The archive container is missing (NoArchive).
        """
        store = self._copier()
        for _ in range(TRIES_MAX):
            current = await self._current_record(where)
            if check is not None:
                check(current)
            if current is None:
                return None
            name = archived_name(where, archive, current.modified_us)
            try:
                source = await store.get_object(where)
                if source.record.modified_us == current.modified_us:
                    await store.copy_object(source, name, draft_of(source.record))
                    return current
            except NotFound as error:
                if error.code == "NoSuchContainer":
                    raise _no_archive(archive) from None
            except PreconditionFailed as error:
                if error.code != "SourceChanged":
                    raise
        raise contended()

    async def _delete_with_marker(
        self, where: ObjectName, archive: Archive, check: Check | None
    ) -> ObjectRecord | None:
        """Delete in history mode: archive the object and then a delete marker."""
        replacement = _ReplacementCheck(check)
        before = await self._archive_current(where, archive, check)
        replacement.expect(before)
        if before is None:
            return await self._store.delete_object(where, check=replacement)
        marker_name = archived_name(
            where, archive, max(self._env.wall_us(), before.modified_us + 1)
        )
        await self._store.put_bytes(marker_name, b"", Draft(DELETED_TYPE, {}, etag=EMPTY_MD5))
        try:
            return await self._store.delete_object(where, check=replacement)
        except Refused:  # The deletion failed, so remove its marker.
            with contextlib.suppress(NotFound):
                await self._store.delete_object(marker_name)
            raise

    async def _restore_previous(
        self, where: ObjectName, archive: Archive, check: Check | None
    ) -> ObjectRecord | None:
        """Delete an object by restoring its newest archived version (X-Versions-Location).

        If no version is archived, or the newest is a delete marker, the object is only deleted. If
        the object is already deleted, that marker is removed and the version before it is restored.
        """
        current = await self._current_record(where)
        replacement = _ReplacementCheck(check)
        replacement.expect(current)
        rows = await self._newest_archived(where, archive)
        to_delete: list[ObjectName] = []
        if current is not None and rows:
            copy = archived_name(where, archive, current.modified_us)
            # Remove leftovers: the copy made for a rejected write, or a restored copy that was not
            # deleted yet.
            for leftover_name in (copy.name, current.attributes.get(RESTORED)):
                if rows and rows[0].name == leftover_name:
                    to_delete.append(copy._replace(name=leftover_name))
                    del rows[0]
        newest_is_marker = bool(rows) and is_delete_marker(rows[0])
        if newest_is_marker and current is None:
            to_delete.append(where._replace(container=archive.container, name=rows[0].name))
            del rows[0]
            newest_is_marker = bool(rows) and is_delete_marker(rows[0])
        if rows and not newest_is_marker:
            older = where._replace(container=archive.container, name=rows[0].name)
            await self._restore(older, where, replacement)
            to_delete.insert(0, older)
        elif current is not None or not to_delete:
            await self._store.delete_object(where, check=replacement)
        for name in to_delete:
            with contextlib.suppress(NotFound):
                await self._store.delete_object(name)
        return None

    async def _restore(
        self, older: ObjectName, where: ObjectName, replacement: _ReplacementCheck
    ) -> None:
        try:
            source = await self._copier().get_object(older)
            draft = draft_of(source.record)
            draft.attributes[RESTORED] = older.name
            await self._copier().copy_object(source, where, draft, check=replacement)
        except NotFound:
            raise _ReplacedError from None
        except PreconditionFailed as error:
            if error.code == "SourceChanged":
                raise _ReplacedError from None
            raise

    async def _current_record(self, where: ObjectName) -> ObjectRecord | None:
        try:
            return (await self._store.get_object(where)).record
        except NotFound as error:
            if error.code == "NoSuchContainer":
                raise
            return None

    async def _newest_archived(self, where: ObjectName, archive: Archive) -> list[ObjectRow]:
        """Return an object's most recent archived versions, newest first."""
        query = ListQuery(prefix=prefix_of(where.name), limit=ARCHIVE_ROWS_MAX, reverse=True)
        try:
            page = await self._store.list_objects(where.account, archive.container, query)
        except NotFound:
            return []
        return list(page.rows)


class _ReplacedError(PreconditionFailed):
    """Error raised when the object to replace is not the one that was archived."""

    def __init__(self) -> None:
        super().__init__("Replaced", "the object was modified by a concurrent write")


class _ReplacementCheck:
    """A write condition that fails if the object has changed since it was archived.

    It also runs the caller's own `check`. A write that carries this condition is not archived
    again.
    """

    def __init__(self, check: Check | None) -> None:
        self._check = check
        self._has_expectation = False
        self._modified_us: int | None = None

    def expect(self, record: ObjectRecord | None) -> None:
        """Require `record` to be the current object from now on."""
        self._has_expectation = True
        self._modified_us = None if record is None else record.modified_us

    def __call__(self, record: ObjectRecord | None) -> None:
        """Raise _ReplacedError if the object has changed, then run the wrapped check."""
        if self._has_expectation and self._modified_us != (
            None if record is None else record.modified_us
        ):
            raise _ReplacedError
        if self._check is not None:
            self._check(record)


def _no_archive(archive: Archive) -> PreconditionFailed:
    text = f"the container {archive.container!r} for older versions is missing"
    return PreconditionFailed("NoArchive", text)


def contended() -> Conflict:
    """Return the retryable Conflict for a write that concurrent writes kept from committing."""
    return Conflict("Contended", "the object is being changed by concurrent requests; try again")
