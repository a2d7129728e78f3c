"""Tests of account quotas that are checked against an estimate, because the account is large."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable

import pytest

from core.errors import Unavailable
from proxy.quota import BYTES, COUNT, EXACT_CONTAINERS_MAX, QuotaExceeded, Quotas
from proxy.usage_estimate import CONTAINERS_PER_UPLOAD, QUOTA_SHARES
from store.record import OBJECTS, PARTS, Draft, ObjectName
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES

ACCOUNT = "AUTH_large"
CONTAINERS = 100
FIRST, LAST = "c000", f"c{CONTAINERS - 1:03d}"
SECOND_US = 1_000_000


class CountingStore(MemoryStore):
    """Store that counts its reads, and whose account scans can be held or made to fail."""

    def __init__(self) -> None:
        super().__init__(lambda: 1, POLICIES)
        self.reads: Counter[str] = Counter()
        self.may_scan = asyncio.Event()
        self.may_scan.set()
        self.is_failing = False

    async def list_containers(self, account, query):
        page = await super().list_containers(account, query)
        self.reads["listed"] += len(page.rows)
        if query.limit > EXACT_CONTAINERS_MAX:
            await self.may_scan.wait()
            if self.is_failing:
                raise Unavailable("NoMajority", "no majority")
        return page

    async def count_container(self, account, container):
        self.reads["counted"] += 1
        return await super().count_container(account, container)

    async def account_attributes(self, account):
        self.reads["attributes"] += 1
        return await super().account_attributes(account)


class Proxy:
    """A quota checker with its own clock, which stores the uploads that it admits."""

    def __init__(self, store: CountingStore) -> None:
        self.store = store
        self.quotas = Quotas(store)
        self.now_us = SECOND_US

    async def put(
        self, container: str, name: str, size: int, *, is_sized: bool = True, part: bool = False
    ) -> bool:
        """Upload an object or part, let background scans run, and return True if it is stored."""
        try:
            remaining = await self.quotas.remaining_bytes(
                ACCOUNT, container, size if is_sized else None, now_us=self.now_us, part=part
            )
        except QuotaExceeded:
            remaining = -1
        await asyncio.sleep(0)
        if remaining is not None and size > remaining:
            return False
        where = ObjectName(ACCOUNT, container, name, PARTS if part else OBJECTS)
        await self.store.put_bytes(where, bytes(size), Draft("a/b", {}, etag="e"))
        return True


def on_account(
    quotas: dict[str, int],
    scenario: Callable[[Proxy], Awaitable[None]],
    containers: int = CONTAINERS,
) -> None:
    async def run() -> None:
        store = CountingStore()
        for number in range(containers):
            policy = POLICIES[number % 2].name
            await store.create_container(ACCOUNT, f"c{number:03d}", policy=policy, change={})
        await store.update_account(ACCOUNT, {key: str(limit) for key, limit in quotas.items()})
        await scenario(Proxy(store))

    asyncio.run(run())


def test_uploads_far_below_the_quota_read_nothing() -> None:
    async def scenario(proxy: Proxy) -> None:
        assert await proxy.put(FIRST, "first", 1)
        proxy.store.reads.clear()
        for number in range(100):
            assert await proxy.put(FIRST, str(number), 1)
        assert not proxy.store.reads

    on_account({BYTES: 10**9}, scenario)


def test_scans_cost_a_constant_per_hourly_upload() -> None:
    async def scenario(proxy: Proxy) -> None:
        assert await proxy.put(FIRST, "first", 1)
        proxy.store.reads.clear()
        for number in range(100):
            proxy.now_us += 3600 * SECOND_US
            assert await proxy.put(FIRST, str(number), 1)
        assert 0 < proxy.store.reads["listed"] <= 100 * CONTAINERS_PER_UPLOAD
        assert proxy.store.reads["counted"] == 100

    on_account({BYTES: 10**9}, scenario)


def test_uploads_neither_wait_for_a_scan_nor_get_lost_in_it() -> None:
    async def scenario(proxy: Proxy) -> None:
        assert await proxy.put(FIRST, "empty", 0)  # Only a proxy without a recent scan may wait.
        proxy.now_us += SECOND_US
        proxy.quotas.invalidate(ACCOUNT)
        proxy.store.may_scan.clear()
        assert await proxy.put(LAST, "a", 60)
        assert proxy.quotas._scans
        assert not await proxy.put(LAST, "b", 60)
        proxy.store.may_scan.set()
        await asyncio.sleep(0)
        assert not await proxy.put(FIRST, "b", 41)
        assert await proxy.put(FIRST, "b", 40)

    on_account({BYTES: 100}, scenario)


@pytest.mark.parametrize("is_sized", [True, False])
@pytest.mark.parametrize(
    ("quota", "limit", "part"),
    [
        (BYTES, 200, False),
        (BYTES, 200, True),
        (COUNT, 20, False),
        (f"{BYTES}-policy-{POLICIES[1].name}", 200, False),
    ],
)
def test_one_proxy_admits_exactly_the_quota(
    quota: str, limit: int, *, part: bool, is_sized: bool
) -> None:
    async def scenario(proxy: Proxy) -> None:
        stored = []
        for number in range(1, 60, 2):  # These containers have the second policy.
            proxy.now_us += SECOND_US // 4
            stored.append(await proxy.put(f"c{number:03d}", "a", 10, is_sized=is_sized, part=part))
        assert stored == [True] * 20 + [False] * 10
        assert await proxy.put(FIRST, "a", 10, part=part) == ("policy" in quota)

    on_account({quota: limit}, scenario)


def test_overwrites_and_deletions_do_not_use_up_the_quota() -> None:
    async def scenario(proxy: Proxy) -> None:
        for _ in range(20):
            assert await proxy.put(FIRST, "a", 30)
            assert await proxy.put(LAST, "a", 30)
        await proxy.store.delete_object(ObjectName(ACCOUNT, LAST, "a"))
        await proxy.store.delete_container(ACCOUNT, LAST)
        assert await proxy.put(FIRST, "b", 70)

    on_account({BYTES: 100}, scenario)


@pytest.mark.parametrize("fails_once", [False, True])
def test_a_rejection_starts_a_scan_that_finds_freed_space(*, fails_once: bool) -> None:
    async def scenario(proxy: Proxy) -> None:
        store, where = proxy.store, ObjectName(ACCOUNT, LAST, "a")
        await store.put_bytes(where, bytes(100), Draft("a/b", {}, etag="e"))
        assert await proxy.put(FIRST, "empty", 0)
        assert not await proxy.put(FIRST, "a", 1)
        await store.delete_object(where)
        for store.is_failing in (True, False) if fails_once else (False,):
            proxy.now_us += SECOND_US
            assert not await proxy.put(FIRST, "a", 1)
        assert await proxy.put(FIRST, "a", 1)

    on_account({BYTES: 100}, scenario)


def test_another_proxy_exceeds_the_quota_by_about_one_share() -> None:
    size = 100

    async def scenario(proxy: Proxy) -> None:
        assert await proxy.put(FIRST, "empty", 0)
        assert await Proxy(proxy.store).put(LAST, "all", 5 * size * QUOTA_SHARES)
        proxy.now_us += SECOND_US
        stored = [await proxy.put(FIRST, str(number), size) for number in range(10)]
        # The sixth upload exceeds the share, and the seventh starts the scan.
        assert stored == [True] * 7 + [False] * 3

    on_account({BYTES: 5 * size * QUOTA_SHARES}, scenario)


def test_small_accounts_are_exact_across_proxies() -> None:
    async def scenario(proxy: Proxy) -> None:
        other = Proxy(proxy.store)
        assert await proxy.put("c000", "a", 1)
        assert await other.put("c001", "a", 999)
        assert not await proxy.put("c000", "b", 1)
        await proxy.store.delete_object(ObjectName(ACCOUNT, "c001", "a"))
        assert await proxy.put("c000", "b", 999)

    on_account({BYTES: 1000}, scenario, EXACT_CONTAINERS_MAX)


async def store_elsewhere(proxy: Proxy, container: str, size: int) -> None:
    """Store an object as another proxy would."""
    where = ObjectName(ACCOUNT, container, "elsewhere")
    await proxy.store.put_bytes(where, bytes(size), Draft("a/b", {}, etag="e"))


def test_old_estimate_does_not_admit_a_large_upload() -> None:
    async def scenario(proxy: Proxy) -> None:
        assert await proxy.put(FIRST, "small", 1)
        await store_elsewhere(proxy, LAST, 99_999)
        proxy.now_us += 86_400 * SECOND_US
        assert not await proxy.put(FIRST, "large", 99_000)

    on_account({BYTES: 100_000}, scenario)


def test_failing_scans_admit_only_one_share_of_the_quota() -> None:
    async def scenario(proxy: Proxy) -> None:
        proxy.store.is_failing = True
        assert await proxy.put(FIRST, "first", 600)
        proxy.now_us += 60 * SECOND_US
        with pytest.raises(Unavailable):
            await proxy.put(FIRST, "second", 600)

    on_account({BYTES: 100_000}, scenario)


def test_containers_counted_during_a_scan_are_not_counted_twice() -> None:
    async def scenario(proxy: Proxy) -> None:
        containers = [f"c{number:03}" for number in range(50, CONTAINERS)]
        for container in containers:
            await store_elsewhere(proxy, container, 1200)
        proxy.store.may_scan.clear()
        for container in containers:
            assert await proxy.put(container, "small", 1)
        proxy.store.may_scan.set()
        await asyncio.gather(*proxy.quotas._scans.values())
        assert await proxy.put(FIRST, "large", 39_000)

    on_account({BYTES: 100_000}, scenario)
