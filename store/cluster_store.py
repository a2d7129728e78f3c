"""Cluster-backed implementation of `store.contract.Store`.

A PUT looks up the container, stripes the body into durable blobs, and performs one register
mutation. The object exists only from that commit on. Work that can wait, such as dropping the old
version's blobs, is queued after the commit.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from contextlib import aclosing
from typing import Any, cast

from core.env import Buffer
from core.errors import Refused, RingstackError
from core.limits import INLINE_BYTES_MAX, MANIFEST_ENTRIES_MAX
from objectd import wire
from ring.policy import Policy
from store import names
from store.blob.batch_read import ByteRange
from store.blob.blobs import Blobs
from store.cached_read import CachedReads
from store.capacity import LOW_SPACE_DELAY_S, Capacity
from store.changes.recorder import ChangeRecorder
from store.cluster import Cluster
from store.container.containers import ContainerHandle, Containers, find_policy
from store.container.shard_listing import as_object_page, object_page
from store.contract import (
    PRUNE_VERSIONS_MAX,
    AttributeChange,
    Change,
    Check,
    Choose,
    Finish,
    LocalReader,
    VersionDelete,
)
from store.history import versions
from store.history.paged_history import PAGE_ENTRIES
from store.objects.body import BodyWriter, StoredBody, read_extents, read_inline
from store.objects.composition import inline_body, manifest_of
from store.objects.decision import (
    DeleteMutation,
    NothingRemoved,
    PruneMutation,
    PutMutation,
    RemoveVersionsMutation,
)
from store.objects.object_records import ObjectRecords, no_object, overflow_name_of, register_of
from store.objects.object_update import update_metadata
from store.objects.page_store import PageStore
from store.objects.policy_transition import PolicyTransition
from store.objects.reader_leases import LeasedStream, ReaderLeases
from store.objects.reaper import DELAY_S, Reaper
from store.objects.version_listing import VersionListing
from store.pending_changes import Kind
from store.purge import Purge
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
    VersionSummary,
)
from store.register.ranges import Ranges
from store.register.record_cache import RecordCache
from store.register.register_types import MutationResult, Register, unchanged_record
from store.register.registers import Registers
from store.shards import ShardLimits
from store.split.merge_monitor import MergeMonitor
from store.split.monitor import ShardMonitor
from store.split.splitter import Splitter


class ClusterStore:
    """Accounts, containers and objects on the ring.

    With `shard_limits`, this process splits and merges the shards that it uses. A process that
    serves client reads passes a `cache` for records. Such a process also keeps one replica of each
    blob that it writes in the page cache. `shares_containers` means that other processes serve
    clients from the same containers, so a change of a container waits for their caches to expire.
    """

    def __init__(
        self,
        cluster: Cluster,
        *,
        reap_delay_s: float = DELAY_S,
        long_version_bytes: int = versions.LONG_BYTES,
        shard_limits: ShardLimits | None = None,
        page_entries: int = PAGE_ENTRIES,
        cache: RecordCache | None = None,
        shares_containers: bool = False,
    ) -> None:
        self._cluster = cluster
        self._env = cluster.env
        self.registers = Registers(cluster, cache)
        self.ranges = Ranges(cluster, self.registers)
        self._containers = Containers(
            cluster, self.registers, self.ranges, is_shared=shares_containers
        )
        self.changes = ChangeRecorder(cluster, self.registers, self.ranges, self._containers)
        self.list_container_records = self._containers.list_records
        self.blobs = Blobs(cluster, keep_cached=cache is not None)
        self._capacity = capacity = Capacity(cluster) if reap_delay_s > LOW_SPACE_DELAY_S else None
        self.readers = ReaderLeases(
            cluster.env, self.blobs, self.registers, self.ranges, reap_delay_s, capacity
        )
        self.reaper = Reaper(
            cluster.env,
            self.blobs,
            self.registers,
            reap_delay_s,
            self.readers.blobs_being_read,
            capacity,
        )
        self.pages = PageStore(cluster.env, self.registers, self._containers, page_entries)
        self.purge = Purge(self.registers, self.ranges, self._containers, self.reaper, self.pages)
        self.records = ObjectRecords(
            cluster,
            self.registers,
            self._containers,
            self.blobs,
            self.reaper,
            pages=self.pages,
            changes=self.changes,
            long_version_bytes=long_version_bytes,
        )
        limits = shard_limits or ShardLimits()
        self.splitter = Splitter(cluster, self.registers, self._containers, limits)
        if shard_limits is not None:
            self.records.monitor = ShardMonitor(cluster, self.splitter, limits)
            self.records.merges = MergeMonitor(cluster, self._containers, self.splitter, limits)
        self.cached = CachedReads(self._containers, self.registers, self.blobs) if cache else None
        self.time = self.records.deletion_clock
        # Bound directly, so that reads pass through no extra coroutine.
        self.get_object = self.records.get_object
        self.own_blobs = self.records.own_blobs
        self.list_versions = VersionListing(
            self.registers, self.ranges, self._containers, self.pages, self.records
        ).list_versions
        policies = cluster.epoch.policies
        # The default policy comes first.
        self.policies = tuple(sorted(policies, key=lambda policy: not policy.is_default))

    # -- Accounts and containers ------------------------------------------------------------------

    async def get_account(self, account: str) -> AccountInfo:
        return await self._containers.get_account(account)

    async def account_attributes(self, account: str) -> Mapping[str, str]:
        return (await self._containers.account_record(account)).attributes

    async def update_account(self, account: str, change: AttributeChange) -> None:
        await self._containers.update_account(account, change)

    async def list_containers(self, account: str, query: ListQuery) -> ContainerPage:
        return await self._containers.list_containers(account, query)

    async def part_bytes(self, account: str, container: str = "") -> Mapping[str, int]:
        return await self._containers.part_bytes(account, container)

    async def create_container(
        self,
        account: str,
        container: str,
        *,
        policy: str | None,
        change: AttributeChange,
        only_new: bool = False,
    ) -> bool:
        storage_policy = (
            None if policy is None else find_policy(self._cluster.epoch.policies, policy)
        )
        return await self._containers.create(
            account, container, storage_policy, change, only_new=only_new
        )

    async def get_container(self, account: str, container: str) -> ContainerRecord:
        return (await self._containers.read(account, container)).record

    async def count_container(self, account: str, container: str) -> ContainerInfo:
        return await self._containers.info(account, container)

    async def container_attributes(self, account: str, container: str) -> Mapping[str, str]:
        return (await self._containers.cached(account, container)).record.attributes

    async def update_container(self, account: str, container: str, change: AttributeChange) -> None:
        await self._containers.update(account, container, change)

    async def delete_container(self, account: str, container: str) -> None:
        async def prepare(fenced: ContainerHandle) -> bool:
            await self.changes.forward_all(account, container, fenced)
            return await self.purge.record_intent(account, container, fenced, self._env.wall_us())

        to_purge = await self._containers.delete(account, container, prepare)
        if to_purge is not None:
            self.purge.begin(to_purge)

    async def list_objects(
        self, account: str, container: str, query: ListQuery, *, space: str = OBJECTS
    ) -> ObjectPage:
        on_passed = self.records.listing_observer(account, container)

        async def use(handle: ContainerHandle) -> ObjectPage:
            listed = await object_page(
                self.ranges, handle.record, query, VersionSummary, space=space, on_passed=on_passed
            )
            return as_object_page(listed)

        return await self._containers.with_handle(account, container, use)

    # -- Objects ----------------------------------------------------------------------------------

    def read(
        self, stored_object: StoredObject, start: int = 0, length: int | None = None
    ) -> AsyncIterator[bytes]:
        size, manifest = stored_object.record.body_size, stored_object.record.manifest
        length = size - start if length is None else min(length, size - start)
        if not manifest:
            return read_inline(stored_object.inline[start : start + length])
        pieces: Any = read_extents(
            self.blobs, manifest, start, length
        )  # Transports accept any buffer type.
        return self.readers.stream(manifest, pieces)

    def local_reader(self, stored_object: StoredObject) -> LocalReader | None:
        manifest = stored_object.record.manifest
        return self.blobs.local_reader(manifest[0]) if len(manifest) == 1 else None

    async def read_byte_ranges(
        self, ranges: Sequence[tuple[StoredObject, int, int]]
    ) -> list[Buffer | None]:
        single = {
            number: ByteRange(stored_object.record.manifest[0], start, length)
            for number, (stored_object, start, length) in enumerate(ranges)
            if len(stored_object.record.manifest) == 1 and stored_object.record.manifest[0].single
        }
        read = await self.blobs.read_byte_ranges(list(single.values()))
        answers = dict(zip(single, read, strict=True))
        return [answers.get(number) for number in range(len(ranges))]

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
        names.check_names(where.account, where.container, where.name)
        if check is not None:
            await self.records.check_early(where, check)
        handle = await self._containers.cached(where.account, where.container)
        target_policy = self._policy(handle, policy)
        writer = BodyWriter(
            self._env, self.blobs, target_policy, handle.range_id(where.space), self._capacity
        )
        inline_bytes_max = self.records.inline_bytes_max(handle, where)
        stored = await writer.write(body, hashed=hashed, inline_bytes_max=inline_bytes_max)
        try:
            draft = finish(BodyDigest(stored.size, stored.md5))
        except BaseException:
            await writer.abandon()
            raise
        try:
            return await self.records.commit(where, PutMutation(self._env, draft, stored, check))
        except Refused:
            # After any other error the record may still commit, so the sweep decides about its
            # blobs.
            await writer.abandon()
            raise

    def _policy(self, handle: ContainerHandle, name: str) -> Policy:
        """Return the named storage policy, or the container's if `name` is empty.

        Raises:
            Refused: No policy has that name (NoSuchPolicy).
        """
        if name:
            return find_policy(self._cluster.epoch.policies, name)
        return self._cluster.policies[handle.record.policy]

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
        if series and draft.etag is not None and len(body) <= INLINE_BYTES_MAX:
            decision = PutMutation(self._env, draft, StoredBody((), body, len(body), ""), check)
            sent = self.records.send_next(where, decision, series, stored)
            if sent is not None:
                return sent
        return self._put_bytes(where, body, draft, check, series)

    async def _put_bytes(
        self, where: ObjectName, body: bytes, draft: Draft, check: Check | None, series: str
    ) -> StoredObject:
        names.check_names(where.account, where.container, where.name)
        if draft.etag is None:
            raise Refused("EtagRequired", "a body stored in a single call needs an ETag")
        if len(body) <= INLINE_BYTES_MAX:
            decision = PutMutation(self._env, draft, StoredBody((), body, len(body), ""), check)
            return await self.records.commit(where, decision, series=series)
        handle = await self._containers.cached(where.account, where.container)
        policy = self._cluster.policies[handle.record.policy]
        writer = BodyWriter(self._env, self.blobs, policy, handle.range_id(where.space))
        stored = await writer.write_bytes(body)
        try:
            decision = PutMutation(self._env, draft, stored, check)
            return await self.records.commit(where, decision, series=series)
        except Refused:
            await writer.abandon()
            raise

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
        names.check_names(where.account, where.container, where.name)
        container = await self.container_attributes(where.account, where.container)
        return await update_metadata(
            self._env,
            self.records,
            where,
            container,
            change,
            touch=touch,
            version_id=version_id,
            bypass_lock=bypass_lock,
            unless_locked=unless_locked,
        )

    async def move_object(
        self,
        where: ObjectName,
        policy: str,
        change: AttributeChange,
        *,
        check: Check | None = None,
        version_id: bytes | None = None,
    ) -> None:
        """Move an object to another storage policy, as `Store.move_object` describes.

        A crash leaves the object intact, and the sweep collects any orphaned blobs.
        """
        stored_object = await self.get_object(where, version_id=version_id)
        record = stored_object.record
        if check is not None:
            check(record)
        writer, body = await self._rewrite_body(stored_object, where, policy)
        expected_manifest = record.manifest
        try:
            if record.overflow:  # The overflow record references the blobs.
                if body is not None:
                    overflow_name = overflow_name_of(where, record.overflow)
                    await self._move(
                        overflow_name,
                        PolicyTransition(self._env, record, expected_manifest, body, {}),
                    )
                body, expected_manifest = None, ()
            await self._move(
                where, PolicyTransition(self._env, record, expected_manifest, body, change, check)
            )
        except Refused:
            if body is not None:
                await writer.abandon()
            raise

    async def _move(self, where: ObjectName, decide: PolicyTransition) -> None:
        outcome = await self.records.mutate_version(where, decide.pages, decide, decide.describe)
        if outcome.certain and decide.replaced is not None:
            self.reaper.retire(decide.replaced)

    async def _rewrite_body(
        self, stored_object: StoredObject, where: ObjectName, policy: str
    ) -> tuple[BodyWriter, StoredBody | None]:
        """Rewrite a stored body in `policy` for `where`; return the writer and new body.

        The body is None if it is inline or already uses that policy.
        """
        handle = await self._containers.cached(where.account, where.container)
        target_policy = self._policy(handle, policy)
        writer = BodyWriter(
            self._env, self.blobs, target_policy, handle.range_id(where.space), self._capacity
        )
        if all(extent.policy == target_policy.id for extent in stored_object.record.manifest):
            return writer, None
        # After an error, the traceback would keep the stream and its reader lease alive.
        async with aclosing(cast("LeasedStream[bytes]", self.read(stored_object))) as source:
            return writer, await writer.write(source, hashed=False, inline_bytes_max=0)

    async def discard_objects(
        self, account: str, container: str, objects: Sequence[str], *, space: str = OBJECTS
    ) -> None:
        for name in objects:
            names.check_names(account, container, name)
        await self.records.writes.discard(account, container, objects, space)

    async def delete_object(
        self, where: ObjectName, *, check: Check | None = None, marker: Draft | None = None
    ) -> ObjectRecord | None:
        names.check_names(where.account, where.container, where.name)
        decide = DeleteMutation(self._env, check, marker)
        outcome = await self.records.supersede(where, decide)
        self.reaper.retire_replaced(outcome, decide.new_record, decide.pages.known)
        if decide.new_record is None and decide.deleted is None:
            # The object had expired. It has now also been removed from listings.
            raise no_object(where)
        return decide.new_record

    async def delete_version(
        self,
        where: ObjectName,
        version_id: bytes,
        *,
        check: Check | None = None,
        bypass_lock: bool = False,
    ) -> ObjectRecord:
        request = VersionDelete(version_id, check, bypass_lock)
        [result] = await self.delete_versions(where, [request])
        if isinstance(result, RingstackError):
            raise result
        return result

    async def delete_versions(
        self, where: ObjectName, requests: Sequence[VersionDelete]
    ) -> Sequence[ObjectRecord | RingstackError]:
        """Permanently delete several versions of one key; `Store` describes the result."""
        names.check_names(where.account, where.container, where.name)
        decide = RemoveVersionsMutation(self._env, requests)
        try:
            outcome = await self.records.supersede(where, decide)
        except NothingRemoved:
            return decide.results
        self.reaper.retire_replaced(outcome, decide.new_record, decide.pages.known)
        return decide.results

    async def prune_versions(
        self, where: ObjectName, choose: Choose, *, skip: int = 0, limit: int = PRUNE_VERSIONS_MAX
    ) -> Sequence[ObjectRecord]:
        names.check_names(where.account, where.container, where.name)
        decide = PruneMutation(self._env, choose, skip, limit)
        outcome = await self.records.supersede(where, decide)
        self.reaper.retire_replaced(outcome, decide.new_record, decide.pages.known)
        return decide.deleted

    async def expire(
        self, register: Register, now_us: int
    ) -> tuple[MutationResult, ObjectRecord | None]:
        """Delete an expired object, as `ObjectRecords.expire` describes."""
        return await self.records.expire(register, now_us, self.policies[0])

    # -- Copies -----------------------------------------------------------------------------------

    async def copy_object(
        self,
        source: StoredObject,
        where: ObjectName,
        draft: Draft,
        *,
        check: Check | None = None,
        policy: str | None = None,
    ) -> StoredObject:
        names.check_names(where.account, where.container, where.name)
        if policy is not None:
            writer, body = await self._rewrite_body(source, where, policy)
            if body is not None:
                return await self._copy_written(source, where, draft, check, writer, body)
        record, stamp = source.record, wire.NOTHING_NEW
        # A copy onto itself keeps the same blob references.
        is_self_copy = source.where == where and not record.overflow
        if not is_self_copy:
            await self.records.share([source])
            stamp = await self.blobs.touch(record.manifest)
        stored = StoredBody(record.manifest, source.inline, record.body_size, record.etag, stamp)
        draft = draft._replace(size=record.size if draft.size is None else draft.size)
        same_record = record if is_self_copy else None
        decision = PutMutation(self._env, draft, stored, check, shared=True, source=same_record)
        return await self.records.commit(where, decision, Kind.COPY)

    async def _copy_written(
        self,
        source: StoredObject,
        where: ObjectName,
        draft: Draft,
        check: Check | None,
        writer: BodyWriter,
        body: StoredBody,
    ) -> StoredObject:
        """Commit a copy whose body was written to new blobs."""
        record = source.record
        same_record = record if source.where == where and not record.overflow else None
        draft = draft._replace(
            size=record.size if draft.size is None else draft.size, etag=draft.etag or record.etag
        )
        try:
            return await self.records.commit(
                where, PutMutation(self._env, draft, body, check, source=same_record), Kind.COPY
            )
        except Refused:
            await writer.abandon()
            raise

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
        names.check_names(where.account, where.container, where.name)
        if draft.etag is None:
            raise Refused("EtagRequired", "a composed object needs an ETag")
        if sum(length for _, _, length in pieces) <= INLINE_BYTES_MAX:
            decision = PutMutation(
                self._env, draft, await inline_body(self.read, pieces, draft.etag), check
            )
            return await self.records.commit(where, decision, Kind.COMPOSE, request_id=request_id)
        if sum(source.record.extent_count for source, _, _ in pieces) > MANIFEST_ENTRIES_MAX:
            raise Refused("ManifestTooLong", "the object would consist of too many pieces")
        sole_owner = adopt and all(source.record.owns_blobs for source, _, _ in pieces)
        await self.records.share([source for source, _, _ in pieces])
        handle = await self._containers.cached(where.account, where.container)
        target_policy, owner = self._policy(handle, policy), handle.range_id(where.space)
        manifest, stamp = await manifest_of(self.blobs, target_policy, owner, pieces)
        size = sum(extent.length for extent in manifest)
        stamp = min(stamp, await self.blobs.touch(manifest))
        stored = StoredBody(tuple(manifest), b"", size, draft.etag, stamp)
        decision = PutMutation(
            self._env, draft, stored, check, shared=not sole_owner, borrowed=sole_owner
        )
        return await self.records.commit(where, decision, Kind.COMPOSE, request_id=request_id)

    async def new_request(self, where: ObjectName) -> bytes:

        async def use(handle: ContainerHandle) -> bytes:
            return await self.registers.new_request(register_of(handle, where))

        return await self._containers.with_handle(where.account, where.container, use)

    async def cancel_request(self, where: ObjectName, request_id: bytes) -> bool:
        outcome = await self.records.mutate(
            where, unchanged_record, needs_inline=True, request_id=request_id
        )
        return outcome.new is not None
