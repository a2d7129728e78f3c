"""The requests that the workloads send, and their checks, against a store in memory."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import asynccontextmanager

import pytest

from bench import workloads
from bench.figure import (
    DELETE,
    GET,
    GET_STREAM,
    GET_UNIFORM,
    GET_ZIPF,
    MIB,
    MIXED,
    PUT,
    PUT_STREAM,
    Case,
)
from bench.target import RoundRobin, Target
from bench.workloads import LargeBucketWorkload, SmallObjectWorkload, StreamWorkload
from ringstack.object_client.connection import Failed, Response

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
        self.put_failures = 0

    async def put(self, container, name, body, size=None):
        if self.put_failures:
            self.put_failures -= 1
            return Response(503, b"", b"")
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


def filled_bucket(put_failures=0):
    target = memory_target()
    target.client.put_failures = put_failures
    workload = LargeBucketWorkload(target, "c", 100)
    asyncio.run(workload.fill(range(100)))
    return workload, target.client


def test_fill_retries_and_counts_transient_failures(monkeypatch):
    monkeypatch.setattr(workloads, "FILL_RETRY_DELAYS_S", (0, 0))
    workload, client = filled_bucket(put_failures=130)
    assert len(set(client.objects.values())) == 100
    assert workload.retries == {"PUT returned 503": 130}
    with pytest.raises(Failed, match="503"):
        filled_bucket(put_failures=201)


@pytest.mark.parametrize(("operation", "expected"), [(GET_UNIFORM, 18), (GET_ZIPF, 193)])
def test_reads_of_the_most_popular_key_match_the_distribution(operation, expected):
    workload, client = filled_bucket()
    assert not run_round(workload, operation, connections=1000).errors
    assert max(Counter(client.read_names).values()) == pytest.approx(expected, rel=0.3)


def test_mixed_load_keeps_the_filled_objects_and_checks_bodies():
    workload, client = filled_bucket()
    filled = set(client.objects)
    assert not run_round(workload, MIXED, connections=200).errors
    assert filled < set(client.objects)
    client.objects.update(dict.fromkeys(filled, bytes(4096)))
    assert set(run_round(workload, MIXED, connections=20).errors) == {"GET returned wrong bytes"}


def test_requests_are_spread_evenly_over_the_nodes():
    clients = [MemoryClient() for _ in range(3)]
    target = Target("cluster", RoundRobin(clients), [], name_mark=b"")
    asyncio.run(LargeBucketWorkload(target, "c", 30).fill(range(30)))
    assert [len(client.objects) for client in clients] == [10, 10, 10]


def test_stream_with_reordered_blocks_is_an_error():
    target = memory_target()
    workload = StreamWorkload(target, "c", 2 * MIB)
    for _ in range(2):
        run_round(workload, PUT_STREAM)
    body = target.client.objects["stream-1"]
    target.client.objects["stream-1"] = body[MIB:] + body[:MIB]
    assert not run_round(workload, GET_STREAM).errors
    assert run_round(workload, GET_STREAM).errors == {"GET stream: wrong bytes in MiB 0": 1}
