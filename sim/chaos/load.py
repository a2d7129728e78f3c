"""Constant load for fault tests, with writers that verify their own objects.

Requests go to any node, as through a load balancer that avoids unresponsive nodes. A failed attempt
is retried on another node, and the time until success is the operation's error window. Writers wait
between requests, so the load is the same with and without faults.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from ringstack.object_client.clients import Failed, Response, S3Client
from sim import ledger
from sim.chaos.workload import Endpoints
from sim.ledger import ABSENT, Entry

ATTEMPT_TIMEOUT_S = 2.0
ATTEMPT_BYTES_S = 2_000_000  # Larger bodies extend the timeout at this rate.
# How long a failed endpoint is avoided. This exceeds the time that another endpoint takes to fail.
AVOID_S = 4.0
OPERATION_TIMEOUT_S = 60.0
PENDING_WRITE_MAX_S = (
    30.0  # Unacknowledged writes cannot take effect later than this after a fault ends.
)
BUCKETS = ("durable", "coded")

Send = Callable[[S3Client], Awaitable[Response]]


@dataclass(slots=True)
class PhaseStats:
    """Statistics for one test phase. Times are in seconds."""

    operations: int = 0
    attempts_failed: int = 0
    abandoned: int = 0
    longest_read_s: float = 0.0
    longest_write_s: float = 0.0
    durations_s: list[float] = field(default_factory=list)
    bytes_written: int = 0

    def quantile_ms(self, share: float) -> float:
        """Return a quantile of operation latency in milliseconds, including retries."""
        ordered = sorted(self.durations_s)
        return 1000 * ordered[min(len(ordered) - 1, int(share * len(ordered)))] if ordered else 0


class EndpointPool:
    """Object endpoints of all nodes. A failed endpoint is avoided for a while."""

    def __init__(self, endpoints: Sequence[Endpoints]) -> None:
        self._clients: list[S3Client] = []
        self._bad_until: list[float] = []
        for endpoint in endpoints:
            self.add(endpoint)

    def add(self, endpoint: Endpoints) -> None:
        """Add a node's endpoint."""
        client = S3Client(
            endpoint.s3_url, endpoint.access_key, endpoint.secret_key, endpoint.region, resend=False
        )
        self._clients.append(client)
        self._bad_until.append(0.0)

    def choose(self, rng: random.Random, now: float) -> int:
        """Pick an endpoint without a recent failure, or the one that failed longest ago."""
        good = [n for n, until in enumerate(self._bad_until) if until <= now]
        if good:
            return rng.choice(good)
        return min(range(len(self._clients)), key=lambda number: self._bad_until[number])

    def client(self, number: int) -> S3Client:
        """Return the client for an endpoint."""
        return self._clients[number]

    def mark_failed(self, number: int, now: float) -> None:
        """Avoid an endpoint for `AVOID_S` seconds."""
        self._bad_until[number] = now + AVOID_S

    def close(self) -> None:
        """Close all connections."""
        for client in self._clients:
            client.disconnect()


