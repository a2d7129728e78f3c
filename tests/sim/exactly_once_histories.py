"""Scripted histories in which a repeated request must take effect once."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from core.errors import Conflict, RingstackError, UnknownOutcome
from core.limits import STRIPE_BYTES
from store import envelope
from store.cluster import Replicas
from store.record import Draft
from store.register.register_types import NewRecord, Register, StoredRecord
from store.round import Round
from tests.unit.store.cloud import Cloud, object_name

BODY = bytes(range(256)) * 200
# Returns the final read, which must equal BODY.
History = Callable[[Cloud], Awaitable[bytes | None]]


async def read(cloud: Cloud, name: str) -> bytes | None:
    try:
        return await cloud.get(name)
    except RingstackError:
        return None


async def copy_then_delete_source(cloud: Cloud) -> bytes | None:
    """Copy an object and delete the source; the copy must survive blob cleanup."""
    source = await cloud.put("o", BODY)
    await cloud.store.copy_object(source, object_name("copy"), Draft("a/b", {}))
    await cloud.store.delete_object(object_name("o"))
    await asyncio.sleep(10)
    return await read(cloud, "copy")


async def retry_compose_after_overwrite(cloud: Cloud) -> bytes | None:
    """Retry a compose request after its result was overwritten; the new object stays."""
    part = await cloud.put("part", BODY)
    request = await cloud.store.new_request(object_name("o"))

    async def compose(number: int) -> None:
        draft = Draft("a/b", {}, etag="e")
        plan = [(part, 0, 20_000)]
        await cloud.store_of(number).compose_object(
            object_name("o"), plan, draft, request_id=request
        )

    await compose(0)
    await cloud.put("o", BODY)
    with contextlib.suppress(Conflict):
        await compose(1)
    return await read(cloud, "o")


async def retry_mutation_after_overwrite(cloud: Cloud) -> bytes | None:
    """Retry a mutation after a blind overwrite; it must not be applied again."""
    registers = cloud.store.registers
    register = Register(b"r" * 16, b"name", 0)
    request = await registers.new_request(register)
    new = NewRecord(b"\xa1v")

    def write(current: StoredRecord) -> NewRecord:
        del current
        return new

    await registers.mutate(register, write, request_id=request)
    await registers.overwrite([register], NewRecord(envelope.NIL))
    with contextlib.suppress(UnknownOutcome):
        await registers.mutate(register, write, request_id=request)
    return None if (await registers.read(register)).exists else BODY


async def sweep_during_upload(cloud: Cloud) -> bytes | None:
    """Sweep during an upload, when the first stripe is stored but not yet referenced."""
    body = (BODY * 100)[: STRIPE_BYTES + len(BODY)]

    async def slowly() -> AsyncIterator[bytes]:
        yield body[:STRIPE_BYTES]
        await asyncio.sleep(1)
        assert not (await cloud.cluster.proxies[1].sweep()).problem
        yield body[STRIPE_BYTES:]

    await cloud.store.put_object(object_name("o"), slowly(), lambda _: Draft("a/b", {}))
    return BODY if await read(cloud, "o") == body else None


async def read_partial_write_twice(cloud: Cloud) -> bytes | None:
    """Read a write that reached only one replica before its writer died.

    The first reader must write it back, so that the next reader sees it on another replica.
    """
    registers, links = cloud.store.registers, cloud.store._cluster
    register = Register(b"r" * 16, b"name", 0)
    await registers.mutate(register, lambda _: NewRecord(b"\xa3old"))
    replicas = links.index_replicas(register.range_id)
    first, _, last = [target.device for target in replicas.targets]
    begin = registers._begin_accept

    def half(replicas: Replicas, *args: Any, **options: Any) -> Round:
        for target in replicas.targets[1:]:
            cloud.cluster.net.block("p0", f"o{target.device}")
        return begin(replicas, *args, **options)

    registers._begin_accept = half  # type: ignore[method-assign]
    writing = cloud.as_proxy(0, lambda: registers.mutate(register, lambda _: NewRecord(b"\xa3new")))
    await asyncio.sleep(0.5)
    writing.cancel()
    cloud.cluster.proxies[0].kill()
    cloud.resume()
    other, records = cloud.store_of(1).registers, []
    for paused in (last, first):
        cloud.pause(paused)
        records.append((await other.read(register)).record)
        cloud.resume()
    return BODY if records == [b"\xa3new"] * 2 else None


HISTORIES: dict[str, History] = {
    "names-untold": copy_then_delete_source,
    "request-repeated": retry_compose_after_overwrite,
    "no-write-back": read_partial_write_twice,
    "sweep-without-grace": sweep_during_upload,
    "overwrite-untold": retry_mutation_after_overwrite,
}
