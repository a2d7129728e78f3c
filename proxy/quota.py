"""How much room the quotas of a container and of its account leave, for both dialects.

Administrators and owners set quotas through Swift (`proxy.swift.quota`); they hold whichever way an
object comes. Sizes and counts come from fresh statistics whenever a quota is set. That none is set is
remembered for a second, so that the hot path of containers without quotas costs one look-up; a quota set
through another process or dialect therefore holds from a second later on.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from core.errors import Refused
from store.contract import Store
from store.record import AccountInfo, ListQuery

FREE_US = 1_000_000
REMEMBERED_MAX = 10_000
POLICY_SCAN_MAX = 10_000  # containers looked at for totals per policy
EXCEEDED = "Upload exceeds quota."
EXCEEDED_POLICY = "Upload exceeds policy quota."
BYTES = "swift:quota-bytes"
COUNT = "swift:quota-count"
POLICY = "-policy-"
NONE_WAITING: Mapping[str, int] = MappingProxyType({})


class QuotaExceeded(Refused):
    """The object does not fit."""

    def __init__(self, message: str) -> None:
        super().__init__("QuotaExceeded", message)


class _Room:
    """How many bytes are left under every quota that was met."""

    def __init__(self, size: int | None) -> None:
        self._size = size or 0
        self.left: int | None = None

    def bytes(self, limit: int | None, used: int, message: str) -> None:
        """Apply a quota of bytes."""
        if limit is None:
            return
        left = limit - used
        if self._size > left:
            raise QuotaExceeded(message)
        self.left = left if self.left is None else min(left, self.left)

    def count(self, limit: int | None, used: int, message: str) -> None:
        """Apply a quota of objects."""
        if limit is not None and used + 1 > limit:
            raise QuotaExceeded(message)


class Quotas:
    """The quotas of a store's containers and accounts."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._free: dict[tuple[str, str], int] = {}  # until when no quota is known

    async def room(
        self, account: str, container: str, size: int | None, *, now_us: int, part: bool = False
    ) -> int | None:
        """Bytes that may still be stored, None when no quota limits them.

        `size` of what comes in bytes, None when unknown. A `part` of an upload shares the room with all parts
        that wait: in the container for its quota, in all containers for the account's. Raises QuotaExceeded, NotFound.
        """
        key = (account, container)
        if self._free.get(key, 0) > now_us:
            return None
        attributes = (await self._store.get_container(account, container)).attributes
        is_whole_limited = _has_quota(await self._store.account_attributes(account))
        if not is_whole_limited and not _has_quota(attributes):
            if len(self._free) >= REMEMBERED_MAX:
                self._free.clear()
            self._free[key] = now_us + FREE_US
            return None
        waiting: Mapping[str, int] = {}
        if part:  # only a quota of the account is worth a look at all its containers
            waiting = await self._store.part_bytes(account, "" if is_whole_limited else container)
        room = _Room(size)
        inside = await self._store.count_container(account, container)
        used = inside.bytes_used + waiting.get(container, 0)
        room.count(_limit_of(attributes, "meta:quota-count"), inside.object_count, EXCEEDED)
        room.bytes(_limit_of(attributes, "meta:quota-bytes"), used, EXCEEDED)
        if is_whole_limited:
            whole = await self._store.get_account(account)
            await self._check_account(whole, inside.record.policy, waiting, room)
        return room.left

    async def _check_account(
        self, whole: AccountInfo, policy: int, waiting: Mapping[str, int], room: _Room
    ) -> None:
        attributes = whole.record.attributes
        used = whole.bytes_used + sum(waiting.values())
        room.bytes(_limit_of(attributes, "meta:quota-bytes"), used, EXCEEDED)
        room.bytes(_limit_of(attributes, BYTES), used, EXCEEDED)
        room.count(_limit_of(attributes, COUNT), whole.object_count, EXCEEDED)
        if not any(POLICY in key for key in attributes if key.startswith("swift:quota-")):
            return
        names = [known.name for known in self._store.policies if known.id == policy]
        suffix = POLICY + (names[0] if names else str(policy)).lower()
        totals = (await self.policy_totals(whole, waiting)).get(policy, (0, 0, 0))
        room.bytes(_limit_of(attributes, BYTES + suffix), totals[2], EXCEEDED_POLICY)
        room.count(_limit_of(attributes, COUNT + suffix), totals[1], EXCEEDED_POLICY)

    async def policy_totals(
        self, whole: AccountInfo, waiting: Mapping[str, int] = NONE_WAITING
    ) -> dict[int, tuple[int, int, int]]:
        """Containers, objects and bytes of an account per policy id, with the bytes that wait per container."""
        policies = self._store.policies
        if len(policies) == 1:
            used = whole.bytes_used + sum(waiting.values())
            return {policies[0].id: (whole.container_count, whole.object_count, used)}
        page = await self._store.list_containers(whole.name, ListQuery(limit=POLICY_SCAN_MAX))
        totals: dict[int, tuple[int, int, int]] = {}
        for name, info in page.rows:
            if info is not None:
                containers, objects, size = totals.get(info.record.policy, (0, 0, 0))
                totals[info.record.policy] = (
                    containers + 1,
                    objects + info.object_count,
                    size + info.bytes_used + waiting.get(name, 0),
                )
        return totals

    def forget(self, account: str, container: str = "") -> None:
        """Metadata changed: look again. An account's change touches all its containers."""
        if container:
            self._free.pop((account, container), None)
        else:
            self._free.clear()


def _has_quota(attributes: Mapping[str, str]) -> bool:
    return any("quota-" in name for name in attributes)


def _limit_of(attributes: Mapping[str, str], key: str) -> int | None:
    """A quota in the attributes, None when it is not set."""
    text = attributes.get(key, "")
    return int(text) if text.isascii() and text.isdigit() else None
