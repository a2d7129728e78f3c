"""Scripted histories of paged version lists."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

from core.errors import RingstackError
from sim.version_pages import check_pages
from store.record import VERSIONS, ListQuery
from store.register.register_types import MutationResult
from tests.unit.store.cloud import A, C, Cloud, object_name

K = object_name("o")
REAPED_S = 10  # Longer than the simulated reaper's delay.


def body(number: int) -> bytes:
    return b"%04d" % number * 2500


async def put_versions(cloud: Cloud, count: int, page_entries: int = 2) -> dict[bytes, bytes]:
    """Store versions, and return their bodies by version ID, oldest first."""
    await cloud.store.update_container(A, C, {"versioning": "enabled"})
    for number in range(2):
        cloud.store_of(number).pages.page_entries = page_entries
    return {(await cloud.put("o", body(n))).record.version_id: body(n) for n in range(count)}


async def is_intact(cloud: Cloud, bodies: dict[bytes, bytes]) -> bool:
    """Return True if these versions are readable once the reaper has run."""
    await asyncio.sleep(REAPED_S)
    try:
        for version_id, expected in bodies.items():
            stored = await cloud.store.get_object(K, version_id=version_id)
            if b"".join([bytes(piece) async for piece in cloud.store.read(stored)]) != expected:
                return False
    except RingstackError:
        return False
    return True


async def page_names(cloud: Cloud) -> list[str]:
    page = await cloud.store.list_objects(A, C, ListQuery(), space=VERSIONS)
    return [row.name for row in page.rows]


def once_after(owner: object, name: str, action: Callable[[], Awaitable[object]]) -> None:
    """Run `action` when the next call of a coroutine method has finished."""
    original, pending = getattr(owner, name), [action]

    async def followed(*arguments: Any, **options: Any) -> Any:
        result = await original(*arguments, **options)
        if pending:
            await pending.pop()()
        return result

    setattr(owner, name, followed)


async def cleanup_before_slow_commit(cloud: Cloud) -> bool:
    """The orphan check deletes a new page before the mutation that wrote it commits."""
    bodies = await put_versions(cloud, 2)
    once_after(cloud.store.pages, "_write", lambda: check_pages(cloud.store_of(1), A, C))
    await cloud.put("o", body(2))
    return await is_intact(cloud, bodies)


async def cleanup_after_crash(cloud: Cloud) -> bool:
    """The orphan check deletes a page whose versions are still in the key's record."""
    bodies = await put_versions(cloud, 2)

    async def crash() -> None:
        raise ConnectionError

    once_after(cloud.store.pages, "_write", crash)
    with contextlib.suppress(ConnectionError):
        await cloud.put("o", body(2))
    assert await page_names(cloud)
    await check_pages(cloud.store, A, C)
    assert not await page_names(cloud)
    return await is_intact(cloud, bodies)


async def commit_found_in_lineage(cloud: Cloud) -> bool:
    """A retry finds that the mutation has already taken effect, so its new page is in use."""
    bodies = await put_versions(cloud, 2)
    mutate = cloud.store.records.mutate

    async def retried(*arguments: Any, **options: Any) -> MutationResult:
        outcome = await mutate(*arguments, **options)
        assert outcome.new is not None
        current = outcome.before._replace(record=outcome.new.record)
        return MutationResult(current, outcome.ballot, None, certain=False)

    cloud.store.records.mutate = retried  # type: ignore[method-assign]
    await cloud.put("o", body(2))
    return await is_intact(cloud, bodies)


HISTORIES: dict[str, Callable[[Cloud], Awaitable[bool]]] = {
    "page-unfenced": cleanup_before_slow_commit,
    "page-owns-blobs": cleanup_after_crash,
    "page-outcome-assumed": commit_found_in_lineage,
}
