"""The workload and response checks of each benchmark case type.

For small objects, PUT writes new names, and GET and HEAD pick random stored ones. DELETE removes
them in write order, and a round ends early when it has removed its share.

A listing is read page by page to its end. Each "changed" listing follows a PUT, so that it cannot
be served from a cache. A stream is one object that is written or read once per round.

Measured PUTs never repeat a body or a MiB of a stream, because some stores deduplicate blocks.
Every body that is read is compared.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import count, islice, repeat
from typing import Protocol

from bench import load
from bench.figure import (
    DELETE,
    GET,
    GET_UNIFORM,
    GET_ZIPF,
    HEAD,
    HEAD_UNIFORM,
    HEAD_ZIPF,
    KIB,
    LIST_CHANGED,
    MIB,
    MIXED,
    PUT,
    PUT_STREAM,
    STREAM_BYTES,
    Case,
)
from bench.load import LoadStats
from bench.target import Target
from bench.zipf import Zipf
from ringstack.object_client.connection import Failed, Response

FILL_CONNECTIONS = 64
FILL_RETRY_DELAYS_S = (0.1, 0.5, 1, 2, 4, 8, 16)
LISTED_BYTES = 4 * KIB
STAMP_BYTES = 32
WARM_UP_REQUESTS, WARM_UP_CONNECTIONS = 5000, 16
MIX = (GET,) * 14 + (HEAD,) * 2 + (PUT,) * 3 + (DELETE,)


def stamp_of(label: str) -> bytes:
    """Return the last `STAMP_BYTES` bytes of the body that a label of that length identifies."""
    return label.encode().ljust(STAMP_BYTES)


def stamped(template: bytes, label: str) -> bytes:
    """Return a body of the template's size that is unique to `label`."""
    return b"".join((memoryview(template)[:-STAMP_BYTES], stamp_of(label)))


class Workload(Protocol):
    """The workload for one type of case on one target."""

    async def round(self, case: Case, seconds: float) -> LoadStats:
        """Run one round of a case."""
        ...


class SmallObjectWorkload:
    """PUT, GET, HEAD and DELETE of objects of one size."""

    def __init__(
        self,
        target: Target,
        container: str,
        bodies: Sequence[bytes],
        *,
        prefix: str,
        seed: int,
        rounds: int = 1,
    ) -> None:
        self._client = target.client
        self._container = container
        self._bodies = bodies
        self._size = len(bodies[0])
        self._unstamped = [body[:-STAMP_BYTES] for body in bodies]
        self._delete_rounds_left = rounds
        self._prefix = prefix
        self._rng = random.Random(seed)
        self._new_numbers = count()
        self._stored: list[int] = []

    async def round(self, case: Case, seconds: float) -> LoadStats:
        action, check, numbers = {
            PUT: (self._put, check_stored, self._new_numbers),
            GET: (self._get, self._check_get, self._random_stored()),
            HEAD: (self._head, self._check_head, self._random_stored()),
            DELETE: (self._delete, self._check_delete, self._pop_stored()),
        }[case.operation]
        stats = await load.run(
            action, check, numbers, connections=case.connections, seconds=seconds
        )
        if case.operation == PUT:
            self._stored += stats.succeeded
        return stats

    def _random_stored(self) -> Iterator[int]:
        stored, draw = self._stored, self._rng.random
        while stored:
            yield stored[int(draw() * len(stored))]

    def _pop_stored(self) -> Iterator[int]:
        share = len(self._stored) // max(1, self._delete_rounds_left)
        self._delete_rounds_left -= 1
        for _ in range(share):
            yield self._stored.pop(0)

    def _name(self, number: int) -> str:
        return f"{self._prefix}-{number:06}"

    def _body(self, number: int) -> bytes:
        return stamped(self._bodies[number % len(self._bodies)], self._name(number))

    async def _put(self, number: int) -> Response:
        return await self._client.put(self._container, self._name(number), self._body(number))

    async def _get(self, number: int) -> Response:
        return await self._client.get(self._container, self._name(number))

    async def _head(self, number: int) -> Response:
        return await self._client.head(self._container, self._name(number))

    async def _delete(self, number: int) -> Response:
        return await self._client.delete(self._container, self._name(number))

    def _check_get(self, number: int, response: Response) -> str | None:
        if response.status != 200:
            return f"GET returned {response.status}"
        if len(response.body) != self._size:
            return "GET returned the wrong length"
        # Comparing the two parts avoids a copy of the body.
        unstamped = self._unstamped[number % len(self._unstamped)]
        body = response.body
        is_correct = body.startswith(unstamped) and body.endswith(stamp_of(self._name(number)))
        return None if is_correct else "GET returned wrong bytes"

    def _check_head(self, number: int, response: Response) -> str | None:
        del number
        return _check_length(response, self._size)

    def _check_delete(self, number: int, response: Response) -> str | None:
        del number
        return None if response.status == 204 else f"DELETE returned {response.status}"


