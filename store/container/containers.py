"""Account and container records, their cache, and fenced container deletion.

Deleting a container is linearizable with writes into it. Its ranges are first fenced at a later
stage on a majority of their replicas. They are then checked to be empty at that stage, and the
record becomes a tombstone.

The fence rejects a proxy that still uses the old stage, and the proxy reads the record again. It
then sees the deletion. If the deleter crashed or found an object, the proxy instead repairs the
record's stage and continues. A split (`store.split`) uses the same fence, but proxies give it some
time to publish its shard map before they raise the stage, which cancels it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple, TypeVar

import msgspec

from core.env import Env
from core.errors import Conflict, Moved, NotFound, PreconditionFailed, Refused, Stale, Unavailable
from objectd import wire
from ring.epoch import account_range_id
from ring.policy import Policy
from store import envelope, names, object_lock, shards
from store.cluster import Cluster
from store.concurrent import map_concurrently
from store.container import container_pins
from store.container.container_cache import (
    CACHE_S,
    OLDER_CACHE_S,
    SHORT_CACHE_FORMAT,
    ContainerCache,
)
from store.container.container_pins import no_container
from store.container.shard_listing import object_page
from store.contract import AttributeChange
from store.history.versions import ATTRIBUTE, ENABLED
from store.record import (
    OBJECTS,
    PARTS,
    SPACES,
    AccountInfo,
    AccountRecord,
    ContainerInfo,
    ContainerPage,
    ContainerRecord,
    ContainerRecordPage,
    ContainerRow,
    ListQuery,
    PolicyTotals,
    Summary,
)
from store.register import propose
from store.register.ranges import ListedPage, Ranges, Totals
from store.register.register_types import NewRecord, Register, StoredRecord
from store.register.registers import Registers
from store.round import Replies, Round

SCAN_PAGE = 1000  # Containers per page when a whole account is scanned.
STALE_TRIES = 8
# Attributes that govern new objects and the versions they replace. Writers must use their latest
# values.
FENCED_ATTRIBUTES = frozenset({ATTRIBUTE, object_lock.BUCKET})
FENCE_TIMEOUT_S = 3.0
CONCURRENCY = 16  # Ranges fenced, or sharded containers counted, at a time.
SPLIT_POLL_S = 0.02  # Interval at which a request checks whether a split has been published.

T = TypeVar("T")


class ContainerHandle(NamedTuple):
    """A container record and its register version, as object operations need them."""

    record: ContainerRecord
    version: bytes

    def range_id(self, space: str) -> bytes:
        """Return the ID of the index range of a space.

        For OBJECTS, this is the range with which the container began. It may have been split since.
        """
        return names.container_range(self.record.incarnation, space)

    def register(self, name: bytes, space: str) -> Register:
        """Return the register of a UTF-8 name in a space."""
        record = self.record
        if space != OBJECTS or not record.shards:
            return Register(names.container_range(record.incarnation, space), name, record.stage)
        shard = record.shards[shards.shard_index(record.shards, name)]
        return Register(shard.range_id, name, record.stage, shard.floor)

    @property
    def object_ranges(self) -> list[bytes]:
        """The IDs of the ranges that hold the container's objects."""
        return [shard.range_id for shard in shards.shards_of(self.record)]


# Takes the fenced handle. Returns whether any data remains to be purged.
PrepareDeletion = Callable[[ContainerHandle], Awaitable[bool]]


