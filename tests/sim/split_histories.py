"""Scripted histories of shard splits."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

from core.ballot import CONFIG_MAX, pack_ballot
from core.errors import Conflict, NotFound, RingstackError, UnknownOutcome
from proxy import expirer
from sim import splits
from sim.injection import Patch, inject
from store import envelope, shards
from store.history.versions import ATTRIBUTE, ENABLED
from store.record import OBJECTS, Draft, ListQuery
from store.register.register_types import NewRecord
from store.split.copy import RangeCopy
from store.split.splitter import Splitter
from tests.unit.store.cloud import A, C, Cloud, now_s, object_name, pieces

BODY = bytes(range(256)) * 100
Step = Callable[[], Awaitable[object]]
History = Callable[[Cloud, "Change"], Awaitable[bool]]


@contextlib.contextmanager
def around(
    owner: type, name: str, *, before: Step | None = None, after: Step | None = None
) -> Iterator[None]:
    """Run steps before and after the first call of a coroutine method."""
    steps = {"before": before, "after": after}

    async def run(original: Callable[..., Any], *arguments: Any) -> Any:
        if step := steps.pop("before", None):
            await step()
        result = await original(*arguments)
        if step := steps.pop("after", None):
            await step()
        return result

    with inject({"steps": [Patch(owner, name, run)]}, ["steps"]):
        yield


async def parent_of(cloud: Cloud) -> bytes:
    return shards.shards_of(await cloud.store.get_container(A, C))[-1].range_id


async def split(cloud: Cloud, *, before: Step | None = None, after: Step | None = None) -> bool:
    """Split the last shard, with steps before and after the final copy. False if it failed."""
    with around(Splitter, "_copy_fenced", before=before, after=after):
        try:
            parent = await parent_of(cloud)
            return await cloud.store.splitter.split(A, C, parent, 2)
        except RingstackError:
            return False


async def merge(cloud: Cloud, *, before: Step | None = None, after: Step | None = None) -> bool:
    """Merge the last two shards, as `split` splits the last one."""
    with around(Splitter, "_copy_fenced", before=before, after=after):
        try:
            parents = (await cloud.store._containers.read(A, C)).object_ranges[-2:]
            return await cloud.store.splitter.merge(A, C, parents)
        except RingstackError:
            return False


Change = Callable[..., Awaitable[bool]]  # `split` or `merge`.


async def fill(cloud: Cloud, change: Change = split) -> None:
    """Store three names. For a merge, each of them gets a shard."""
    for name in ("a", "b", "z"):
        await cloud.put(name, b"old")
    if change is merge:
        assert await cloud.store.splitter.split(A, C, await parent_of(cloud), 3)


async def read(cloud: Cloud, name: str) -> bytes | None:
    await asyncio.sleep(2)  # Cached container records expire.
    try:
        return await cloud.get(name)
    except RingstackError:
        return None


async def reclaim_tombstones(cloud: Cloud) -> None:
    await asyncio.sleep(1)
    assert (await cloud.cluster.proxies[1].reclaim(0)).names


async def write_during_the_copy(cloud: Cloud, change: Change) -> bool:
    await fill(cloud, change)
    assert await change(cloud, before=lambda: cloud.put("z", b"new"))
    return await read(cloud, "z") == b"new"


async def write_after_the_final_copy(cloud: Cloud, change: Change) -> bool:
    """The write waits for the new map, and then succeeds."""
    await fill(cloud, change)
    write: list[asyncio.Task[Any]] = []

    async def start_write() -> None:
        write.append(cloud.as_proxy(1, lambda: cloud.put("z", b"new", store=cloud.store_of(1))))
        await asyncio.sleep(1)

    assert await change(cloud, after=start_write)
    await write[0]
    return await read(cloud, "z") == b"new"


async def write_that_cancels_a_stalled_split(cloud: Cloud, change: Change) -> bool:
    await fill(cloud, change)
    await change(cloud, after=lambda: cloud.put("z", b"new", store=cloud.store_of(1)))
    return await read(cloud, "z") == b"new"


async def write_that_one_replica_missed(cloud: Cloud, change: Change) -> bool:
    await fill(cloud, change)
    first = cloud.cluster.proxies[0]._links.index_replicas(await parent_of(cloud)).targets[0]
    cloud.kill(first.device)
    await cloud.put("z", b"new")
    cloud.cluster.nodes[first.device].start()
    await asyncio.sleep(5)
    assert await change(cloud)
    return await read(cloud, "z") == b"new"


async def deletion_reclaimed_during_the_copy(cloud: Cloud, change: Change) -> bool:
    await fill(cloud, change)

    async def delete() -> None:
        await cloud.store.delete_object(object_name("z"))
        await reclaim_tombstones(cloud)

    assert await change(cloud, before=delete)
    return await read(cloud, "z") is None


async def request_once(cloud: Cloud, request_id: bytes) -> None:
    part = await cloud.store.get_object(object_name("a"))
    draft = Draft("a/b", {}, etag="e")
    with contextlib.suppress(Conflict, UnknownOutcome):
        await cloud.store.compose_object(
            object_name("z"), [(part, 0, 3)], draft, request_id=request_id
        )


async def request_repeated_after_an_overwrite(cloud: Cloud, change: Change) -> bool:
    await fill(cloud, change)
    request_id = await cloud.store.new_request(object_name("z"))
    await request_once(cloud, request_id)
    await cloud.put("z", b"new")
    assert await change(cloud)
    await request_once(cloud, request_id)
    return await read(cloud, "z") == b"new"


async def request_repeated_after_a_reclaimed_deletion(cloud: Cloud, change: Change) -> bool:
    await fill(cloud, change)
    request_id = await cloud.store.new_request(object_name("z"))
    await request_once(cloud, request_id)
    await cloud.store.delete_object(object_name("z"))
    await reclaim_tombstones(cloud)
    assert await change(cloud)
    await request_once(cloud, request_id)
    return await read(cloud, "z") is None


async def new_request_after_a_parent_with_a_later_ring(cloud: Cloud, change: Change) -> bool:
    """The parent's partition moved in a later epoch than the child's, so its ballots are higher."""
    await fill(cloud, change)

    async def raise_floor(original: Callable[..., Any], copy: RangeCopy, *arguments: Any) -> Any:
        copy.floor = pack_ballot(0, 1, 1, CONFIG_MAX - 1)
        return await original(copy, *arguments)

    with inject({"floor": [Patch(RangeCopy, "run_pass", raise_floor)]}, ["floor"]):
        assert await change(cloud)
    await cloud.put("z", b"new")
    await request_once(cloud, await cloud.store.new_request(object_name("z")))
    return await read(cloud, "z") == b"old"


async def sweep_between_read_and_copy(cloud: Cloud, change: Change) -> bool:
    """A record is superseded in the fenced parent, as repair may do to an unconfirmed one."""
    await fill(cloud, change)

    async def supersede_and_sweep() -> None:
        register = (await cloud.store._containers.read(A, C)).register(b"z", OBJECTS)
        await cloud.store.registers.mutate(
            register._replace(stage=register.stage + 1), lambda _: NewRecord(envelope.NIL)
        )
        for _ in range(3):
            assert not (await cloud.cluster.proxies[1].sweep()).problem

    with contextlib.ExitStack() as steps:

        async def write() -> None:
            await cloud.put("z", BODY)
            steps.enter_context(around(RangeCopy, "_write_child", before=supersede_and_sweep))

        assert await change(cloud, before=write)
    listed = [row.name for row in (await cloud.store.list_objects(A, C, ListQuery())).rows]
    return "z" not in listed or await read(cloud, "z") == BODY


async def cleanup_before_the_publication(cloud: Cloud, change: Change) -> bool:
    await fill(cloud, change)
    await change(cloud, after=lambda: splits.clean_up(cloud.store_of(1)))
    return await read(cloud, "z") == b"old"


async def expiry_removed_after_the_copy(cloud: Cloud, change: Change) -> bool:
    """The child's outdated copy still expires, but the object and its blobs must stay."""
    await fill(cloud, change)
    expires_s = now_s(cloud) + 10
    await cloud.store.put_object(
        object_name("z"), pieces(BODY), lambda _: Draft("a/b", {}, expires_s)
    )

    async def keep_and_run_expirer() -> None:
        await cloud.store.update_object(object_name("z"), lambda _: Draft("a/b", {}))
        await asyncio.sleep(15)
        links = cloud.cluster.proxies[1]._links
        for target in links.targets:
            await expirer.expire_device(links, cloud.store_of(1), target, now_s(cloud))

    assert await change(cloud, before=keep_and_run_expirer)
    await asyncio.sleep(20)
    return await read(cloud, "z") == BODY


