"""Scripted histories of shard merges."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

from core.errors import RingstackError
from sim.injection import Patch, inject
from store.history.versions import ATTRIBUTE, ENABLED
from store.record import ListQuery
from store.register.registers import Registers
from store.split.splitter import Splitter
from tests.sim.split_histories import (
    fill,
    merge,
    read,
    request_once,
    request_repeated_after_a_reclaimed_deletion,
    write_after_the_final_copy,
)
from tests.unit.store.cloud import A, C, Cloud, object_name

History = Callable[[Cloud], Awaitable[bool]]


async def ranges_of(cloud: Cloud) -> list[bytes]:
    return (await cloud.store._containers.read(A, C)).object_ranges


async def write_to_the_second_parent_after_the_final_copy(cloud: Cloud) -> bool:
    return await write_after_the_final_copy(cloud, merge)


async def request_repeated_after_a_deletion_in_the_second_parent(cloud: Cloud) -> bool:
    return await request_repeated_after_a_reclaimed_deletion(cloud, merge)


async def merge_of_shards_that_were_replaced(cloud: Cloud) -> bool:
    await fill(cloud, merge)
    planned = (await ranges_of(cloud))[:2]
    # The retirement of the second shard would also stop the outdated merge, but it may come late.
    with inject({"late": [Patch(Splitter, "_clean_up", lambda *_: asyncio.sleep(0))]}, ["late"]):
        assert await merge(cloud)
    await cloud.store.splitter.merge(A, C, planned)
    return await read(cloud, "z") == b"old"


async def request_repeated_after_merges(cloud: Cloud, count: int = 1) -> bool:
    await fill(cloud, merge)
    request_id = await cloud.store.new_request(object_name("z"))
    await request_once(cloud, request_id)
    await cloud.store.delete_object(object_name("z"))
    for _ in range(count):
        assert await merge(cloud)
    await request_once(cloud, request_id)
    return await read(cloud, "z") is None


async def request_repeated_after_two_merges(cloud: Cloud) -> bool:
    return await request_repeated_after_merges(cloud, 2)


async def version_under_a_delete_marker(cloud: Cloud) -> bool:
    await cloud.store.update_container(A, C, {ATTRIBUTE: ENABLED})
    await fill(cloud, merge)
    await cloud.store.delete_object(object_name("z"))
    assert await merge(cloud)
    return len((await cloud.store.list_versions(A, C, ListQuery(prefix="z"))).rows) == 2


def start_slow_write(cloud: Cloud, release: Awaitable[object]) -> asyncio.Task[Any]:
    """Start a PUT of "y" whose first accept leaves the proxy only after `release`."""
    delays = [release]

    async def delayed(original: Callable[..., Any], registers: Registers, *rest: Any) -> Any:
        value = await original(registers, *rest)
        if registers is cloud.store_of(1).registers and delays:
            await delays.pop()
        return value

    async def write() -> None:
        with inject({"slow": [Patch(Registers, "_prepare", delayed)]}, ["slow"]):
            await cloud.put("y", b"new", store=cloud.store_of(1))

    return cloud.as_proxy(1, write)


async def succeeds(cloud: Cloud, write: asyncio.Task[Any]) -> bool:
    with contextlib.suppress(RingstackError):
        await write
    return write.exception() is None and await read(cloud, "y") == b"new"


async def write_that_the_final_fence_interrupts(cloud: Cloud) -> bool:
    """The write begins during the merge, and another name is deleted after it."""
    await fill(cloud, merge)
    fenced, writes = asyncio.Event(), []

    async def write_and_delete() -> None:
        writes.append(start_slow_write(cloud, fenced.wait()))
        await asyncio.sleep(0.1)
        await cloud.store.delete_object(object_name("z"))

    async def release() -> None:
        fenced.set()

    async def first_pass(original: Callable[..., Any], *arguments: Any) -> None:
        await write_and_delete()
        await original(*arguments)

    with inject({"first": [Patch(Splitter, "_copy_and_publish", first_pass)]}, ["first"]):
        assert await merge(cloud, after=release)
    return await succeeds(cloud, writes[0])


async def slow_write_from_before_the_merge(cloud: Cloud) -> bool:
    await fill(cloud, merge)
    write = start_slow_write(cloud, asyncio.sleep(0.4))
    await asyncio.sleep(0.05)
    await cloud.store.delete_object(object_name("z"))
    assert await merge(cloud)
    return await succeeds(cloud, write)


async def listing_with_an_outdated_map(cloud: Cloud) -> bool:
    """The replaced shards are empty, and their child has a new name."""
    for name in "abcde":
        await cloud.put(name, b"old")
    assert await cloud.store.splitter.split(A, C, (await ranges_of(cloud))[0], 5)
    for name in "abcde":
        await cloud.store.delete_object(object_name(name))
    lister = cloud.store_of(1)

    async def cache_the_map() -> None:
        await lister.get_container(A, C)

    with inject({"late": [Patch(Splitter, "_clean_up", lambda *_: asyncio.sleep(0))]}, ["late"]):
        assert await merge(cloud, before=cache_the_map)
    await cloud.put("z", b"new")
    return [row.name for row in (await lister.list_objects(A, C, ListQuery())).rows] == ["z"]


HISTORIES: list[tuple[str, History]] = [
    ("merge-fences-one-parent", write_to_the_second_parent_after_the_final_copy),
    ("merge-not-adjacent", merge_of_shards_that_were_replaced),
    ("merge-one-floor", request_repeated_after_a_deletion_in_the_second_parent),
    ("merge-forgets-inherited-floor", request_repeated_after_two_merges),
    ("merge-purges-without-floor", request_repeated_after_merges),
    ("merge-purges-markers", version_under_a_delete_marker),
    ("merge-purges-new-tombstones", write_that_the_final_fence_interrupts),
    ("merge-shares-stage", write_that_the_final_fence_interrupts),
    ("merge-unsettled", slow_write_from_before_the_merge),
    ("listing-skips-fenced", listing_with_an_outdated_map),
]