class Containers:
    """One process's client for accounts and containers.

    With `is_shared`, each change of a container waits for the caches of other processes to expire.
    """

    def __init__(
        self, cluster: Cluster, registers: Registers, ranges: Ranges, *, is_shared: bool = False
    ) -> None:
        self._cluster = cluster
        self._env: Env = cluster.env
        self._registers = registers
        self._ranges = ranges
        self._is_shared = is_shared
        self._cache = ContainerCache(self._load)
        self.peek, self.evict = self._cache.peek, self._cache.evict

    # -- Accounts ---------------------------------------------------------------------------------

    async def account_record(self, account: str) -> AccountRecord:
        """Return an account's record, which is empty if it was never written."""
        names.check_names(account)
        register = Register(account_range_id(account), names.ACCOUNT_NAME, 0)
        stored = await self._registers.read(register)
        return names.decode_account(stored.record) if stored.exists else AccountRecord(0, 0, {})

    async def get_account(self, account: str) -> AccountInfo:
        """Return an account's record and the totals over all its containers."""
        record = await self.account_record(account)
        by_policy: dict[int, PolicyTotals] = {}
        marker = ""
        while True:
            page = await self.list_containers(account, ListQuery(marker=marker, limit=SCAN_PAGE))
            for _, info in page.rows:
                if info is not None:
                    policy = info.record.policy
                    by_policy[policy] = by_policy.get(policy, PolicyTotals()).including(info)
            if not page.truncated:
                return AccountInfo(account, record, by_policy)
            marker = page.rows[-1].name

    async def update_account(self, account: str, change: AttributeChange) -> None:
        """Merge `change` into an account's metadata. A value of None removes its key."""
        names.check_names(account)
        now = self._env.wall_us()

        def merge(current: StoredRecord) -> NewRecord:
            old = names.decode_account(current.record) if current.exists else None
            attributes = names.merge_attributes(old.attributes if old else {}, change)
            created = old.created_us if old else now
            return names.account_entry(AccountRecord(now, created, attributes))

        register = Register(account_range_id(account), names.ACCOUNT_NAME, 0)
        await self._registers.mutate(register, merge)

    async def list_records(self, account: str, query: ListQuery) -> ContainerRecordPage:
        """Return a page of container records, without common prefixes and statistics."""
        names.check_names(account)
        listed = await self._ranges.page(account_range_id(account), 0, query, ContainerRecord)
        records = {row.name: row.summary for row in listed.rows if row.summary is not None}
        return ContainerRecordPage(records, listed.truncated)

    async def list_containers(self, account: str, query: ListQuery) -> ContainerPage:
        """Return a page of containers with their statistics."""
        names.check_names(account)
        listed: ListedPage[ContainerRecord] = await self._ranges.page(
            account_range_id(account), 0, query, ContainerRecord
        )
        summaries = {row.name: row.summary for row in listed.rows if row.summary is not None}
        totals = await self._listed_totals(account, summaries)
        rows = [
            ContainerRow(
                row.name,
                None if row.summary is None else _info(row.name, row.summary, totals[row.name]),
            )
            for row in listed.rows
        ]
        return ContainerPage(rows, listed.truncated)

    async def _listed_totals(
        self, account: str, summaries: Mapping[str, ContainerRecord]
    ) -> dict[str, Totals]:
        """Return the object totals of listed containers, by name.

        A listing has no shard maps, so sharded containers are counted one by one.
        """
        unsplit = {name: record for name, record in summaries.items() if not record.shards}
        ranges = [
            (names.container_range(r.incarnation, OBJECTS), r.stage) for r in unsplit.values()
        ]
        totals: dict[str, Totals] = {}
        with contextlib.suppress(Stale):  # One of them has just been split.
            totals = dict(zip(unsplit, await self._ranges.stats(ranges), strict=True))

        async def count(name: str) -> None:
            try:
                info = await self.info(account, name)
                totals[name] = Totals(info.object_count, info.bytes_used)
            except NotFound:
                totals[name] = Totals(0, 0)

        rest = [name for name in summaries if name not in totals]
        if rest:
            await map_concurrently(rest, count, concurrency=CONCURRENCY)
        return totals

    async def part_bytes(self, account: str, container: str = "") -> dict[str, int]:
        """Return the bytes held by unfinished multipart uploads, by container.

        Containers with none are omitted. `container` limits the result to one container.
        """
        names.check_names(account)
        if container:
            record = (await self.read(account, container)).record
            parts = names.container_range(record.incarnation, PARTS), record.stage
            (part_stats,) = await self._ranges.stats([parts])
            return {container: part_stats.size_bytes} if part_stats.size_bytes else {}
        bytes_by_container: dict[str, int] = {}
        marker = ""
        while True:
            summaries, truncated = await self.list_records(
                account, ListQuery(marker=marker, limit=SCAN_PAGE)
            )
            stats = await self._ranges.stats(
                [(names.container_range(r.incarnation, PARTS), r.stage) for r in summaries.values()]
            )
            bytes_by_container |= {
                name: part_stats.size_bytes
                for name, part_stats in zip(summaries, stats, strict=True)
                if part_stats.size_bytes
            }
            if not truncated:
                return bytes_by_container
            marker = next(reversed(summaries))

    # -- Containers -------------------------------------------------------------------------------

    @staticmethod
    def _register(account: str, container: str) -> Register:
        return Register(account_range_id(account), container.encode(), 0)

    async def create(
        self,
        account: str,
        container: str,
        policy: Policy | None,
        change: AttributeChange,
        *,
        only_new: bool,
    ) -> bool:
        """Create or update a container, and return True if it was created."""
        names.check_names(account, container)
        now = self._env.wall_us()
        incarnation = self._env.random_bytes(16)
        default = self._cluster.epoch.default_policy

        def merge(current: StoredRecord) -> NewRecord:
            if not current.exists:
                container_pins.unpin(account, container)
                attributes = names.merge_attributes({}, change)
                chosen = (policy or default).id
                return names.container_entry(
                    ContainerRecord(now, now, chosen, attributes, incarnation)
                )
            if only_new:
                raise Conflict("ContainerExists", "the container exists")
            old = names.decode_container(current.record)
            container_pins.check(account, container, old.incarnation)
            if policy is not None and policy.id != old.policy:
                raise Conflict("PolicyMismatch", "the container exists with another storage policy")
            return names.container_entry(_with_attributes(old, change, now))

        outcome = await self._registers.mutate(self._register(account, container), merge)
        await self._after_update(account, container, change)
        if change and outcome.before.exists:
            await self._outlast_caches()
        if outcome.new is None:  # An earlier attempt of this request took effect.
            if not outcome.before.exists:
                return True  # The container has been deleted since.
            return names.decode_container(outcome.before.record).incarnation == incarnation
        return names.decode_container(outcome.new.record).incarnation == incarnation

    async def _load(self, account: str, container: str) -> ContainerHandle:
        names.check_names(account, container)
        stored = await self._registers.read(self._register(account, container))
        if not stored.exists:
            self._cache.forget(account, container)
            raise no_container(container)
        return ContainerHandle(names.decode_container(stored.record), stored.ballot)

    async def read(self, account: str, container: str) -> ContainerHandle:
        """Read the confirmed container record, or raise NotFound("NoSuchContainer").

        The successor of a container that the request has pinned counts as missing.
        """
        handle = await self._cache.read(account, container)
        container_pins.check(account, container, handle.record.incarnation)
        return handle

    async def cached(self, account: str, container: str, age_s: float = CACHE_S) -> ContainerHandle:
        """Return the container's handle as `read` does, but up to `age_s` seconds old."""
        handle = self.peek(account, container, age_s) or await self._cache.read(account, container)
        container_pins.check(account, container, handle.record.incarnation)
        return handle

    async def _outlast_caches(self) -> None:
        """Wait until no other process can use a container record from before this call."""
        if self._is_shared:
            is_upgraded = self._cluster.is_format_active(SHORT_CACHE_FORMAT)
            await asyncio.sleep(CACHE_S if is_upgraded else OLDER_CACHE_S)

    async def info(self, account: str, container: str) -> ContainerInfo:
        """Return a container's record and statistics."""

        async def count(handle: ContainerHandle) -> ContainerInfo:
            stage = handle.record.stage
            stats = await self._ranges.stats([(shard, stage) for shard in handle.object_ranges])
            return _info(container, handle.record, Totals(*map(sum, zip(*stats, strict=True))))

        await self.read(account, container)
        return await self.with_handle(account, container, count)

    async def update(self, account: str, container: str, change: AttributeChange) -> None:
        """Merge attributes into an existing container."""
        names.check_names(account, container)
        now = self._env.wall_us()
        await self.change_record(account, container, lambda old: _with_attributes(old, change, now))
        await self._after_update(account, container, change)
        await self._outlast_caches()

    async def change_record(
        self,
        account: str,
        container: str,
        change: Callable[[ContainerRecord], ContainerRecord | None],
        *,
        reopens: bool = False,
    ) -> None:
        """Atomically replace a container's record with `change(record)`. None keeps the record.

        With `reopens`, a fenced range depends on the change, which may then use a disk's reserve.

        Raises:
            NotFound: The container does not exist.
        """

        def decide(current: StoredRecord) -> NewRecord | None:
            if not current.exists:
                raise no_container(container)
            old = names.decode_container(current.record)
            container_pins.check(account, container, old.incarnation)
            new = change(old)
            return None if new is None else names.container_entry(new)._replace(frees_space=reopens)

        await self._registers.mutate(self._register(account, container), decide)
        self.evict(account, container)

    async def _after_update(self, account: str, container: str, change: AttributeChange) -> None:
        """Evict the cached record, and fence its shards if versioning or Object Lock changed.

        Other proxies may briefly cache the old attributes, which could lose an object. The fence
        rejects their writes as stale, so they read the record again.
        """
        self.evict(account, container)
        if not FENCED_ATTRIBUTES.isdisjoint(change):
            handle = await self.read(account, container)
            await self._fence_all(handle.object_ranges, handle.record.stage)

    # -- Deletion ---------------------------------------------------------------------------------

    async def delete(
        self, account: str, container: str, prepare: PrepareDeletion
    ) -> ContainerHandle | None:
        """Delete an empty container.

        `prepare` is called just before the deletion, and returns True if the container leaves
        data to purge. In that case, return the container's last handle. Otherwise return None.
        """
        for _ in range(STALE_TRIES):
            handle = await self.read(account, container)
            try:
                if await self._has_objects(handle.record):
                    raise Conflict("ContainerNotEmpty", f"container {container!r} is not empty")
                to_purge = await self._delete_fenced(account, container, handle, prepare)
            except Stale as stale:
                await self._handle_after(account, container, handle, stale.stage)
                continue
            except _ConcurrentChange:
                continue
            self.evict(account, container)
            await self._outlast_caches()
            return to_purge
        raise Unavailable("Contended", "the container is being modified concurrently; try again")

    async def _delete_fenced(
        self,
        account: str,
        container: str,
        handle: ContainerHandle,
        prepare: PrepareDeletion,
    ) -> ContainerHandle | None:
        stage = handle.record.stage + 1
        await self._fence_all(handle.object_ranges, stage)
        for space in SPACES:
            if space != OBJECTS:
                await self.fence(handle.range_id(space), stage)
        fenced = handle._replace(record=msgspec.structs.replace(handle.record, stage=stage))
        if await self._has_objects_behind_fence(fenced):
            await self._raise_recorded_stage(account, container, handle, stage)
            if (await self.read(account, container)).object_ranges != handle.object_ranges:
                raise _ConcurrentChange("Changed", "the container was split concurrently")
            raise Conflict("ContainerNotEmpty", f"container {container!r} is not empty")

        needs_purge = await prepare(fenced)

        def bury(current: StoredRecord) -> NewRecord:
            if current.ballot != handle.version:
                raise _ConcurrentChange("Changed", "the container was modified concurrently")
            return NewRecord(envelope.NIL)

        await self._registers.mutate(self._register(account, container), bury)
        return fenced if needs_purge else None

    async def _has_objects(self, record: ContainerRecord) -> bool:
        page = await object_page(self._ranges, record, ListQuery(limit=1), Summary, hidden=True)
        return bool(page.rows)

    async def _has_objects_behind_fence(self, fenced: ContainerHandle) -> bool:
        """Check each shard on replicas whose own fence is durable.

        A replica outside the majority that `fence` waited for may still be storing a write.
        """

        async def has_rows(range_id: bytes) -> bool:
            page = await self._ranges.page(
                range_id, fenced.record.stage, ListQuery(limit=1), Summary, hidden=True, fences=True
            )
            return bool(page.rows)

        return any(await map_concurrently(fenced.object_ranges, has_rows, concurrency=CONCURRENCY))

    # -- Fences -----------------------------------------------------------------------------------

    async def fence(self, range_id: bytes, stage: int) -> None:
        """Make a majority of the range's replicas reject all calls below `stage`.

        Raises:
            Unavailable: No majority responds.
        """
        for _ in range(STALE_TRIES):
            try:
                return await self._fence_round(range_id, stage)
            except Moved as moved:
                await self._cluster.wait_for_epoch(moved.epoch)
        raise Unavailable("Moving", "the range moved repeatedly during the request; try again")

    async def _fence_round(self, range_id: bytes, stage: int) -> None:
        targets, majority, config = self._cluster.index_replicas(range_id)
        head = wire.encode(wire.Fence(range_id, stage, config))

        def is_fenced(replies: Replies) -> bool:
            fenced = {wire.OK, wire.STALE}  # STALE reports a fence at an even later stage.
            return majority.is_met_by([p for p, frame in replies.items() if frame.status in fenced])

        replies = await Round(targets, wire.FENCE, lambda _: head, enough=is_fenced).run(
            timeout_s=FENCE_TIMEOUT_S, refused_wait_s=FENCE_TIMEOUT_S
        )
        propose.raise_if_moved(replies)
        if not is_fenced(replies):
            raise Unavailable("NoMajority", "no majority of the index replicas is responding")

    async def _fence_all(self, range_ids: Sequence[bytes], stage: int) -> None:
        fence = partial(self.fence, stage=stage)
        await map_concurrently(range_ids, fence, concurrency=CONCURRENCY)

    async def _raise_recorded_stage(
        self, account: str, container: str, handle: ContainerHandle, stage: int
    ) -> None:
        """Record the `stage` at which a range of `handle` is fenced, if `handle` is current."""

        def lift(old: ContainerRecord) -> ContainerRecord | None:
            if _is_newer(old, handle.record):
                return None
            return msgspec.structs.replace(old, stage=stage, split=None)

        await self.change_record(account, container, lift, reopens=True)

    async def _handle_after(
        self, account: str, container: str, rejected: ContainerHandle, stage: int
    ) -> ContainerHandle:
        """Return the handle with which to retry after a fence at `stage` has rejected a call."""
        loop = asyncio.get_running_loop()
        start_s = loop.time()
        fresh = await self.read(account, container)
        while not _is_newer(fresh.record, rejected.record):
            split = shards.pending_split(fresh.record)
            if split is None or loop.time() - start_s > split.pause_s:
                await self._raise_recorded_stage(account, container, rejected, stage)
                return await self.read(account, container)
            await asyncio.sleep(SPLIT_POLL_S)
            # The waiting requests of this process share their reads.
            fresh = await self.cached(account, container, SPLIT_POLL_S)
        return fresh

    async def with_handle(
        self, account: str, container: str, use: Callable[[ContainerHandle], Awaitable[T]]
    ) -> T:
        """Call `use` with the container's handle, reloading it and retrying if stale."""
        handle = await self.cached(account, container)
        for _ in range(STALE_TRIES):
            try:
                return await use(handle)
            except Stale as stale:
                handle = await self._handle_after(account, container, handle, stale.stage)
        raise Unavailable("Contended", "the container is being modified concurrently; try again")


