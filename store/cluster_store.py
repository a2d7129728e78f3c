"""Cluster-backed implementation of `store.contract.Store`.

A PUT looks up the container, stripes the body into durable blobs, and performs one register
mutation. The object exists only from that commit on. Work that can wait, such as dropping the old
version's blobs, is queued after the commit.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping, Sequence
from typing import Any

import msgspec

from core.env import Buffer
from core.errors import Conflict, Corrupt, NotFound, PreconditionFailed, Refused, RingstackError
from core.limits import INLINE_BYTES_MAX, MANIFEST_ENTRIES_MAX
from objectd import wire
from ring.policy import Policy
from store import envelope, names, object_lock, version_order, versions
from store.batch_read import Stretch
from store.blobs import Blobs
from store.body import BodyWriter, StoredBody, read_extents, slice_extents
from store.capacity import HURRIED_S, Capacity
from store.cluster import Cluster
from store.concurrent import each
from store.containers import Containers, Handle, find_policy
from store.contract import (
    AttributeChange,
    Change,
    Check,
    Choose,
    Deleted,
    Finish,
    Near,
    VersionDelete,
)
from store.decision import (
    Decision,
    Deletion,
    Expiry,
    InlineBody,
    LongVersion,
    NothingRemoved,
    Pruning,
    Removal,
    Succession,
    TimeNeeded,
    VersionAside,
    VersioningNeeded,
    existing_object,
    is_over,
    living,
    no_version,
    source_changed,
    stored_record,
)
from store.deletion_clock import CertainTime
from store.policy_transition import Move
from store.purge import Purge
from store.ranges import Listed, ListedRow, Ranges
from store.reader_leases import Readers
from store.reaper import DELAY_S, Reaper
from store.record import (
    OBJECTS,
    VERSIONS,
    AccountInfo,
    BodyDigest,
    ContainerInfo,
    ContainerPage,
    ContainerRecord,
    Draft,
    Extent,
    ListQuery,
    ObjectName,
    ObjectPage,
    ObjectRecord,
    ObjectRow,
    StoredObject,
    VersionPage,
    VersionRow,
    VersionSummary,
)
from store.register_types import Mutated, NewRecord, Register, Stored, same
from store.registers import Registers

log = logging.getLogger("ringstack.store")

VERSIONS_AT_ONCE = 64  # Keys whose versions are read in one batch.
KEEPING = (Removal, Pruning)  # Mutations that may leave the newest version unchanged.
SHARED_AT_ONCE = 16  # Records marked concurrently as sharing their blobs.


class ClusterStore:
    """Accounts, containers and objects on the ring."""

    def __init__(
        self,
        cluster: Cluster,
        *,
        reap_delay_s: float = DELAY_S,
        long_version_bytes: int = versions.LONG_BYTES,
        broken: frozenset[str] = frozenset(),
    ) -> None:
        self._cluster = cluster
        self._env = cluster.env
        self._broken = broken
        self._long_version_bytes = long_version_bytes
        self.registers = Registers(cluster, broken=broken)
        self.time = CertainTime(cluster.env, self.registers)
        self._ranges = Ranges(cluster, self.registers)
        self._containers = Containers(cluster, self.registers, self._ranges, broken=broken)
        self.blobs = Blobs(cluster)
        self._room = room = Capacity(cluster) if reap_delay_s > HURRIED_S else None
        self.readers = Readers(
            cluster.env, self.blobs, self.registers, self._ranges, reap_delay_s, room
        )
        self.reaper = Reaper(
            cluster.env, self.blobs, self.registers, reap_delay_s, self.readers.all, room
        )
        self.purge = Purge(self.registers, self._ranges, self._containers, self.reaper)
        policies = cluster.epoch.policies
        self._policies = tuple(sorted(policies, key=lambda policy: not policy.is_default))

    @property
    def policies(self) -> Sequence[Policy]:
        """Storage policies, the default first."""
        return self._policies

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
        handle = self._containers.known(account, container)
        if handle is None:
            handle = await self._containers.read(account, container)
        return handle.record.attributes

    async def update_container(self, account: str, container: str, change: AttributeChange) -> None:
        await self._containers.update(account, container, change)

    async def delete_container(self, account: str, container: str) -> None:
        left = await self._containers.delete(account, container, self.purge.promise)
        if left is not None:
            self.purge.begin(left)

    async def list_objects(
        self, account: str, container: str, query: ListQuery, *, space: str = OBJECTS
    ) -> ObjectPage:

        async def use(handle: Handle) -> ObjectPage:
            stage = handle.record.stage
            listed = await self._ranges.page(handle.range_id(space), stage, query, VersionSummary)
            memo = {} if listed.memo is None else listed.memo
            page: ObjectPage | None = memo.get(ObjectPage)
            if page is None:
                rows = [ObjectRow(row.name, row.summary) for row in listed.rows]
                page = memo[ObjectPage] = ObjectPage(rows, listed.truncated, memo)
            return page

        return await self._containers.at_stage(account, container, use)

    # -- Objects ----------------------------------------------------------------------------------

    async def get_object(
        self, where: ObjectName, *, version_id: bytes | None = None
    ) -> StoredObject:
        names.check_names(where.account, where.container, where.name)

        async def use(handle: Handle) -> StoredObject:
            stored = await self.registers.read(_register(handle, where))
            if version_id is None:
                return self._found(where, stored)
            return self._object_version(where, stored, version_id, _versioning(handle, where))

        missed = ""
        while True:
            stored_object = await self._containers.at_stage(where.account, where.container, use)
            name = stored_object.record.aside
            if not name:
                return stored_object
            try:
                rest = await self.get_object(_aside(where, name))
            except NotFound:  # The version has since been deleted or become the newest.
                missed = _missed(name, missed)
                continue
            return stored_object._replace(
                record=versions.merge_overflow(stored_object.record, rest.record)
            )

    def _found(self, where: ObjectName, stored: Stored) -> StoredObject:
        record = stored_record(stored)
        if record is None or is_over(record, self._env.wall_us()):
            if record is not None and record.is_marker:
                raise Deleted(where, record)
            raise _no_object(where)
        return StoredObject(where, record, stored.inline, stored.ballot)

    def _object_version(
        self, where: ObjectName, stored: Stored, version_id: bytes, versioning: str
    ) -> StoredObject:
        newest = stored_record(stored)
        for version in living(newest, self._env.wall_us(), versioning):
            if version.version_id == version_id:
                is_newest = newest is not None and newest.version_id == version_id
                return StoredObject(
                    where, version, stored.inline if is_newest else b"", stored.ballot
                )
        raise no_version()

    async def list_versions(
        self, account: str, container: str, query: ListQuery, *, after: bytes | None = None
    ) -> VersionPage:
        rows: list[VersionRow] = []
        if after is not None and version_order.lists_marker_key(query):
            where = ObjectName(account, container, query.marker)
            rows = await self._versions_of(where, after, reverse=query.reverse)

        async def use(handle: Handle) -> Listed[VersionSummary]:
            stage = handle.record.stage
            return await self._ranges.page(
                handle.range_id(OBJECTS), stage, query, VersionSummary, hidden=True
            )

        listed = await self._containers.at_stage(account, container, use)
        start = 0
        while start < len(listed.rows) and len(rows) <= query.limit:
            keys = _some(listed.rows[start : start + VERSIONS_AT_ONCE], query.limit - len(rows))
            start += len(keys)

            async def work(row: Any) -> list[VersionRow]:
                summary: VersionSummary | None = row.summary
                if summary is None or not summary.older_count:
                    return [VersionRow(row.name, summary, is_latest=summary is not None)]
                key = ObjectName(account, container, row.name)
                return await self._versions_of(key, None, reverse=query.reverse)

            for key_rows in await each(keys, work, at_once=SHARED_AT_ONCE):
                rows += key_rows
        truncated = len(rows) > query.limit or listed.truncated
        # All listed keys were deleted meanwhile. An empty page would have no continuation marker.
        if truncated and not rows:
            rest = query._replace(marker=listed.rows[-1].name)
            return await self.list_versions(account, container, rest)
        return VersionPage(rows[: query.limit], truncated)

    async def _versions_of(
        self, where: ObjectName, after: bytes | None, *, reverse: bool
    ) -> list[VersionRow]:
        """Return the listing rows of one key: all of them, or those after a version marker."""

        async def use(handle: Handle) -> Stored:
            return await self.registers.read(_register(handle, where), inline=False)

        stored = await self._containers.at_stage(where.account, where.container, use)
        history = versions.history(stored_record(stored))
        if after is None:
            listed = history[::-1] if reverse else history
        else:
            listed = version_order.versions_after(history, after, reverse=reverse)
        return [
            VersionRow(where.name, names.version_summary(version), is_latest=version is history[0])
            for version in listed
        ]

    def read(
        self, stored_object: StoredObject, start: int = 0, length: int | None = None
    ) -> AsyncIterator[bytes]:
        size, manifest = stored_object.record.body_size, stored_object.record.manifest
        length = size - start if length is None else min(length, size - start)
        if not manifest:
            return _inline(stored_object.inline[start : start + length])
        pieces: Any = read_extents(
            self.blobs, manifest, start, length
        )  # Transports accept any buffer type.
        return self.readers.stream(manifest, pieces)

    def near(self, stored_object: StoredObject) -> Near | None:
        manifest = stored_object.record.manifest
        return self.blobs.near(manifest[0]) if len(manifest) == 1 else None

    async def read_stretches(
        self, ranges: Sequence[tuple[StoredObject, int, int]]
    ) -> list[Buffer | None]:
        single = {
            number: Stretch(stored_object.record.manifest[0], start, length)
            for number, (stored_object, start, length) in enumerate(ranges)
            if len(stored_object.record.manifest) == 1 and stored_object.record.manifest[0].single
        }
        read = await self.blobs.read_stretches(list(single.values()))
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
            await self._check_early(where, check)
        handle = await self._containers.cached(where.account, where.container)
        lies_in = self._policy(handle, policy)
        writer = BodyWriter(
            self._env, self.blobs, lies_in, handle.range_id(where.space), self._room
        )
        stored = await writer.write(body, hashed=hashed)
        try:
            draft = finish(BodyDigest(stored.size, stored.md5))
        except BaseException:
            await writer.abandon()
            raise
        try:
            return await self._commit(where, Decision(self._env, draft, stored, check))
        except Refused:
            # After any other error the record may still commit, so the sweep decides about its
            # blobs.
            await writer.abandon()
            raise

    def _policy(self, handle: Handle, name: str) -> Policy:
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
            decision = Decision(self._env, draft, StoredBody((), body, len(body), ""), check)
            sent = self._send_next(where, decision, series, stored)
            if sent is not None:
                return sent
        return self._put_bytes(where, body, draft, check, series)

    def _send_next(
        self, where: ObjectName, decision: Decision, series: str, stored: Callable[[], None] | None
    ) -> Coroutine[Any, Any, StoredObject] | None:
        """Start writing the next small object of a series.

        Return None if a lookup or another write must be awaited first.
        """
        handle = self._containers.known(where.account, where.container)
        if handle is None or _versioning(handle, where):
            return None
        register = _register(handle, where)
        sent = self.registers.send_next(register, decision, series.encode(), stored)
        if sent is None:
            return None

        async def settle() -> StoredObject:
            return self._committed(where, decision, await self.registers.settle(sent))

        return settle()

    async def _put_bytes(
        self, where: ObjectName, body: bytes, draft: Draft, check: Check | None, series: str
    ) -> StoredObject:
        names.check_names(where.account, where.container, where.name)
        if draft.etag is None:
            raise Refused("EtagRequired", "a body stored in a single call needs an ETag")
        if len(body) <= INLINE_BYTES_MAX:
            decision = Decision(self._env, draft, StoredBody((), body, len(body), ""), check)
            return await self._commit(where, decision, series=series)
        handle = await self._containers.cached(where.account, where.container)
        policy = self._cluster.policies[handle.record.policy]
        writer = BodyWriter(self._env, self.blobs, policy, handle.range_id(where.space))
        stored = await writer.write_bytes(body)
        try:
            decision = Decision(self._env, draft, stored, check)
            return await self._commit(where, decision, series=series)
        except Refused:
            await writer.abandon()
            raise

    async def _check_early(self, where: ObjectName, check: Check) -> None:
        """Run `check` before the body is read. The binding check happens at the commit."""

        async def use(handle: Handle) -> Stored:
            return await self.registers.read(_register(handle, where), inline=False)

        stored = await self._containers.at_stage(where.account, where.container, use)
        check(existing_object(stored, self._env))

    async def _commit(
        self, where: ObjectName, decision: Decision, *, series: str = "", request_id: bytes = b""
    ) -> StoredObject:
        """Commit the record as the current version of `where` in one register mutation."""
        outcome = await self._succeed(where, decision, series=series, request_id=request_id)
        if request_id and outcome.new is None:
            raise Conflict("AlreadyDone", "this request already took effect")
        return self._committed(where, decision, outcome)

    def _committed(self, where: ObjectName, decision: Decision, outcome: Mutated) -> StoredObject:
        self.reaper.replaced(outcome, decision.made)
        return StoredObject(where, decision.made, decision.body.inline, outcome.ballot)

    async def _succeed(
        self,
        where: ObjectName,
        decide: Succession,
        *,
        series: str = "",
        request_id: bytes = b"",
    ) -> Mutated:
        """Run a mutation that may keep the current record as an older version.

        An older version cannot be inline, so its body is first written to blobs.
        """
        missed = ""
        while True:
            try:
                outcome = await self._mutate(where, decide, series=series, request_id=request_id)
            except InlineBody as old:
                handle = await self._containers.cached(where.account, where.container)
                policy = self._cluster.policies[handle.record.policy]
                written = await self.blobs.write(policy, handle.range_id(where.space), old.inline)
                decide.moved[old.inline] = written
            except TimeNeeded:
                decide.certain_us = await self._lock_time_us()
            except LongVersion as long:
                await self._put_aside(where, decide, long.record)
            except VersionAside as aside:
                try:
                    await self._fetch(where, decide, aside.name)
                except (
                    NotFound,
                    PreconditionFailed,
                ):  # The version has since been deleted or become the newest.
                    missed = _missed(aside.name, missed)
            except Refused:
                await self._tidy(where, decide, None)
                raise
            else:
                await self._tidy(where, decide, outcome)
                return outcome

    async def _lock_time_us(self) -> int:
        """Return the time used to judge retention expiry, or raise Unavailable."""
        if "locks-by-own-clock" in self._broken:
            return self._env.wall_us()
        return await self.time.now_us()

    async def _put_aside(self, where: ObjectName, decide: Succession, record: ObjectRecord) -> None:
        """Store the long fields of a version in a separate overflow record.

        That record owns no blobs until the version becomes an older version.
        """
        name = f"{where.name}\0{self._env.random_bytes(16).hex()}"
        stamp = await self.blobs.touch(record.manifest)
        # Expiry applies to the object name, not to the version's content.
        overflow = msgspec.structs.replace(record, part_of=where, borrowed=True, expires_s=0)
        entry = names.object_entry(overflow, b"", stamp=stamp)
        # This mutation will have finished by then.
        look_s = self._env.wall_us() // 1_000_000 + names.PART_LOOK_S
        entry = entry._replace(expires_s=look_s)
        await self._mutate(_aside(where, name), lambda _: entry)
        decide.aside[names.encode_object(record)] = name

    async def _fetch(self, where: ObjectName, decide: Succession, name: str) -> None:
        """Load the overflow record of a version that is about to become the newest.

        Both records then reference its blobs, so they are marked as shared.
        """
        overflow = await self.get_object(_aside(where, name))
        await self._share([overflow])
        decide.fetched[name] = overflow.record, await self.blobs.touch(overflow.record.manifest)

    async def _tidy(self, where: ObjectName, decide: Succession, outcome: Mutated | None) -> None:
        """Release blobs and overflow records that a mutation has made unnecessary.

        Failures are left to the cleanup of orphaned records and to the sweep.
        """
        if not (decide.moved or decide.aside or (outcome is not None and decide.versioning)):
            return
        try:
            await self._clean_up(where, decide, outcome)
        except RingstackError as error:
            log.info(
                "cleanup failed; the version's leftover data is removed later: %s", error.message
            )

    async def _clean_up(
        self, where: ObjectName, decide: Succession, outcome: Mutated | None
    ) -> None:
        new_record = decide.made if outcome is not None else None
        left = versions.history(new_record)
        live_overflow_names = {version.aside for version in left}
        for packed, name in decide.aside.items():
            overflow_name = _aside(where, name)
            if name in live_overflow_names:
                left.append(names.decode_object(packed))
                # Borrowed blobs are still referenced by other records.
                if not left[-1].borrowed:
                    await self.own_blobs(await self.get_object(overflow_name))
            else:
                await self._mutate(overflow_name, lambda _: NewRecord(envelope.NIL))
        self._drop_moved(decide, left)
        if outcome is None or outcome.new is None or not outcome.before.exists:
            return
        old = names.decode_object(outcome.before.record)
        for name in versions.left_aside(old, new_record) - {""}:
            gone = await self._mutate(_aside(where, name), lambda _: NewRecord(envelope.NIL))
            self.reaper.replaced(gone)

    def _drop_moved(self, decide: Succession, live_versions: Iterable[ObjectRecord]) -> None:
        """Drop the blobs written for versions that have since changed or been deleted."""
        referenced = {extent.blob for version in live_versions for extent in version.manifest}
        extents = [written.extent for written in decide.moved.values()]
        self.blobs.drop(
            [(extent.blob, extent.policy) for extent in extents if extent.blob not in referenced]
        )

    async def _mutate(
        self,
        where: ObjectName,
        decide: Callable[[Stored], NewRecord | None],
        *,
        needs_inline: bool = False,
        series: str = "",
        request_id: bytes = b"",
    ) -> Mutated:
        async def use(handle: Handle) -> Mutated:
            versioning = _versioning(handle, where)
            if isinstance(decide, Succession):
                decide.under(versioning, handle.record.attributes, self._long_version_bytes)
                decide.location = where.account, where.container
                if object_lock.BUCKET in handle.record.attributes:
                    decide.begun_us = await self.time.least_us()
            return await self.registers.mutate(
                _register(handle, where),
                decide,
                needs_inline=needs_inline or bool(versioning) or isinstance(decide, KEEPING),
                series=series.encode(),
                request_id=request_id,
            )

        return await self._containers.at_stage(where.account, where.container, use)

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
        now_us = self._env.wall_us()
        certain_us: int | None = None
        fetched: dict[str, ObjectRecord] = {}
        result: list[tuple[ObjectRecord, bytes]] = []

        def changed(old: ObjectRecord) -> ObjectRecord:
            rest = None
            if old.aside:
                if old.aside not in fetched:
                    raise VersionAside(old.aside)
                rest = fetched[old.aside]
                old = versions.merge_overflow(old, rest)
            draft = change(old)
            if unless_locked:
                _check_unlocked(old, now_us, certain_us)
            object_lock.check_self_contained(container, old.attributes, draft.attributes)
            object_lock.check_change(old.attributes, draft.attributes, now_us, bypass=bypass_lock)
            if object_lock.UNTIL in old.attributes and object_lock.lock_attributes(
                old.attributes
            ) != object_lock.lock_attributes(draft.attributes):
                if certain_us is None:
                    raise TimeNeeded
                object_lock.check_change(
                    old.attributes, draft.attributes, certain_us, bypass=bypass_lock
                )
            new = msgspec.structs.replace(
                old,
                modified_us=max(now_us, old.modified_us + 1) if touch else old.modified_us,
                content_type=draft.content_type,
                attributes=draft.attributes,
                expires_s=draft.expires_s,
                expires_in=(where.account, where.container) if draft.expires_s else None,
                etag=draft.etag or old.etag,
                size=old.size if draft.size is None else draft.size,
                parts=draft.parts or old.parts,
            )
            result.append((new, b""))
            return new if rest is None else versions.with_aside(new, rest)

        def decide(current: Stored) -> NewRecord:
            newest = stored_record(current)
            if version_id is None:
                if newest is None or is_over(newest, self._env.wall_us()):
                    raise _no_object(where)
                record: ObjectRecord | None = changed(newest)
            else:
                record = None
                if newest is not None:
                    record = versions.changed(
                        newest, lambda version: version.version_id == version_id, changed
                    )
            if record is None:
                raise no_version()
            if newest is not None and result[-1][0].version_id == newest.version_id:
                result[-1] = record, current.inline
            return names.object_entry(record, current.inline)

        missed = ""
        while True:
            try:
                outcome = await self._mutate(where, decide, needs_inline=True)
            except TimeNeeded:
                certain_us = await self._lock_time_us()
                continue
            except VersionAside as aside:
                try:
                    overflow = await self.get_object(_aside(where, aside.name))
                    fetched[aside.name] = overflow.record
                except NotFound:  # The version has since been deleted or become the newest.
                    missed = _missed(aside.name, missed)
                continue
            record, inline = result[-1]
            return StoredObject(where, record, inline, outcome.ballot)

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
        writer, body = await self._written(stored_object, where, policy)
        expected_manifest = record.manifest
        try:
            if record.aside:  # The overflow record references the blobs.
                if body is not None:
                    aside = _aside(where, record.aside)
                    await self._move(aside, Move(self._env, record, expected_manifest, body, {}))
                body, expected_manifest = None, ()
            await self._move(where, Move(self._env, record, expected_manifest, body, change, check))
        except Refused:
            if body is not None:
                await writer.abandon()
            raise

    async def _move(self, where: ObjectName, decide: Move) -> None:
        outcome = await self._mutate(where, decide, needs_inline=True)
        if outcome.certain:
            for version in decide.left(outcome.before):
                self.reaper.retire(version)

    async def _written(
        self, stored_object: StoredObject, where: ObjectName, policy: str
    ) -> tuple[BodyWriter, StoredBody | None]:
        """Rewrite a stored body in `policy` for `where`; return the writer and new body.

        The body is None if it is inline or already uses that policy.
        """
        handle = await self._containers.cached(where.account, where.container)
        target_policy = self._policy(handle, policy)
        writer = BodyWriter(
            self._env, self.blobs, target_policy, handle.range_id(where.space), self._room
        )
        if all(extent.policy == target_policy.id for extent in stored_object.record.manifest):
            return writer, None
        return writer, await writer.write(
            self.read(stored_object), hashed=False, inline_bytes_max=0
        )

    async def discard_objects(
        self, account: str, container: str, objects: Sequence[str], *, space: str = OBJECTS
    ) -> None:

        async def use(handle: Handle) -> None:
            wheres = [ObjectName(account, container, name, space) for name in objects]
            registers = [_register(handle, where) for where in wheres]
            await self.registers.overwrite(registers, NewRecord(envelope.NIL))

        for name in objects:
            names.check_names(account, container, name)
        await self._containers.at_stage(account, container, use)

    async def delete_object(
        self, where: ObjectName, *, check: Check | None = None
    ) -> ObjectRecord | None:
        names.check_names(where.account, where.container, where.name)
        decide = Deletion(self._env, check)
        outcome = await self._succeed(where, decide)
        self.reaper.replaced(outcome, decide.made)
        if decide.made is None and decide.deleted is None:
            # The object had expired. It has now also been removed from listings.
            raise _no_object(where)
        return decide.made

    async def delete_version(
        self,
        where: ObjectName,
        version_id: bytes,
        *,
        check: Check | None = None,
        bypass_lock: bool = False,
    ) -> ObjectRecord:
        [result] = await self.delete_versions(
            where, [VersionDelete(version_id, check, bypass_lock)]
        )
        if isinstance(result, RingstackError):
            raise result
        return result

    async def delete_versions(
        self, where: ObjectName, requests: Sequence[VersionDelete]
    ) -> Sequence[ObjectRecord | RingstackError]:
        """Permanently delete several versions of one key; `Store` describes the result."""
        names.check_names(where.account, where.container, where.name)
        decide = Removal(self._env, requests)
        try:
            outcome = await self._succeed(where, decide)
        except NothingRemoved:
            return decide.results
        self.reaper.replaced(outcome, decide.made)
        return decide.results

    async def prune_versions(self, where: ObjectName, choose: Choose) -> Sequence[ObjectRecord]:
        names.check_names(where.account, where.container, where.name)
        decide = Pruning(self._env, choose)
        outcome = await self._succeed(where, decide)
        self.reaper.replaced(outcome, decide.made)
        return decide.deleted

    async def expire(self, register: Register, now_us: int) -> tuple[Mutated, ObjectRecord | None]:
        """Delete an expired object; return the outcome and the delete marker, if any.

        Raises:
            PreconditionFailed: The object has not expired (NotExpired).
            Stale: The range was fenced at a later stage.
        """
        decide = Expiry(self._env, now_us, register.stage)
        while True:
            try:
                outcome = await self.registers.mutate(register, decide, needs_inline=True)
            # If the blob turns out to be unneeded, the sweep removes it.
            except InlineBody as old:
                policy = self._policies[0]
                written = await self.blobs.write(policy, register.range_id, old.inline)
                decide.moved[old.inline] = written
                continue
            except VersioningNeeded as needed:
                decide.container_versioning = await self._versioning_at(needed, register.stage)
                continue
            return outcome, decide.made

    async def _versioning_at(self, needed: VersioningNeeded, stage: int) -> str:
        """Return a container's versioning state as of `stage` or later; "" if it was deleted."""
        handle = self._containers.known(needed.account, needed.container)
        # Enabling versioning raises the stage, so a record from an earlier stage may be outdated.
        if handle is None or handle.record.stage < stage:
            try:
                handle = await self._containers.read(needed.account, needed.container)
            except NotFound:
                return ""
        return handle.record.attributes.get(versions.ATTRIBUTE, "")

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
            writer, body = await self._written(source, where, policy)
            if body is not None:
                return await self._copy_written(source, where, draft, check, writer, body)
        record, stamp = source.record, wire.NOTHING_NEW
        # A copy onto itself keeps the same blob references.
        is_itself = source.where == where and not record.aside
        if not is_itself:
            await self._share([source])
            stamp = await self.blobs.touch(record.manifest)
        stored = StoredBody(record.manifest, source.inline, record.body_size, record.etag, stamp)
        draft = draft._replace(size=record.size if draft.size is None else draft.size)
        itself = record if is_itself else None
        decision = Decision(self._env, draft, stored, check, shared=True, source=itself)
        return await self._commit(where, decision)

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
        itself = record if source.where == where and not record.aside else None
        draft = draft._replace(
            size=record.size if draft.size is None else draft.size, etag=draft.etag or record.etag
        )
        try:
            return await self._commit(where, Decision(self._env, draft, body, check, source=itself))
        except Refused:
            await writer.abandon()
            raise

    async def _share(self, sources: Iterable[StoredObject]) -> None:
        """Mark records as shared before any other record references their blobs.

        Deleting one of the records then leaves the blobs in place. This is the only way to create a
        second reference.

        Raises:
            PreconditionFailed: A source changed since it was read (SourceChanged). Its blobs may be
                pending deletion and must not be referenced again.
        """

        async def share(source: StoredObject) -> None:
            def decide(current: Stored) -> NewRecord | None:
                newest, now = _version_with_same_manifest(current, source.record)
                if now is None:
                    raise source_changed()
                return None if now.shared else _with(current, newest, now, shared=True)

            aside = source.record.aside
            await self._mutate(_aside(source.where, aside) if aside else source.where, decide)

        unshared = {
            (candidate.where, candidate.record.manifest[0]): candidate
            for candidate in sources
            if candidate.record.manifest and not candidate.record.shared
        }
        if "names-untold" in self._broken:
            return
        await each(unshared.values(), share, at_once=SHARED_AT_ONCE)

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
        if "request-repeated" in self._broken:
            request_id = b""
        if draft.etag is None:
            raise Refused("EtagRequired", "a composed object needs an ETag")
        if sum(length for _, _, length in pieces) <= INLINE_BYTES_MAX:
            decision = await self._compose_small(pieces, draft, check)
            return await self._commit(where, decision, request_id=request_id)
        if sum(source.record.extent_count for source, _, _ in pieces) > MANIFEST_ENTRIES_MAX:
            raise Refused("ManifestTooLong", "the object would consist of too many pieces")
        alone = adopt and all(source.record.owns_blobs for source, _, _ in pieces)
        await self._share([source for source, _, _ in pieces])
        manifest, stamp = await self._manifest_of(where, pieces, policy)
        size = sum(extent.length for extent in manifest)
        stamp = min(stamp, await self.blobs.touch(manifest))
        stored = StoredBody(tuple(manifest), b"", size, draft.etag, stamp)
        decision = Decision(self._env, draft, stored, check, shared=not alone, borrowed=alone)
        return await self._commit(where, decision, request_id=request_id)

    async def new_request(self, where: ObjectName) -> bytes:

        async def use(handle: Handle) -> bytes:
            return await self.registers.new_request(_register(handle, where))

        return await self._containers.at_stage(where.account, where.container, use)

    async def cancel_request(self, where: ObjectName, request_id: bytes) -> bool:
        outcome = await self._mutate(where, same, needs_inline=True, request_id=request_id)
        return outcome.new is not None

    async def own_blobs(self, stored_object: StoredObject) -> None:

        def decide(current: Stored) -> NewRecord | None:
            newest, now = _version_with_same_manifest(current, stored_object.record)
            if now is None or not now.borrowed:
                return None
            return _with(current, newest, now, borrowed=False)

        if stored_object.record.borrowed:
            await self._mutate(stored_object.where, decide)

    async def _compose_small(
        self, pieces: Sequence[tuple[StoredObject, int, int]], draft: Draft, check: Check | None
    ) -> Decision:
        parts = [
            bytes(piece)
            for source, start, length in pieces
            async for piece in self.read(source, start, length)
        ]
        inline = b"".join(parts)
        stored = StoredBody((), inline, len(inline), draft.etag or "")
        return Decision(self._env, draft, stored, check)

    async def _manifest_of(
        self, where: ObjectName, pieces: Sequence[tuple[StoredObject, int, int]], policy: str
    ) -> tuple[list[Extent], int]:
        """Return the extents of all pieces and the lowest stamp of any new blobs.

        Inline pieces are written to new blobs.
        """
        handle = await self._containers.cached(where.account, where.container)
        lies_in = self._policy(handle, policy)
        owner = handle.range_id(where.space)
        manifest: list[Extent] = []
        stamp = wire.NOTHING_NEW
        for source, start, length in pieces:
            if not length:
                continue
            if source.record.manifest:
                manifest.extend(slice_extents(source.record.manifest, start, length))
            else:
                data = source.inline[start : start + length]
                written = await self.blobs.write(lies_in, owner, data)
                manifest.append(written.extent)
                stamp = min(stamp, written.stamp)
        return manifest, stamp


