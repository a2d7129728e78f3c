"""Enforcement of container and account quotas for both APIs.

Administrators and owners set quotas through Swift (`proxy.swift.quota`), and they apply to every
upload path. If a quota is set, usage comes from fresh statistics.

The absence of a quota is cached for one second, so containers without quotas cost one lookup. A
quota set through another process or API therefore takes effect within a second.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from core.errors import Refused
from store.contract import Store
from store.record import AccountInfo, ListQuery

NO_QUOTA_TTL_US = 1_000_000
CACHED_MAX = 10_000
POLICY_SCAN_MAX = 10_000  # Maximum containers scanned for per-policy totals.
EXCEEDED = "Upload exceeds quota."
EXCEEDED_POLICY = "Upload exceeds policy quota."
BYTES = "swift:quota-bytes"
COUNT = "swift:quota-count"
POLICY = "-policy-"
NO_PENDING_PARTS: Mapping[str, int] = MappingProxyType({})


class QuotaExceeded(Refused):
    """Error raised when an upload would exceed a quota."""

    def __init__(self, message: str) -> None:
        super().__init__("QuotaExceeded", message)


class _Allowance:
    """The bytes remaining under all quotas applied so far."""

    def __init__(self, size: int | None) -> None:
        self._size = size or 0
        self.remaining: int | None = None

    def apply_bytes(self, limit: int | None, used: int, message: str) -> None:
        """Apply a byte quota."""
        if limit is None:
            return
        left = limit - used
        if self._size > left:
            raise QuotaExceeded(message)
        self.remaining = left if self.remaining is None else min(left, self.remaining)

    def apply_count(self, limit: int | None, used: int, message: str) -> None:
        """Apply an object count quota."""
        if limit is not None and used + 1 > limit:
            raise QuotaExceeded(message)


class Quotas:
    """Quota checker for a store's containers and accounts."""

    def __init__(self, store: Store) -> None:
        self._store = store
        # Expiry (µs) of each cached "no quota" result.
        self._no_quota_until: dict[tuple[str, str], int] = {}

    async def remaining_bytes(
        self, account: str, container: str, size: int | None, *, now_us: int, part: bool = False
    ) -> int | None:
        """Return the bytes that may still be stored, or None if no quota limits them.

        `size` is the upload size in bytes, or None if unknown. Set `part` for a part of a multipart
        upload. The parts of unfinished uploads then count as used space, for both the container
        quota and the account quota.

        Raises:
            QuotaExceeded: The upload exceeds a quota.
            NotFound: The container is missing.
        """
        key = (account, container)
        if self._no_quota_until.get(key, 0) > now_us:
            return None
        attributes = (await self._store.get_container(account, container)).attributes
        has_account_quota = _has_quota(await self._store.account_attributes(account))
        if not has_account_quota and not _has_quota(attributes):
            if len(self._no_quota_until) >= CACHED_MAX:
                self._no_quota_until.clear()
            self._no_quota_until[key] = now_us + NO_QUOTA_TTL_US
            return None
        pending_bytes: Mapping[str, int] = {}
        if part:  # Scan all containers only if the account has a quota.
            pending_bytes = await self._store.part_bytes(
                account, "" if has_account_quota else container
            )
        allowance = _Allowance(size)
        container_info = await self._store.count_container(account, container)
        used = container_info.bytes_used + pending_bytes.get(container, 0)
        allowance.apply_count(
            _limit_of(attributes, "meta:quota-count"), container_info.object_count, EXCEEDED
        )
        allowance.apply_bytes(_limit_of(attributes, "meta:quota-bytes"), used, EXCEEDED)
        if has_account_quota:
            account_info = await self._store.get_account(account)
            await self._check_account(
                account_info, container_info.record.policy, pending_bytes, allowance
            )
        return allowance.remaining

    async def _check_account(
        self,
        account_info: AccountInfo,
        policy: int,
        pending_bytes: Mapping[str, int],
        allowance: _Allowance,
    ) -> None:
        attributes = account_info.record.attributes
        used = account_info.bytes_used + sum(pending_bytes.values())
        allowance.apply_bytes(_limit_of(attributes, "meta:quota-bytes"), used, EXCEEDED)
        allowance.apply_bytes(_limit_of(attributes, BYTES), used, EXCEEDED)
        allowance.apply_count(_limit_of(attributes, COUNT), account_info.object_count, EXCEEDED)
        if not any(POLICY in key for key in attributes if key.startswith("swift:quota-")):
            return
        names = [candidate.name for candidate in self._store.policies if candidate.id == policy]
        suffix = POLICY + (names[0] if names else str(policy)).lower()
        totals = (await self.policy_totals(account_info, pending_bytes)).get(policy, (0, 0, 0))
        allowance.apply_bytes(_limit_of(attributes, BYTES + suffix), totals[2], EXCEEDED_POLICY)
        allowance.apply_count(_limit_of(attributes, COUNT + suffix), totals[1], EXCEEDED_POLICY)

    async def policy_totals(
        self, account_info: AccountInfo, pending_bytes: Mapping[str, int] = NO_PENDING_PARTS
    ) -> dict[int, tuple[int, int, int]]:
        """Return an account's (containers, objects, bytes) per storage policy ID.

        The bytes include `pending_bytes`, the pending part bytes per container.
        """
        policies = self._store.policies
        if len(policies) == 1:
            used = account_info.bytes_used + sum(pending_bytes.values())
            return {policies[0].id: (account_info.container_count, account_info.object_count, used)}
        page = await self._store.list_containers(
            account_info.name, ListQuery(limit=POLICY_SCAN_MAX)
        )
        totals: dict[int, tuple[int, int, int]] = {}
        for name, info in page.rows:
            if info is not None:
                containers, objects, size = totals.get(info.record.policy, (0, 0, 0))
                totals[info.record.policy] = (
                    containers + 1,
                    objects + info.object_count,
                    size + info.bytes_used + pending_bytes.get(name, 0),
                )
        return totals

    def invalidate(self, account: str, container: str = "") -> None:
        """Invalidate the cache after a metadata change.

        A change to an account affects all its containers.
        """
        if container:
            self._no_quota_until.pop((account, container), None)
        else:
            self._no_quota_until.clear()


def _has_quota(attributes: Mapping[str, str]) -> bool:
    return any("quota-" in name for name in attributes)


def _limit_of(attributes: Mapping[str, str], key: str) -> int | None:
    """Return a quota from the attributes, or None if it is not set."""
    text = attributes.get(key, "")
    return int(text) if text.isascii() and text.isdigit() else None