class _ConcurrentChange(PreconditionFailed):
    """Another writer changed the container's record between the steps of a deletion."""


def _is_newer(record: ContainerRecord, other: ContainerRecord) -> bool:
    """Return True if `record` has a later stage than `other`, or is another container."""
    return record.stage > other.stage or record.incarnation != other.incarnation


def _with_attributes(old: ContainerRecord, change: AttributeChange, now_us: int) -> ContainerRecord:
    """Return the record with merged attributes.

    The stage increases if the versioning or Object Lock setting changed.
    """
    attributes = names.merge_attributes(old.attributes, change)
    is_same = all(attributes.get(key) == old.attributes.get(key) for key in FENCED_ATTRIBUTES)
    enables = attributes.get(ATTRIBUTE) == ENABLED != old.attributes.get(ATTRIBUTE)
    return msgspec.structs.replace(
        old,
        modified_us=max(now_us, old.modified_us),
        attributes=attributes,
        stage=old.stage if is_same else old.stage + 1,
        versioned_stage=old.stage + 1 if enables else old.versioned_stage,
    )


def _info(name: str, record: ContainerRecord, stats: Totals) -> ContainerInfo:
    return ContainerInfo(name, record, stats.live_count, stats.size_bytes)


def find_policy(epoch_policies: tuple[Policy, ...], name: str) -> Policy:
    """Return the policy with the given name or alias, ignoring case.

    Raises:
        Refused: No policy has that name (NoSuchPolicy).
    """
    lowered = name.lower()
    for policy in epoch_policies:
        if lowered == policy.name.lower() or lowered in map(str.lower, policy.aliases):
            return policy
    raise Refused("NoSuchPolicy", f"there is no storage policy {name!r}")