class FilledWorkload(SmallObjectWorkload):
    """A dedicated container that holds `objects` objects of 4 KiB before the first round."""

    def __init__(self, target: Target, container: str, objects: int) -> None:
        bodies = [random.Random(seed).randbytes(LISTED_BYTES) for seed in range(16)]
        super().__init__(target, container, bodies, prefix="key", seed=0)
        self._target = target
        self._objects = objects
        self.fill_seconds = 0.0
        self.retries: Counter[str] = Counter()

    async def fill(self, numbers: range) -> None:
        """Store the numbered objects. Retry failed PUTs, and raise Failed if they keep failing."""
        started, missing = time.perf_counter(), set(numbers)
        for delay_s in (0, *FILL_RETRY_DELAYS_S):
            await asyncio.sleep(delay_s)
            pending = iter(sorted(missing))
            stats = await load.run(
                self._put, check_stored, pending, connections=FILL_CONNECTIONS, seconds=600
            )
            self.retries.update(stats.errors)
            missing.difference_update(stats.succeeded)
            if not missing:
                self.fill_seconds += time.perf_counter() - started
                return
        raise Failed("NotFilled", f"cannot fill {self._target.name}: {dict(self.retries)}")


class LargeBucketWorkload(FilledWorkload):
    """Uniform and Zipf reads of a large bucket, and a mix of Zipf reads with writes."""

    def __init__(self, target: Target, container: str, objects: int) -> None:
        super().__init__(target, container, objects)
        self._new_numbers = count(objects)
        self._zipf = Zipf(objects)
        self._by_rank = self._rng.sample(range(objects), objects)  # Scatters the popular keys.

    async def warm_up(self) -> None:
        """Send a fixed sequence of Zipf reads."""
        numbers = islice(self._zipf_numbers(), min(WARM_UP_REQUESTS, self._objects))
        await load.run(
            self._get, self._check_get, numbers, connections=WARM_UP_CONNECTIONS, seconds=600
        )

    async def round(self, case: Case, seconds: float) -> LoadStats:
        uniform_numbers = map(self._rng.randrange, repeat(self._objects))
        action, check, numbers = {
            GET_UNIFORM: (self._get, self._check_get, uniform_numbers),
            GET_ZIPF: (self._get, self._check_get, self._zipf_numbers()),
            HEAD_UNIFORM: (self._head, self._check_head, uniform_numbers),
            HEAD_ZIPF: (self._head, self._check_head, self._zipf_numbers()),
            MIXED: (self._mixed, _already_checked, self._zipf_numbers()),
        }[case.operation]
        return await load.run(action, check, numbers, connections=case.connections, seconds=seconds)

    def _zipf_numbers(self) -> Iterator[int]:
        while True:
            yield self._by_rank[self._zipf.rank(self._rng.random())]

    async def _mixed(self, number: int) -> Response:
        """Read an object, store a new object, or delete one of the new objects."""
        operation = self._rng.choice(MIX)
        if operation == DELETE and self._stored:
            return (await self._delete(self._stored.pop(0))).expect(204)
        if operation in {PUT, DELETE}:
            number = next(self._new_numbers)
            response = (await self._put(number)).expect()
            self._stored.append(number)
            return response
        response = await (self._get if operation == GET else self._head)(number)
        if problem := (self._check_get if operation == GET else self._check_head)(number, response):
            raise Failed(problem)
        return response


