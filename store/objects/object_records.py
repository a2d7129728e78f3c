"""Reads and mutations of object records, each of which is stored in one register.

A mutation can need work outside the register, such as moving an old version's inline body to blobs,
its long fields to an overflow record, or its entry to a page. `ObjectRecords` does that work and
retries the mutation.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import Any

import msgspec

from core.errors import Conflict, Corrupt, NotFound, PreconditionFailed, Refused, RingstackError
from core.limits import INLINE_BYTES_MAX
from objectd import wire
from ring.policy import Policy
from store import envelope, names, object_lock
from store.blob.blobs import Blobs
from store.changes.recorder import ChangeRecorder, Describe
from store.cluster import Cluster
from store.concurrent import map_concurrently
from store.container.containers import ContainerHandle, Containers
from store.container.resumable import ResumableWrites
from store.container.shard_listing import OnPassed
from store.contract import Check, Deleted
from store.deletion_clock import DeletionClock
from store.history import versions
from store.history.paged_history import PagedHistory
from store.objects.decision import (
    BlobNeeded,
    ExpireMutation,
    OverflowNeeded,
    PruneMutation,
    PutMutation,
    RemoveVersionsMutation,
    TimeNeeded,
    VersionedMutation,
    VersioningNeeded,
    VersionTooLong,
    existing_object,
    is_deleted_or_expired,
    live_version,
    no_version,
    source_changed,
    stored_record,
)
from store.objects.page_store import PageStore
from store.objects.reaper import Reaper
from store.objects.settled_read import read_settled
from store.pending_changes import Kind
from store.record import OBJECTS, SPACES, VERSIONS, ObjectName, ObjectRecord, StoredObject
from store.register.mutation_attempt import Attempt
from store.register.register_types import Decide, MutationResult, NewRecord, Register, StoredRecord
from store.register.registers import Registers
from store.shards import TINY_BYTES
from store.split.merge_monitor import MergeMonitor
from store.split.monitor import ShardMonitor

log = logging.getLogger("ringstack.store")

PRESERVING_MUTATIONS = (
    RemoveVersionsMutation,
    PruneMutation,
)  # Mutations that may leave the newest version unchanged.
SHARE_CONCURRENCY = 16  # Records marked concurrently as sharing their blobs.


class ObjectRecords:
    """The object records of a cluster. `Store` documents `get_object` and `own_blobs`."""

    def __init__(  # noqa: PLR0913
        self,
        cluster: Cluster,
        registers: Registers,
        containers: Containers,
        blobs: Blobs,
        reaper: Reaper,
        *,
        pages: PageStore,
        changes: ChangeRecorder,
        long_version_bytes: int,
    ) -> None:
        self._env = cluster.env
        self._registers = registers
        self._containers = containers
        self.writes = ResumableWrites(registers, containers)
        self._blobs = blobs
        self._reaper = reaper
        self._pages = pages
        self._changes = changes
        self.deletion_clock = DeletionClock(cluster.env, registers)
        self._cluster = cluster
        self._long_version_bytes = long_version_bytes
        self.monitor: ShardMonitor | None = None  # Set in a process that splits containers.
        self.merges: MergeMonitor | None = None  # Set together with `monitor`.

    # -- Reading -----------------------------------------------------------------------------------

    async def get_object(
        self, where: ObjectName, *, version_id: bytes | None = None
    ) -> StoredObject:
        names.check_names(where.account, where.container, where.name)

        async def use(handle: ContainerHandle) -> StoredObject:
            register = register_of(handle, where)
            read = partial(self._registers.read, register)
            if (stage := handle.record.versioned_stage) and where.space == OBJECTS:
                read = partial(read_settled, self._registers, register, stage)
            if version_id is None:
                return self._current_version(where, await read())
            choose = partial(self._object_version, where, version_id, versioning_of(handle, where))
            return await self._pages.select(where, read, choose)

        missed = ""
        while True:
            stored_object = await self._containers.with_handle(where.account, where.container, use)
            name = stored_object.record.overflow
            if not name:
                return stored_object
            try:
                overflow = await self.get_object(overflow_name_of(where, name))
            except NotFound:  # The version has since been deleted or become the newest.
                missed = note_missing_overflow(name, missed)
                continue
            return stored_object._replace(
                record=versions.merge_overflow(stored_object.record, overflow.record)
            )

    def _current_version(self, where: ObjectName, stored: StoredRecord) -> StoredObject:
        record = stored_record(stored)
        if record is None or is_deleted_or_expired(record, self._env.wall_us()):
            if record is not None and record.is_marker:
                raise Deleted(where, record)
            raise no_object(where)
        return StoredObject(where, record, stored.inline, stored.ballot)

    def _object_version(
        self,
        where: ObjectName,
        version_id: bytes,
        versioning: str,
        pages: PagedHistory,
        stored: StoredRecord,
    ) -> StoredObject:
        version = live_version(pages, stored, version_id, self._env.wall_us(), versioning)
        if version is None:
            raise no_version()
        is_newest = names.decode_object(stored.record).version_id == version_id
        inline = stored.inline if is_newest else b""
        return StoredObject(where, versions.without_history(version), inline, stored.ballot)

    # -- Mutations ---------------------------------------------------------------------------------

    async def mutate(
        self,
        where: ObjectName,
        decide: Decide,
        *,
        needs_inline: bool = False,
        series: str = "",
        request_id: bytes = b"",
        describe: Describe | None = None,
    ) -> MutationResult:
        """Atomically replace an object's record with `decide(current)`.

        If the cached container settings prove outdated, they are reloaded and the mutation is
        resumed. `describe` returns the effects that clients can see, for the change record.
        `Registers.mutate` describes the other arguments.
        """

        async def use(handle: ContainerHandle, attempt: Attempt) -> MutationResult:
            register = register_of(handle, where)
            if self.monitor is not None and where.space == OBJECTS:
                self.monitor.count_write(where, register.range_id)
                if handle.record.split is not None:
                    async with self.monitor.write_slot(handle, register.range_id):
                        return await write(handle, register, attempt)
            return await write(handle, register, attempt)

        async def write(
            handle: ContainerHandle, register: Register, attempt: Attempt
        ) -> MutationResult:
            versioning = versioning_of(handle, where)
            if isinstance(decide, VersionedMutation):
                decide.set_container(versioning, handle.record.attributes, self._long_version_bytes)
                decide.location = where.account, where.container
                if object_lock.BUCKET in handle.record.attributes:
                    decide.retention_start_us = await self.deletion_clock.lower_bound_us()
            inline = needs_inline or bool(versioning) or isinstance(decide, PRESERVING_MUTATIONS)
            if describe is not None and self._changes.has_consumers(handle, where):
                run = partial(
                    self._registers.mutate, register, needs_inline=inline, attempt=attempt
                )
                outcome = await self._changes.record(handle, where, decide, describe, run)
            else:
                outcome = await self._registers.mutate(
                    register, decide, needs_inline=inline, series=series.encode(), attempt=attempt
                )
            if handle.record.shards and where.space == OBJECTS:
                self._count_deletion(where[:2], handle, register.name, outcome)
            return outcome

        return await self.writes.run(where, use, request_id)

    def _count_deletion(
        self,
        location: tuple[str, str],
        handle: ContainerHandle,
        name: bytes,
        outcome: MutationResult,
    ) -> None:
        """Report a mutation of an object to the merge monitor, unless the object is still live."""
        flags = outcome.before.flags if outcome.new is None else outcome.new.flags
        if self.merges is not None and len(handle.record.shards) > 1 and not flags & wire.LIVE:
            self.merges.count_deletion(location, handle.record.shards, name)

    def listing_observer(self, account: str, container: str) -> OnPassed | None:
        """Return the function that reports the shards of a listing to the merge monitor."""
        if self.merges is None:
            return None
        return partial(self.merges.count_listing, (account, container))

    def inline_bytes_max(self, handle: ContainerHandle, where: ObjectName) -> int:
        """Return the size of the largest body that may be stored in the register of `where`."""
        may_inline = self.monitor is None or self.monitor.may_inline(handle, where)
        return INLINE_BYTES_MAX if may_inline else TINY_BYTES

    async def mutate_version(
        self,
        where: ObjectName,
        pages: PagedHistory,
        decide: Decide,
        describe: Describe | None = None,
    ) -> MutationResult:
        """Run a mutation that finds and replaces one version through `pages`."""
        attempt = partial(self.mutate, where, decide, needs_inline=True, describe=describe)
        return await self._pages.mutate(where, pages, attempt)

    async def commit(
        self,
        where: ObjectName,
        mutation: PutMutation,
        kind: Kind = Kind.PUT,
        *,
        series: str = "",
        request_id: bytes = b"",
    ) -> StoredObject:
        """Commit the record as the current version of `where` in one register mutation."""
        mutation.kind = kind
        outcome = await self.supersede(where, mutation, series=series, request_id=request_id)
        if request_id and outcome.new is None:
            raise Conflict("AlreadyDone", "this request already took effect")
        return self.finish_commit(where, mutation, outcome)

    def finish_commit(
        self, where: ObjectName, mutation: PutMutation, outcome: MutationResult
    ) -> StoredObject:
        """Queue the replaced version's blobs for deletion, and return the new object."""
        self._reaper.retire_replaced(outcome, mutation.new_record, mutation.pages.known)
        return StoredObject(where, mutation.new_record, mutation.body.inline, outcome.ballot)

    async def supersede(
        self,
        where: ObjectName,
        decide: VersionedMutation,
        *,
        series: str = "",
        request_id: bytes = b"",
    ) -> MutationResult:
        """Run a mutation that may keep the current record as an older version.

        An older version cannot be inline, so its body is first written to blobs.
        """
        missed = ""
        attempt = partial(
            self.mutate,
            where,
            decide,
            series=series,
            request_id=request_id,
            describe=decide.describe,
        )
        while True:
            try:
                outcome = await self._pages.mutate(where, decide.pages, attempt)
            except BlobNeeded as old:
                handle = await self._containers.cached(where.account, where.container)
                policy = self._cluster.policies[handle.record.policy]
                written = await self._blobs.write(policy, handle.range_id(where.space), old.inline)
                decide.inline_blobs[old.inline] = written
            except TimeNeeded:
                decide.confirmed_us = await self.lock_time_us()
            except VersionTooLong as long:
                await self._write_overflow(where, decide, long.record)
            except OverflowNeeded as aside:
                try:
                    await self._load_overflow(where, decide, aside.name)
                except (
                    NotFound,
                    PreconditionFailed,
                ):  # The version has since been deleted or become the newest.
                    missed = note_missing_overflow(aside.name, missed)
            except Refused:
                await self._try_clean_up(where, decide, None)
                raise
            else:
                await self._try_clean_up(where, decide, outcome)
                return outcome

    async def lock_time_us(self) -> int:
        """Return the time used to check retention expiry, or raise Unavailable."""
        return await self.deletion_clock.now_us()

    async def _write_overflow(
        self, where: ObjectName, decide: VersionedMutation, record: ObjectRecord
    ) -> None:
        """Store the long fields of a version in a separate overflow record.

        The overflow record is marked `borrowed`, because the current version still references the
        same blobs. It owns them only once a newer version has replaced that version.
        """
        name = f"{where.name}\0{self._env.random_bytes(16).hex()}"
        stamp = await self._blobs.touch(record.manifest)
        # Expiry applies to the object name, not to the version's content.
        overflow = msgspec.structs.replace(record, part_of=where, borrowed=True, expires_s=0)
        entry = names.object_entry(overflow, b"", stamp=stamp)
        # This mutation will have finished by then.
        check_s = self._env.wall_us() // 1_000_000 + names.PART_CHECK_S
        entry = entry._replace(expires_s=check_s)
        await self.mutate(overflow_name_of(where, name), lambda _: entry)
        decide.overflow_names[names.encode_object(record)] = name

    async def _load_overflow(self, where: ObjectName, decide: VersionedMutation, name: str) -> None:
        """Load the overflow record of a version that is about to become the newest.

        Both records then reference its blobs, so they are marked as shared.
        """
        overflow = await self.get_object(overflow_name_of(where, name))
        await self.share([overflow])
        decide.fetched_overflows[name] = (
            overflow.record,
            await self._blobs.touch(overflow.record.manifest),
        )

    async def _try_clean_up(
        self, where: ObjectName, decide: VersionedMutation, outcome: MutationResult | None
    ) -> None:
        """Release blobs and overflow records that a mutation has made unnecessary.

        Failures are left to the cleanup of orphaned records and to the sweep.
        """
        if not (
            decide.inline_blobs
            or decide.overflow_names
            or (outcome is not None and decide.versioning)
        ):
            return
        if outcome is not None and not outcome.certain:
            return  # The record that took effect may be that of any attempt.
        try:
            await self._clean_up(where, decide, outcome)
        except RingstackError as error:
            log.info(
                "cleanup failed; the version's leftover data is removed later: %s", error.message
            )

    async def _clean_up(
        self, where: ObjectName, decide: VersionedMutation, outcome: MutationResult | None
    ) -> None:
        new_record = decide.new_record if outcome is not None else None
        remaining = versions.only_versions(versions.known_history(new_record, decide.pages.known))
        live_overflow_names = {version.overflow for version in remaining}
        for packed, name in decide.overflow_names.items():
            overflow_name = overflow_name_of(where, name)
            if name in live_overflow_names:
                remaining.append(names.decode_object(packed))
                # Borrowed blobs are still referenced by other records.
                if not remaining[-1].borrowed:
                    await self.own_blobs(await self.get_object(overflow_name))
            else:
                await self.mutate(overflow_name, lambda _: NewRecord(envelope.NIL))
        self._drop_unused_inline_blobs(decide, remaining)
        if outcome is None or outcome.new is None or not outcome.before.exists:
            return
        old = names.decode_object(outcome.before.record)
        for name in versions.unused_overflow_names(old, new_record, decide.pages.known) - {""}:
            deletion = await self.mutate(
                overflow_name_of(where, name), lambda _: NewRecord(envelope.NIL)
            )
            self._reaper.retire_replaced(deletion)

    def _drop_unused_inline_blobs(
        self, decide: VersionedMutation, live_versions: Iterable[ObjectRecord]
    ) -> None:
        """Drop the blobs written for versions that have since changed or been deleted."""
        referenced = {extent.blob for version in live_versions for extent in version.manifest}
        extents = [written.extent for written in decide.inline_blobs.values()]
        self._blobs.drop(
            [(extent.blob, extent.policy) for extent in extents if extent.blob not in referenced]
        )

    def send_next(
        self,
        where: ObjectName,
        mutation: PutMutation,
        series: str,
        stored: Callable[[], None] | None,
    ) -> Coroutine[Any, Any, StoredObject] | None:
        """Start writing a small object whose name is the next in sequence under prefix `series`.

        Return a coroutine that finishes the write. Return None if the caller must use the normal
        write path, for example because the container is versioned or not cached.
        """
        handle = self._containers.peek(where.account, where.container)
        if (
            handle is None
            or versioning_of(handle, where)
            or self._changes.has_consumers(handle, where)
        ):
            return None
        register = register_of(handle, where)
        sent = self._registers.send_next(register, mutation, series.encode(), stored)
        if sent is None:
            return None

        async def settle() -> StoredObject:
            return self.finish_commit(where, mutation, await self._registers.wait_stored(sent))

        return settle()

    async def check_early(self, where: ObjectName, check: Check) -> None:
        """Run `check` before the body is read. The authoritative check runs at the commit."""

        async def use(handle: ContainerHandle) -> StoredRecord:
            return await self._registers.read(register_of(handle, where), inline=False)

        stored = await self._containers.with_handle(where.account, where.container, use)
        check(existing_object(stored, self._env))

    async def expire(
        self, register: Register, now_us: int, policy: Policy
    ) -> tuple[MutationResult, ObjectRecord | None]:
        """Delete an expired object; return the outcome and the delete marker, if any.

        An inline body that is kept as an older version is written to blobs in `policy`.

        Raises:
            PreconditionFailed: The object has not expired (NotExpired).
            Stale: The range was fenced at a later stage.
        """
        decide = ExpireMutation(self._env, now_us, register.stage)
        try:
            outcome = await self._expire_register(register, decide, policy, decide)
        except VersioningNeeded as needed:
            outcome = await self._expire_in_container(register, decide, policy, needed)
        return outcome, decide.new_record

    async def _expire_in_container(
        self, reported: Register, decide: ExpireMutation, policy: Policy, needed: VersioningNeeded
    ) -> MutationResult:
        """Expire an object in the shard that the container's map names.

        The range that reported the object may hold only an outdated copy from a split.
        """

        async def use(handle: ContainerHandle) -> MutationResult:
            decide.container_versioning = handle.record.attributes.get(versions.ATTRIBUTE, "")
            register = _shard_register(handle, reported)
            where = ObjectName(needed.account, needed.container, reported.name.decode())
            run = partial(self._expire_register, register, decide, policy)
            if register == register_of(handle, where) and self._changes.has_consumers(
                handle, where
            ):
                outcome = await self._changes.record(handle, where, decide, decide.describe, run)
            else:
                outcome = await run(decide)
            self._count_deletion(where[:2], handle, reported.name, outcome)
            return outcome

        try:
            return await self._containers.with_handle(needed.account, needed.container, use)
        except NotFound:
            # The container is gone. Other records may share the blobs, so the sweep decides.
            outcome = await self._registers.mutate(reported, lambda _: NewRecord(envelope.NIL))
            return outcome._replace(certain=False)

    async def _expire_register(
        self, register: Register, expiry: ExpireMutation, policy: Policy, decide: Decide
    ) -> MutationResult:
        while True:
            try:
                return await self._registers.mutate(register, decide, needs_inline=True)
            # If the blob turns out to be unneeded, the sweep removes it.
            except BlobNeeded as old:
                written = await self._blobs.write(policy, register.range_id, old.inline)
                expiry.inline_blobs[old.inline] = written

    # -- Blob ownership ----------------------------------------------------------------------------

    async def share(self, sources: Iterable[StoredObject]) -> None:
        """Mark records as shared before any other record references their blobs.

        Deleting one of the records then leaves the blobs in place. This is the only way to create a
        second reference.

        Raises:
            PreconditionFailed: A source changed since it was read (SourceChanged). Its blobs may be
                pending deletion and must not be referenced again.
        """

        async def mark_shared(source: StoredObject) -> None:
            pages = PagedHistory(self._env.random_bytes)

            def decide(current: StoredRecord) -> NewRecord | None:
                version = _version_with_same_manifest(pages, current, source.record)
                if version is None:
                    raise source_changed()
                if version.shared:
                    return None
                return pages.replace(current, msgspec.structs.replace(version, shared=True))

            aside = source.record.overflow
            where = overflow_name_of(source.where, aside) if aside else source.where
            await self.mutate_version(where, pages, decide)

        unshared = {
            (candidate.where, candidate.record.manifest[0]): candidate
            for candidate in sources
            if candidate.record.manifest and not candidate.record.shared
        }
        await map_concurrently(unshared.values(), mark_shared, concurrency=SHARE_CONCURRENCY)

    async def own_blobs(self, stored_object: StoredObject) -> None:
        pages = PagedHistory(self._env.random_bytes)

        def decide(current: StoredRecord) -> NewRecord | None:
            version = _version_with_same_manifest(pages, current, stored_object.record)
            if version is None or not version.borrowed:
                return None
            return pages.replace(current, msgspec.structs.replace(version, borrowed=False))

        if stored_object.record.borrowed:
            await self.mutate_version(stored_object.where, pages, decide)


