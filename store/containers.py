"""Accounts and containers: their records, the cache of them, and fenced deletion.

Deleting a container is linearizable with writes into it: its ranges are fenced at a later stage on a
majority of their replicas, then found empty at that stage, then the record becomes a tombstone. A proxy
that still believes in the old stage is refused as stale by the fence, reads the record again, and
sees the deletion, or (when the deleter died or found an object) repairs the record's stage and goes on.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeVar

import msgspec

from core.env import Env
from core.errors import (
    Conflict,
    Moved,
    NotFound,
    PreconditionFailed,
    Refused,
    Stale,
    Unavailable,
)
from objectd import wire
from ring.epoch import account_range_id
from ring.policy import Policy
from store import envelope, names, object_lock, propose
from store.cluster import Cluster
from store.contract import AttributeChange
from store.ranges import Listed, Ranges, Totals
from store.record import (
    OBJECTS,
    PARTS,
    SPACES,
    AccountInfo,
    AccountRecord,
    ContainerInfo,
    ContainerPage,
    ContainerRecord,
    ContainerRow,
    ListQuery,
    Summary,
)
from store.registers import NewRecord, Register, Registers, Stored
from store.round import Round
from store.versions import ATTRIBUTE

CACHE_S = (
    1.0  # how old a container's attributes may be; its existence is always checked by the fence
)
CACHE_MAX = 10_000
STALE_TRIES = 5
# attributes that say what becomes of each new object and of the one before it: nobody may write by others than the newest
BINDING = frozenset({ATTRIBUTE, object_lock.BUCKET})
FENCE_TIMEOUT_S = 3.0

T = TypeVar("T")


class Handle(NamedTuple):
    """A container as the object verbs need it."""

    record: ContainerRecord
    version: bytes

    def range_id(self, space: str) -> bytes:
        """Id of the range of a space."""
        return names.container_range(self.record.incarnation, space)


# Account, container, what it is when nobody can write to it any more, and the time: whether something is left of it
Promise = Callable[[str, str, Handle, int], Awaitable[bool]]


class Containers:
    """Accounts and containers of one process."""

    def __init__(
        self,
        cluster: Cluster,
        registers: Registers,
        ranges: Ranges,
        *,
        broken: frozenset[str] = frozenset(),
    ) -> None:
        self._broken = broken
        self._cluster = cluster
        self._env: Env = cluster.env
        self._registers = registers
        self._ranges = ranges
        self._cache: dict[tuple[str, str], tuple[float, Handle]] = {}

    # -- accounts ------------------------------------------------------------------------------

    async def account_record(self, account: str) -> AccountRecord:
        """What is known of an account without its containers; an empty record when nobody has written any."""
        names.check_names(account)
        register = Register(account_range_id(account), names.ACCOUNT_NAME, 0)
        stored = await self._registers.read(register)
        return names.decode_account(stored.record) if stored.exists else AccountRecord(0, 0, {})

    async def get_account(self, account: str) -> AccountInfo:
        """Record and totals over all containers."""
        record = await self.account_record(account)
        range_id = account_range_id(account)
        (own,) = await self._ranges.stats([(range_id, 0)])
        objects = size = 0
        marker = ""
        while own.live_count:
            page = await self.list_containers(account, ListQuery(marker=marker))
            for row in page.rows:
                if row.info is not None:
                    objects += row.info.object_count
                    size += row.info.bytes_used
            if not page.truncated:
                break
            marker = page.rows[-1].name
        return AccountInfo(account, record, own.live_count, objects, size)

    async def update_account(self, account: str, change: AttributeChange) -> None:
        """Merge attributes."""
        names.check_names(account)
        now = self._env.wall_us()

        def merge(current: Stored) -> NewRecord:
            old = names.decode_account(current.record) if current.exists else None
            attributes = names.merge_attributes(old.attributes if old else {}, change)
            created = old.created_us if old else now
            return names.account_entry(AccountRecord(now, created, attributes))

        register = Register(account_range_id(account), names.ACCOUNT_NAME, 0)
        await self._registers.mutate(register, merge)

    async def list_containers(self, account: str, query: ListQuery) -> ContainerPage:
        """A page of containers with their statistics."""
        names.check_names(account)
        listed: Listed[ContainerRecord] = await self._ranges.page(
            account_range_id(account), 0, query, ContainerRecord
        )
        real = [row.summary for row in listed.rows if row.summary is not None]
        stats = iter(
            await self._ranges.stats(
                [
                    (names.container_range(record.incarnation, OBJECTS), record.stage)
                    for record in real
                ]
            )
        )
        rows = [
            ContainerRow(
                row.name,
                None if row.summary is None else _info(row.name, row.summary, next(stats)),
            )
            for row in listed.rows
        ]
        return ContainerPage(rows, listed.truncated)

    async def part_bytes(self, account: str, container: str = "") -> dict[str, int]:
        """Bytes of the parts that wait in unfinished uploads, per container that has any; of all, or of one alone."""
        names.check_names(account)
        if container:
            record = (await self.read(account, container)).record
            parts = names.container_range(record.incarnation, PARTS), record.stage
            (own,) = await self._ranges.stats([parts])
            return {container: own.size_bytes} if own.size_bytes else {}
        found: dict[str, int] = {}
        marker = ""
        while True:
            page: Listed[ContainerRecord] = await self._ranges.page(
                account_range_id(account), 0, ListQuery(marker=marker), ContainerRecord
            )
            real = {row.name: row.summary for row in page.rows if row.summary is not None}
            stats = await self._ranges.stats(
                [(names.container_range(r.incarnation, PARTS), r.stage) for r in real.values()]
            )
            found |= {
                name: own.size_bytes
                for name, own in zip(real, stats, strict=True)
                if own.size_bytes
            }
            if not page.truncated:
                return found
            marker = page.rows[-1].name

    # -- containers ----------------------------------------------------------------------------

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
        """Create or update; True when created."""
        names.check_names(account, container)
        now = self._env.wall_us()
        incarnation = self._env.random_bytes(16)
        default = self._cluster.epoch.default_policy

        def merge(current: Stored) -> NewRecord:
            if not current.exists:
                attributes = names.merge_attributes({}, change)
                chosen = (policy or default).id
                return names.container_entry(
                    ContainerRecord(now, now, chosen, attributes, incarnation)
                )
            if only_new:
                raise Conflict("ContainerExists", "the container exists")
            old = names.decode_container(current.record)
            if policy is not None and policy.id != old.policy:
                raise Conflict("PolicyMismatch", "the container exists with another storage policy")
            return names.container_entry(_changed(old, change, now))

        outcome = await self._registers.mutate(self._register(account, container), merge)
        await self._told(account, container, change)
        if outcome.new is None:  # an earlier attempt of this request took effect
            if not outcome.before.exists:
                return True  # somebody has deleted it since
            return names.decode_container(outcome.before.record).incarnation == incarnation
        return names.decode_container(outcome.new.record).incarnation == incarnation

    async def read(self, account: str, container: str) -> Handle:
        """The confirmed record. Raises NotFound("NoSuchContainer")."""
        names.check_names(account, container)
        stored = await self._registers.read(self._register(account, container))
        if not stored.exists:
            self.forget(account, container)
            raise _no_container(container)
        handle = Handle(names.decode_container(stored.record), stored.ballot)
        if len(self._cache) >= CACHE_MAX:
            self._cache.clear()
        self._cache[account, container] = (asyncio.get_running_loop().time(), handle)
        return handle

    async def cached(self, account: str, container: str) -> Handle:
        """The record, at most CACHE_S old."""
        return self.known(account, container) or await self.read(account, container)

    def known(self, account: str, container: str) -> Handle | None:
        """The record, if it was read in the last CACHE_S."""
        known = self._cache.get((account, container))
        if known is not None and 0 <= asyncio.get_running_loop().time() - known[0] < CACHE_S:
            return known[1]
        return None

    def forget(self, account: str, container: str) -> None:
        """Drop a cached record."""
        self._cache.pop((account, container), None)

    async def info(self, account: str, container: str) -> ContainerInfo:
        """Record and statistics."""
        handle = await self.read(account, container)
        (stats,) = await self._ranges.stats([(handle.range_id(OBJECTS), handle.record.stage)])
        return _info(container, handle.record, stats)

    async def update(self, account: str, container: str, change: AttributeChange) -> None:
        """Merge attributes into an existing container."""
        names.check_names(account, container)
        now = self._env.wall_us()

        def merge(current: Stored) -> NewRecord:
            if not current.exists:
                raise _no_container(container)
            return names.container_entry(
                _changed(names.decode_container(current.record), change, now)
            )

        await self._registers.mutate(self._register(account, container), merge)
        await self._told(account, container, change)

    async def _told(self, account: str, container: str, change: AttributeChange) -> None:
        """See that nobody goes by the attributes of before where that would cost an object.

        Other proxies may remember them for a moment; whoever writes there then is refused as stale, and looks again.
        """
        self.forget(account, container)
        if not BINDING.isdisjoint(change) and "versions-unfenced" not in self._broken:
            handle = await self.read(account, container)
            with contextlib.suppress(Stale):  # it has been fenced even later
                await self._fence(handle.range_id(OBJECTS), handle.record.stage)

    # -- deletion ------------------------------------------------------------------------------

    async def delete(self, account: str, container: str, promise: Promise) -> Handle | None:
        """Delete a container without objects; what it was, when `promise` said that something is left of it."""
        for _ in range(STALE_TRIES):
            handle = await self.read(account, container)
            try:
                if await self._occupied(handle, handle.record.stage):
                    raise Conflict("ContainerNotEmpty", f"container {container!r} is not empty")
                left = await self._delete_fenced(account, container, handle, promise)
            except Stale as stale:
                await self._repair(account, container, stale.stage)
                continue
            except Moved as moved:
                await self._cluster.learn(moved.epoch)
                continue
            except _Changed:
                continue
            self.forget(account, container)
            return left
        raise Unavailable("Contended", "the container keeps changing; try again")

    async def _delete_fenced(
        self, account: str, container: str, handle: Handle, promise: Promise
    ) -> Handle | None:
        stage = handle.record.stage + 1
        for space in SPACES:
            await self._fence(handle.range_id(space), stage)
        if await self._occupied(handle, stage):
            await self._repair(account, container, stage)
            raise Conflict("ContainerNotEmpty", f"container {container!r} is not empty")

        fenced = handle._replace(record=msgspec.structs.replace(handle.record, stage=stage))
        left = await promise(account, container, fenced, self._env.wall_us())

        def bury(current: Stored) -> NewRecord:
            if current.ballot != handle.version:
                raise _Changed("Changed", "the container changed meanwhile")
            return NewRecord(envelope.NIL)

        await self._registers.mutate(self._register(account, container), bury)
        return fenced if left else None

    async def _occupied(self, handle: Handle, stage: int) -> bool:
        objects, query = handle.range_id(OBJECTS), ListQuery(limit=1)
        page = await self._ranges.page(objects, stage, query, Summary, hidden=True)
        return bool(page.rows)

    async def _fence(self, range_id: bytes, stage: int) -> None:
        """Refuse everything below `stage`, on a majority of the range's replicas."""
        targets, majority, config = self._cluster.index_replicas(range_id)
        head = wire.encode(wire.Fence(range_id, stage, config))
        replies = await Round(targets, wire.FENCE, lambda _: head, enough=majority.granted).run(
            timeout_s=FENCE_TIMEOUT_S
        )
        propose.check_placed(replies)
        later = propose.fenced(replies)
        if later is not None:
            raise Stale(later.stage)
        if not majority.granted(replies):
            raise Unavailable("NoMajority", "no majority of the index replicas answers")

    async def _repair(self, account: str, container: str, stage: int) -> None:
        """Lift a live container's record to the stage its ranges have been fenced at."""

        def lift(current: Stored) -> NewRecord | None:
            if not current.exists:
                raise _no_container(container)
            old = names.decode_container(current.record)
            if old.stage >= stage:
                return None
            return names.container_entry(msgspec.structs.replace(old, stage=stage))

        await self._registers.mutate(self._register(account, container), lift)
        self.forget(account, container)

    async def at_stage(
        self, account: str, container: str, use: Callable[[Handle], Awaitable[T]]
    ) -> T:
        """Run `use` with the container; when its ranges are fenced meanwhile, look again and repeat."""
        handle = await self.cached(account, container)
        for _ in range(STALE_TRIES):
            try:
                return await use(handle)
            except Stale as stale:
                fresh = await self.read(account, container)
                if fresh.record.stage < stale.stage:
                    if fresh.record.incarnation == handle.record.incarnation:
                        await self._repair(account, container, stale.stage)
                    fresh = await self.read(account, container)
                handle = fresh
        raise Unavailable("Contended", "the container keeps changing; try again")