class ListingWorkload(FilledWorkload):
    """Complete listings of a dedicated container."""

    def __init__(self, target: Target, container: str, objects: int) -> None:
        super().__init__(target, container, objects)
        self._names = [self._name(number) for number in range(objects)]

    def _name(self, number: int) -> str:
        return f"{number:05}"

    async def fill(self, numbers: range) -> None:
        if self._target.fill_listing is None:
            await super().fill(numbers)
        elif numbers.start == 0:
            self._target.fill_listing(self._container, self._objects)

    async def verify(self) -> None:
        """Compare all listed names, or raise Failed."""
        listed = [entry.name for entry in await self._client.list(self._container)]
        if listed != self._names:
            raise Failed(
                "WrongListing",
                f"the listing of {self._target.name} ({len(listed)} names) is incorrect",
            )

    async def round(self, case: Case, seconds: float) -> LoadStats:
        if case.operation == LIST_CHANGED:
            return await self._list_after_change(seconds)
        return await load.run(
            self._list, _already_checked, repeat(0), connections=case.connections, seconds=seconds
        )

    async def _list_after_change(self, seconds: float) -> LoadStats:
        """Alternate PUT and LIST.

        The elapsed time covers only the listings, but the CPU time covers both.
        """
        total = LoadStats()
        deadline = time.perf_counter() + seconds
        while True:
            change = await load.run(
                self._put,
                check_stored,
                iter((len(total.succeeded) % len(self._names),)),
                connections=1,
                seconds=0,
            )
            listing = await load.run(
                self._list, _already_checked, repeat(0), connections=1, seconds=0
            )
            total.errors.update(change.errors)
            total.add(listing)
            if time.perf_counter() >= deadline or change.errors or listing.errors:
                return total

    async def _list(self, number: int) -> Response:
        del number
        page_max = self._client.page_max
        for first in range(0, len(self._names), page_max):
            after = self._names[first - 1] if first else ""
            page = await self._client.page(self._container, after=after, limit=page_max)
            page.expect(200)
            names = min(page_max, len(self._names) - first)
            last = self._names[first + names - 1].encode()
            if page.body.count(self._target.name_mark) != names or last not in page.body:
                raise Failed("LIST returned wrong names")
        return page


def _check_length(response: Response, size: int) -> str | None:
    if response.status != 200:
        return f"HEAD returned {response.status}"
    is_correct = b"\r\ncontent-length: %d\r\n" % size in response.head.lower() + b"\r\n"
    return None if is_correct else "HEAD returned the wrong length"


def check_stored(number: int, response: Response) -> str | None:
    """Return the reason why a PUT failed, or None if it succeeded."""
    del number
    return None if response.status in {200, 201} else f"PUT returned {response.status}"


def _already_checked(number: int, response: Response) -> str | None:
    del number, response
    return None


class StreamWorkload:
    """Streamed writes and reads of large objects. Round N of every case uses object N."""

    def __init__(self, target: Target, container: str, size: int = STREAM_BYTES) -> None:
        self._client = target.client
        self._container = container
        self._size = size
        self._template = random.Random(1).randbytes(MIB)
        self._finished_rounds: Counter[str] = Counter()

    async def round(self, case: Case, seconds: float) -> LoadStats:
        """Transfer the object once, ignoring the time limit."""
        del seconds
        name = f"stream-{self._finished_rounds[case.operation]}"
        self._finished_rounds[case.operation] += 1
        stats = LoadStats()
        started = time.perf_counter()
        try:
            if case.operation == PUT_STREAM:
                await self._put(name)
            else:
                await self._get(name)
        except Failed as error:
            stats.errors[f"{case.operation}: {error.code}"] += 1
        stats.seconds = time.perf_counter() - started
        if not stats.errors:
            stats.latencies.append(stats.seconds)
        return stats

    async def _put(self, name: str) -> None:
        pieces = (stamped(self._template, f"{name} {index}") for index in range(self._size // MIB))
        (await self._client.put(self._container, name, pieces, size=self._size)).expect()

    async def _get(self, name: str) -> None:
        expected = bytearray(self._template)
        received = 0
        async with self._client.stream(self._container, name) as download:
            if download.status != 200:
                raise Failed(f"returned {download.status}")
            async for chunk in download:
                remaining = memoryview(chunk)
                while remaining:
                    index, offset = divmod(received, MIB)
                    if not offset:
                        expected[-STAMP_BYTES:] = stamp_of(f"{name} {index}")
                    part, remaining = remaining[: MIB - offset], remaining[MIB - offset :]
                    if not expected.startswith(part, offset):
                        raise Failed(f"wrong bytes in MiB {index}")
                    received += len(part)
        if received != self._size:
            raise Failed("wrong length")