async def _inline(body: bytes) -> AsyncIterator[bytes]:
    yield body


def _register(handle: Handle, where: ObjectName) -> Register:
    return Register(handle.range_id(where.space), where.name.encode(), handle.record.stage)


def _check_unlocked(version: ObjectRecord, now_us: int, certain_us: int | None) -> None:
    """Raise Refused("ObjectLocked") for a locked version, or TimeNeeded to confirm the clock."""
    object_lock.check_removal(version.attributes, now_us, bypass=False)
    if object_lock.UNTIL in version.attributes:
        if certain_us is None:
            raise TimeNeeded
        object_lock.check_removal(version.attributes, certain_us, bypass=False)


def _missed(name: str, missed: str) -> str:
    """Return the name of a missing overflow record, or raise Corrupt on a repeat.

    `missed` is the name that was missing in the previous attempt. A reader that has reloaded the
    version should never need the same missing record again.
    """
    if name == missed:
        raise Corrupt("VersionIncomplete", f"a part of a version's record is missing: {name!r}")
    return name


def _aside(where: ObjectName, name: str) -> ObjectName:
    """Return the name of the overflow record that holds a version's long fields."""
    return where._replace(name=name, space=VERSIONS)


def _versioning(handle: Handle, where: ObjectName) -> str:
    """Return the versioning state for `where`. Only the OBJECTS space has versions."""
    return handle.record.attributes.get(versions.ATTRIBUTE, "") if where.space == OBJECTS else ""