def register_of(handle: ContainerHandle, where: ObjectName) -> Register:
    """Return the register that stores an object's record."""
    return handle.register(where.name.encode(), where.space)


def _shard_register(handle: ContainerHandle, reported: Register) -> Register:
    """Return the current register of a name that a device reported in any range of a container."""
    spaces = {handle.range_id(space): space for space in SPACES}
    return handle.register(reported.name, spaces.get(reported.range_id, OBJECTS))


def note_missing_overflow(name: str, missed: str) -> str:
    """Return `name`, or raise Corrupt if this overflow record is missing twice in a row.

    `missed` is the name that was missing in the previous attempt. One miss can result from a
    concurrent change. A second miss, after the version was reloaded, means that the record is lost.
    """
    if name == missed:
        raise Corrupt("VersionIncomplete", f"a part of a version's record is missing: {name!r}")
    return name


def overflow_name_of(where: ObjectName, name: str) -> ObjectName:
    """Return the name of the overflow record that holds a version's long fields."""
    return where._replace(name=name, space=VERSIONS)


def versioning_of(handle: ContainerHandle, where: ObjectName) -> str:
    """Return the versioning state for `where`. Only the OBJECTS space has versions."""
    return handle.record.attributes.get(versions.ATTRIBUTE, "") if where.space == OBJECTS else ""


def _version_with_same_manifest(
    pages: PagedHistory, current: StoredRecord, record: ObjectRecord
) -> ObjectRecord | None:
    """Return the newest version if it has the manifest of `record`, or else the same version.

    Return None if that version is deleted or has another manifest.
    """
    newest = stored_record(current)
    if newest is not None and newest.manifest == record.manifest:
        return newest
    version = pages.find(current, record.version_id)
    return version if version is not None and version.manifest == record.manifest else None


def no_object(where: ObjectName) -> NotFound:
    """Return the error for a missing object."""
    return NotFound("NoSuchObject", f"there is no object {where.name!r}")
