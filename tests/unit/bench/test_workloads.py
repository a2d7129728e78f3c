"""The requests that the workloads send, and their checks, against a store in memory."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

from bench.figure import DELETE, GET, GET_FIRST, GET_STREAM, MIB, PUT, PUT_STREAM, Case
from bench.target import Target
from bench.workloads import ListingWorkload, SmallObjectWorkload, StreamWorkload
from ringstack.object_client.clients import Listed
from ringstack.object_client.connection import Response

CHUNK_BYTES = 300_000  # Chunks of this size straddle the MiB boundaries of a stream.


class MemoryDownload:
    status = 200

    def __init__(self, body):
        self._body = body

    async def __aiter__(self):
        for offset in range(0, len(self._body), CHUNK_BYTES):
            yield self._body[offset : offset + CHUNK_BYTES]


class MemoryClient:
    """A client with one container in memory, which records the names that it reads."""

    def __init__(self):
        self.objects, self.read_names = {}, []

    def disconnect(self):
        pass

    async def create_container(self, container):
        return Response(200, b"", b"")

    async def put(self, container, name, body, size=None):
        self.objects[name] = body if isinstance(body, bytes) else b"".join(body)
        return Response(200, b"", b"")

    async def get(self, container, name):
        self.read_names.append(name)
        return Response(200, b"", self.objects[name])

    async def head(self, container, name):
        return Response(200, b"\r\nContent-Length: %d" % len(self.objects[name]), b"")

    async def delete(self, container, name):
        del self.objects[name]
        return Response(204, b"", b"")

    async def list(self, container):
        return [Listed(name, len(body)) for name, body in sorted(self.objects.items())]

    @asynccontextmanager
    async def stream(self, container, name):
        yield MemoryDownload(self.objects[name])


def memory_target():
    return Target("memory", MemoryClient(), [], name_mark=b"")


def run_round(workload, operation, connections=1, seconds=0.0):
    """Run a round. Without a duration, each connection sends one request."""
    return asyncio.run(workload.round(Case(operation, 0, connections), seconds))


def test_small_bodies_are_unique_and_a_swapped_body_is_an_error():
    target = memory_target()
    workload = SmallObjectWorkload(target, "c", [bytes(100)], prefix="p", seed=1)
    run_round(workload, PUT, connections=2)
    assert not run_round(workload, GET).errors
    objects = target.client.objects
    objects.update(zip(list(objects), list(objects.values())[::-1], strict=True))
    assert run_round(workload, GET).errors == {"GET returned wrong bytes": 1}


def test_every_delete_round_has_objects_to_delete():
    workload = SmallObjectWorkload(memory_target(), "c", [bytes(100)], prefix="p", seed=1, rounds=3)
    run_round(workload, PUT, connections=10)
    assert [len(run_round(workload, DELETE, seconds=60).succeeded) for _ in range(3)] == [3, 3, 4]


def test_first_reads_never_repeat_a_name_or_use_the_warm_up_object():
    target = memory_target()
    workload = ListingWorkload(target, "c", 31, rounds=3)
    asyncio.run(workload.prepare())
    asyncio.run(workload.reset_reads())
    warm_names = set(target.client.read_names)
    target.client.read_names.clear()
    for _ in range(3):
        assert len(run_round(workload, GET_FIRST, connections=4, seconds=60).succeeded) == 10
    assert len(set(target.client.read_names) - warm_names) == 30


def test_stream_with_reordered_blocks_is_an_error():
    target = memory_target()
    workload = StreamWorkload(target, "c", 2 * MIB)
    for _ in range(2):
        run_round(workload, PUT_STREAM)
    body = target.client.objects["stream-1"]
    target.client.objects["stream-1"] = body[MIB:] + body[:MIB]
    assert not run_round(workload, GET_STREAM).errors
    assert run_round(workload, GET_STREAM).errors == {"GET stream: wrong bytes in MiB 0": 1}