def _version_with_same_manifest(
    current: Stored, record: ObjectRecord
) -> tuple[ObjectRecord | None, ObjectRecord | None]:
    """Return the full record and its newest version with the manifest of `record`."""
    newest = stored_record(current)
    for version in versions.history(newest):
        if version.manifest == record.manifest:
            return newest, version
    return newest, None


def _with(
    current: Stored, newest: ObjectRecord | None, version: ObjectRecord, **change: bool
) -> NewRecord:
    """Return the register entry with `change` applied to one version."""
    assert newest is not None
    new = versions.changed(
        newest,
        lambda candidate: versions.alone(candidate) == version,
        lambda candidate: msgspec.structs.replace(candidate, **change),
    )
    assert new is not None
    return names.object_entry(new, current.inline)


def _some(
    keys: Sequence[ListedRow[VersionSummary] | wire.Row[VersionSummary]], limit: int
) -> Sequence[ListedRow[VersionSummary] | wire.Row[VersionSummary]]:
    """Return the leading keys, up to the one whose versions exceed `limit`.

    All versions of each key are read, and at least one key is returned.
    """
    for number, key in enumerate(keys, 1):
        limit -= 1 if key.summary is None else 1 + key.summary.older_count
        if limit < 0:
            return keys[:number]
    return keys


def _no_object(where: ObjectName) -> NotFound:
    return NotFound("NoSuchObject", f"there is no object {where.name!r}")