class _Changed(PreconditionFailed):
    """Another writer changed the container's record between the steps of a deletion."""


def _changed(old: ContainerRecord, change: AttributeChange, now_us: int) -> ContainerRecord:
    """A container with other attributes; at a new stage when they bind whoever writes there."""
    attributes = names.merge_attributes(old.attributes, change)
    is_same = all(attributes.get(key) == old.attributes.get(key) for key in BINDING)
    return msgspec.structs.replace(
        old,
        modified_us=max(now_us, old.modified_us),
        attributes=attributes,
        stage=old.stage if is_same else old.stage + 1,
    )


def _info(name: str, record: ContainerRecord, stats: Totals) -> ContainerInfo:
    return ContainerInfo(name, record, stats.live_count, stats.size_bytes)


def _no_container(container: str) -> NotFound:
    return NotFound("NoSuchContainer", f"there is no container {container!r}")


def policy_named(epoch_policies: tuple[Policy, ...], name: str) -> Policy:
    """A policy by name or alias, in any case. Raises Refused("NoSuchPolicy")."""
    wanted = name.lower()
    for policy in epoch_policies:
        if wanted == policy.name.lower() or wanted in map(str.lower, policy.aliases):
            return policy
    raise Refused("NoSuchPolicy", f"there is no storage policy {name!r}")