class Load:
    """Set of writers, with their expected object states and the violations they saw."""

    def __init__(
        self, endpoints: Sequence[Endpoints], *, writers: int, names: int, rate: float, seed: int
    ) -> None:
        self.endpoints = EndpointPool(endpoints)
        self.violations: list[str] = []
        self.stats = PhaseStats()
        self.read_only = False
        self._in_fault = False
        self._running = asyncio.Event()
        self._in_flight = 0
        self._idle = asyncio.Event()
        self._idle.set()
        names_per_writer = -(-names // writers)
        self.writers = [
            Writer(
                self, number, names_per_writer, rate / writers, random.Random(f"{seed}/{number}")
            )
            for number in range(writers)
        ]

    async def fill(self) -> None:
        """Write every object once, without rate limiting."""
        await asyncio.gather(*(writer.fill() for writer in self.writers))

    def resume(self) -> None:
        """Start or resume the writers."""
        self._running.set()

    async def pause(self) -> None:
        """Pause the writers and wait for requests in flight to finish."""
        self._running.clear()
        await self._idle.wait()

    def start_phase(self) -> PhaseStats:
        """Start a new phase and return the previous phase's statistics."""
        last, self.stats = self.stats, PhaseStats()
        return last

    async def wait_until_running(self) -> None:
        """Wait until the load is not paused."""
        await self._running.wait()

    def request_started(self) -> None:
        """Record the start of a request."""
        self._in_flight += 1
        self._idle.clear()

    def request_finished(self) -> None:
        """Record the end of a request."""
        self._in_flight -= 1
        if not self._in_flight:
            self._idle.set()

    def fault_started(self) -> None:
        """Record a fault's start. Unacknowledged writes may now stay pending indefinitely."""
        self._in_fault = True

    def fault_ended(self) -> None:
        """Record a fault's end, which sets a deadline for all pending writes."""
        self._in_fault = False
        until = self.pending_until(asyncio.get_running_loop().time())
        for writer in self.writers:
            for entry in writer.entries.values():
                entry.fault_ended(until)

    def pending_until(self, now: float) -> float:
        """Return the latest time at which a write that failed at `now` may still take effect.

        While a fault is active, there is no limit and the result is infinity.
        """
        return float("inf") if self._in_fault else now + PENDING_WRITE_MAX_S

    async def run(self) -> None:
        """Run all writers until cancelled."""
        async with asyncio.TaskGroup() as group:
            for writer in self.writers:
                group.create_task(writer.run())

    async def audit(self, count: int | None = None) -> int:
        """Read and verify `count` objects, or all of them, and return the number read."""
        shares = [None if count is None else -(-count // len(self.writers))] * len(self.writers)
        done = await asyncio.gather(
            *(writer.audit(share) for writer, share in zip(self.writers, shares, strict=True))
        )
        return sum(done)


class Writer:
    """Writer that owns the object names under its own prefix in each bucket."""

    def __init__(
        self, load: Load, number: int, names: int, rate: float, rng: random.Random
    ) -> None:
        self._load = load
        self._rng = rng
        self._rate = rate
        self._prefix = f"w{number}/"
        self.entries = {
            (BUCKETS[n % 4 == 3], f"{self._prefix}{n:06d}"): Entry() for n in range(names)
        }
        self._keys = list(self.entries)

    async def fill(self) -> None:
        """Write every object once."""
        for key in self._keys:
            await self._put(key)

    async def run(self) -> None:
        """Run operations sequentially at the configured rate."""
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(self._rng.expovariate(self._rate))
            await self._load.wait_until_running()
            drawn = self._rng.random() * (0.6 if self._load.read_only else 1.0)
            key = self._rng.choice(self._keys)
            self._load.request_started()
            began = loop.time()
            try:
                if drawn < 0.6:
                    await self._get(key)
                elif drawn < 0.88:
                    await self._put(key)
                elif drawn < 0.97:
                    await self._delete(key)
                else:
                    await self._list(key)
            finally:
                self._load.request_finished()
            took_s = loop.time() - began
            stats = self._load.stats
            stats.operations += 1
            stats.durations_s.append(took_s)
            if 0.6 <= drawn < 0.97:
                stats.longest_write_s = max(stats.longest_write_s, took_s)
            else:
                stats.longest_read_s = max(stats.longest_read_s, took_s)

    async def audit(self, count: int | None) -> int:
        """Verify `count` random names, or all names, including deleted ones."""
        keys = self._keys if count is None else self._rng.sample(self._keys, count)
        for key in keys:
            await self._get(key)
        return len(keys)

    # -- Operations -------------------------------------------------------------------------------

    async def _retry_until_response(
        self, send: Send, size: int, on_unknown_outcome: Callable[[float], None] | None
    ) -> Response | None:
        """Try endpoints in turn until one responds, or return None after `OPERATION_TIMEOUT_S`.

        `on_unknown_outcome` is called for each attempt with an unknown outcome.
        """
        load, loop = self._load, asyncio.get_running_loop()
        deadline = loop.time() + OPERATION_TIMEOUT_S
        while loop.time() < deadline:
            number = load.endpoints.choose(self._rng, loop.time())
            began = loop.time()
            try:
                async with asyncio.timeout(ATTEMPT_TIMEOUT_S + size / ATTEMPT_BYTES_S):
                    response = await send(load.endpoints.client(number))
                if response.status < 500:
                    load.stats.bytes_written += size
                    return response
            except (Failed, OSError, TimeoutError):
                pass
            if on_unknown_outcome is not None:
                on_unknown_outcome(load.pending_until(loop.time()))
            load.stats.attempts_failed += 1
            load.endpoints.mark_failed(number, loop.time())
            if loop.time() - began < 0.05:
                await asyncio.sleep(0.05)
        load.stats.abandoned += 1
        return None

    async def _put(self, key: tuple[str, str]) -> None:
        bucket, name = key
        entry = self.entries[key]
        version = entry.next_version()
        body = ledger.content(name, version)
        response = await self._retry_until_response(
            lambda client: client.put(bucket, name, body),
            len(body),
            lambda until: entry.unacknowledged(version, until),
        )
        if response is not None:
            self._expect(response, (200,), f"PUT {bucket}/{name}")
            entry.acknowledged(version, asyncio.get_running_loop().time())

    async def _delete(self, key: tuple[str, str]) -> None:
        bucket, name = key
        entry = self.entries[key]
        response = await self._retry_until_response(
            lambda client: client.delete(bucket, name),
            0,
            lambda until: entry.unacknowledged(ABSENT, until),
        )
        if response is not None:
            self._expect(response, (204,), f"DELETE {bucket}/{name}")
            entry.acknowledged(ABSENT, asyncio.get_running_loop().time())

    async def _get(self, key: tuple[str, str]) -> None:
        bucket, name = key
        entry = self.entries[key]
        began = asyncio.get_running_loop().time()
        possible = entry.possible()
        response = await self._retry_until_response(
            lambda client: client.get(bucket, name), 0, None
        )
        if response is None:
            return
        self._expect(response, (200, 404), f"GET {bucket}/{name}")
        version = ABSENT if response.status == 404 else ledger.version_of(name, response.body)
        if version is None:
            self._load.violations.append(f"{bucket}/{name}: wrong bytes ({len(response.body)})")
        elif version not in possible:
            problem = "is missing" if version == ABSENT else f"is version {version}"
            if version != ABSENT and possible == {ABSENT}:
                problem += ", which was deleted"
            self._load.violations.append(
                f"{bucket}/{name}: {problem}; expected one of {sorted(possible)}"
            )
        else:
            entry.observe(version, began)

    async def _list(self, key: tuple[str, str]) -> None:
        """Check that a listing page includes all existing objects and no deleted ones."""
        bucket, name = key
        states = {
            object_name: entry.possible()
            for (entry_bucket, object_name), entry in self.entries.items()
            if entry_bucket == bucket
        }
        response = await self._retry_until_response(
            lambda client: client.page(bucket, prefix=self._prefix, after=name, limit=100), 0, None
        )
        if response is None:
            return
        self._expect(response, (200,), f"listing of {bucket}/{self._prefix}")
        listed = [line.name for line in self._load.endpoints.client(0).names_in(response)]
        last = listed[-1] if len(listed) == 100 else "\U0010ffff"
        for object_name, possible in states.items():
            if not name < object_name <= last:
                continue
            if possible == {ABSENT} and object_name in listed:
                self._load.violations.append(f"{bucket}/{object_name} is listed, but was deleted")
            elif ABSENT not in possible and object_name not in listed:
                self._load.violations.append(f"{bucket}/{object_name} exists but is not listed")

    def _expect(self, response: Response, statuses: tuple[int, ...], description: str) -> None:
        if response.status not in statuses:
            self._load.violations.append(f"{description}: unexpected status {response.status}")