async def versioning_enabled_after_a_split(cloud: Cloud, change: Change) -> bool:
    await fill(cloud, change)
    assert await change(cloud)
    await cloud.put("z", b"first", store=cloud.store_of(1))
    await cloud.store.update_container(A, C, {ATTRIBUTE: ENABLED})
    await cloud.put("z", b"second", store=cloud.store_of(1))
    return len((await cloud.store.list_versions(A, C, ListQuery(prefix="z"))).rows) == 2


async def write_after_the_deletion_of_a_sharded_container(cloud: Cloud, change: Change) -> bool:
    await fill(cloud, change)
    assert await change(cloud)
    for name in ("a", "b", "z"):
        await cloud.store_of(1).delete_object(object_name(name))
    await cloud.store.delete_container(A, C)
    try:
        await cloud.put("z", b"lost", store=cloud.store_of(1))
    except NotFound:
        return True
    return False


HISTORIES: list[tuple[str, History]] = [
    ("split-no-final-copy", write_during_the_copy),
    ("split-unfenced", write_after_the_final_copy),
    ("split-ignores-cancel", write_that_cancels_a_stalled_split),
    ("split-from-one-replica", write_that_one_replica_missed),
    ("split-keeps-vanished", deletion_reclaimed_during_the_copy),
    ("split-no-lineage", request_repeated_after_an_overwrite),
    ("split-no-floor", request_repeated_after_a_reclaimed_deletion),
    ("split-ballot-order", new_request_after_a_parent_with_a_later_ring),
    ("split-ignores-sweep", sweep_between_read_and_copy),
    ("split-retired-early", cleanup_before_the_publication),
    ("split-expires-copies", expiry_removed_after_the_copy),
    ("shards-unfenced", versioning_enabled_after_a_split),
    ("shards-unfenced", write_after_the_deletion_of_a_sharded_container),
]
