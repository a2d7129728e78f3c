"""The workload and response checks of each benchmark case type.

For small objects, PUT writes new names, and GET and HEAD pick random stored ones. DELETE removes
them in write order and ends early when none are left.

A listing is read page by page to its end. Each "changed" listing follows a PUT, so that it cannot
be served from a cache. A stream is one object that is written or read once per round.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterator, Sequence
from itertools import count, repeat
from typing import Protocol

from bench import load
from bench.figure import (
    DELETE,
    GET,
    HEAD,
    LIST_CHANGED,
    MIB,
    PUT,
    PUT_STREAM,
    STREAM_BYTES,
    Case,
)
from bench.load import LoadStats
from bench.target import Target
from cli.object_client.connection import Failed, Response

COMPARED_BYTES_MAX = 64 * 1024  # Of larger bodies, only one in COMPARED_EVERY is compared.
COMPARED_EVERY = 8
FILL_CONNECTIONS = 16
LISTED_BODY = b"x"
STREAM_NAME = "stream"


class Workload(Protocol):
    """The workload for one type of case on one target."""

    async def prepare(self) -> None:
        """Create the data that the rounds need, or raise Failed."""
        ...

    async def round(self, case: Case, seconds: float) -> LoadStats:
        """Run one round of a case."""
        ...


class SmallObjectWorkload:
    """PUT, GET, HEAD and DELETE of objects of one size."""

    def __init__(
        self, target: Target, container: str, bodies: Sequence[bytes], *, prefix: str, seed: int
    ) -> None:
        self._client = target.client
        self._container = container
        self._bodies = bodies
        self._size = len(bodies[0])
        self._length_line = b"\r\ncontent-length: %d\r\n" % self._size
        self._prefix = prefix
        self._rng = random.Random(seed)
        self._new_numbers = count()
        self._stored: list[int] = []

    async def prepare(self) -> None:
        """Do nothing, because the first case writes the objects."""

    async def round(self, case: Case, seconds: float) -> LoadStats:
        action, check, numbers = {
            PUT: (self._put, self._check_put, self._new_numbers),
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
        self._stored.reverse()
        while self._stored:
            yield self._stored.pop()

    def _name(self, number: int) -> str:
        return f"{self._prefix}-{number:06}"

    def _body(self, number: int) -> bytes:
        return self._bodies[number % len(self._bodies)]

    async def _put(self, number: int) -> Response:
        return await self._client.put(self._container, self._name(number), self._body(number))

    async def _get(self, number: int) -> Response:
        return await self._client.get(self._container, self._name(number))

    async def _head(self, number: int) -> Response:
        return await self._client.head(self._container, self._name(number))

    async def _delete(self, number: int) -> Response:
        return await self._client.delete(self._container, self._name(number))

    def _check_put(self, number: int, response: Response) -> str | None:
        del number
        return None if response.status in {200, 201} else f"PUT returned {response.status}"

    def _check_get(self, number: int, response: Response) -> str | None:
        if response.status != 200:
            return f"GET returned {response.status}"
        if len(response.body) != self._size:
            return "GET returned the wrong length"
        if self._size > COMPARED_BYTES_MAX and number % COMPARED_EVERY:
            return None
        return None if response.body == self._body(number) else "GET returned wrong bytes"

    def _check_head(self, number: int, response: Response) -> str | None:
        del number
        if response.status != 200:
            return f"HEAD returned {response.status}"
        good = self._length_line in response.head.lower() + b"\r\n"
        return None if good else "HEAD returned the wrong length"

    def _check_delete(self, number: int, response: Response) -> str | None:
        del number
        return None if response.status == 204 else f"DELETE returned {response.status}"


class ListingWorkload:
    """Complete listings of a dedicated container."""

    def __init__(self, target: Target, container: str, size: int) -> None:
        self._target = target
        self._client = target.client
        self._container = container
        self._names = [f"{number:05}" for number in range(size)]

    async def prepare(self) -> None:
        """Create and fill the container, or raise Failed."""
        (await self._client.create_container(self._container)).expect()
        if self._target.fill_listing is not None:
            self._target.fill_listing(self._container, len(self._names))
        else:
            stats = await load.run(
                self._put,
                _check_stored,
                iter(range(len(self._names))),
                connections=FILL_CONNECTIONS,
                seconds=600,
            )
            if stats.errors:
                raise Failed(
                    "NotFilled", f"could not store the objects to list: {dict(stats.errors)}"
                )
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
            self._list, _check_listed, repeat(0), connections=case.connections, seconds=seconds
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
                _check_stored,
                iter((len(total.succeeded) % len(self._names),)),
                connections=1,
                seconds=0,
            )
            listing = await load.run(self._list, _check_listed, repeat(0), connections=1, seconds=0)
            total.errors.update(change.errors)
            total.add(listing)
            if time.perf_counter() >= deadline or change.errors or listing.errors:
                return total

    async def _put(self, number: int) -> Response:
        return await self._client.put(self._container, self._names[number], LISTED_BODY)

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


def _check_stored(number: int, response: Response) -> str | None:
    del number
    return None if response.status in {200, 201} else f"PUT returned {response.status}"


def _check_listed(number: int, response: Response) -> str | None:
    del number, response
    return None  # Each page was checked on arrival.


class StreamWorkload:
    """Streamed writes and reads of one large object that repeats one MiB of data."""

    def __init__(self, target: Target, container: str, size: int = STREAM_BYTES) -> None:
        self._client = target.client
        self._container = container
        self._size = size
        self._piece = random.Random(1).randbytes(MIB)

    async def prepare(self) -> None:
        """Create the container, or raise Failed."""
        (await self._client.create_container(self._container)).expect()

    async def round(self, case: Case, seconds: float) -> LoadStats:
        """Transfer the object once, ignoring the time limit."""
        del seconds
        stats = LoadStats()
        started = time.perf_counter()
        try:
            if case.operation == PUT_STREAM:
                await self._put()
            else:
                await self._get()
        except Failed as error:
            stats.errors[f"{case.operation}: {error.code}"] += 1
        stats.seconds = time.perf_counter() - started
        if not stats.errors:
            stats.latencies.append(stats.seconds)
        return stats

    async def _put(self) -> None:
        pieces = repeat(self._piece, self._size // MIB)
        response = await self._client.put(self._container, STREAM_NAME, pieces, size=self._size)
        response.expect()

    async def _get(self) -> None:
        piece = self._piece * 2
        received = 0
        async with self._client.stream(self._container, STREAM_NAME) as download:
            if download.status != 200:
                raise Failed(f"answered {download.status}")
            async for part in download:
                if not (received // MIB) % COMPARED_EVERY:
                    offset = received % MIB
                    if part != piece[offset : offset + len(part)]:
                        raise Failed(
                            f"the downloaded data differs from the upload at offset {received}"
                        )
                received += len(part)
        if received != self._size:
            raise Failed("wrong length")
