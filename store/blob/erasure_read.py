"""Reads of erasure-coded stripes.

The codecs are systematic, so the first k fragments carry the stripe itself. A short range is read
from the data fragments that cover it. If one of them is missing, slow or corrupt, the stripe is
decoded from any k fragments.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Container, Iterator

from core.errors import Corrupt, Unavailable
from objectd import wire
from ring.policy import Policy
from store.blob.erasure import codec_of
from store.blob.hedged_read import HedgedRead, hedge_delay_s, no_copy_error
from store.cluster import Cluster, Target
from store.device_health import DeviceHealth
from store.record import Extent

WHOLE_PIECE = 1 << 40  # A length larger than any piece.


def preference_key(health: DeviceHealth, target: Target) -> tuple[bool, bool]:
    """Return a sort key that puts connected devices first, then responsive ones."""
    now_s = asyncio.get_running_loop().time()
    return not target.bulk.up, health.slow(target.device, now_s)


class CodedReader:
    """Reader for stripes of erasure-coded policies."""

    def __init__(self, cluster: Cluster, health: DeviceHealth) -> None:
        self._cluster = cluster
        self._health = health

    async def read(
        self, policy: Policy, extent: Extent, start: int, length: int
    ) -> bytes | memoryview:
        """Return the verified bytes [start, start+length) of a stripe.

        Raises:
            Corrupt: Too few fragments verify.
            Unavailable: Too few devices respond.
        """
        ranged = await self._read_range(policy, extent, start, length)
        if ranged is not None:
            return ranged
        fragments = await self.fetch_fragments(policy, extent)
        codec = codec_of(policy)
        stripe = await self._cluster.env.offload(lambda: codec.decode(fragments, extent.blob_size))
        return memoryview(stripe)[start : start + length]

    async def _read_range(
        self, policy: Policy, extent: Extent, start: int, length: int
    ) -> bytes | None:
        """Read a range directly from the data fragments that cover it.

        Return None if that would save nothing or if it fails.
        """
        skip, share = codec_of(policy).share(extent.blob_size)
        if length <= 0:
            return b""
        numbers = range(start // share, (start + length - 1) // share + 1)
        if len(numbers) >= policy.data:
            return None
        primaries = self._cluster.blob_targets(extent.blob, policy)
        if any(any(preference_key(self._health, primaries[number])) for number in numbers):
            return None
        reads = []
        for number in numbers:
            low = max(start, number * share) - number * share
            high = min(start + length, (number + 1) * share) - number * share
            read = self._read_fragment_range(
                primaries[number], extent.blob, number, skip + low, high - low
            )
            reads.append(asyncio.get_running_loop().create_task(read))
        try:
            done, late = await asyncio.wait(reads, timeout=hedge_delay_s(self._cluster))
        finally:
            for task in reads:
                task.cancel()
        errors = [task.exception() for task in done]
        for error in errors:
            if error is not None and not isinstance(error, (Corrupt, Unavailable)):
                raise error
        if late or any(errors):
            return None
        return b"".join(task.result() for task in reads)

    async def _read_fragment_range(
        self, target: Target, blob: bytes, number: int, start: int, length: int
    ) -> bytes | memoryview:
        head = wire.encode(wire.GetBlob(blob, number, start, length))
        frame = await HedgedRead(
            iter((target,)), head, self._health, hedge_delay_s(self._cluster)
        ).run()
        reply = wire.decode_blob_bytes(frame.head)
        skip = start - reply.start
        return memoryview(frame.body)[skip : skip + length]

    async def fetch_fragments(
        self, policy: Policy, extent: Extent, *, last: Container[int] = ()
    ) -> dict[int, bytes]:
        """Fetch any k fragments of a stripe, keyed by number.

        Data fragments are requested from their primary devices first, and parity fragments if those
        are slow or fail. Handoffs are searched only if the primaries have too few. Fragments in
        `last` are known to be missing and are tried last.

        Raises:
            Corrupt: Too few fragments verify.
            Unavailable: Too few devices respond.
        """
        fetch = _FragmentFetch(self._cluster, self._health, policy, extent.blob)
        return await fetch.run(last)


class _FragmentFetch:
    """State of fetching one stripe's fragments."""

    def __init__(self, cluster: Cluster, health: DeviceHealth, policy: Policy, blob: bytes) -> None:
        self._cluster = cluster
        self._health = health
        self._hedge_s = hedge_delay_s(cluster)
        self._policy = policy
        self._blob = blob
        self._placement = cluster.placement
        self._primaries = self._placement.blob_targets(blob, policy)
        self._requests: dict[asyncio.Task[bytes], int] = {}
        self._late: set[asyncio.Task[bytes]] = set()
        self._fragments: dict[int, bytes] = {}
        self._is_corrupt = False

    async def run(self, last: Container[int]) -> dict[int, bytes]:
        primaries = self._primaries
        numbers = sorted(
            range(self._policy.width),
            key=lambda n: (n in last, *preference_key(self._health, primaries[n]), n),
        )
        try:
            await self._collect(iter(numbers), primary=True)
            if self._missing:
                rest = [number for number in numbers if number not in self._fragments]
                await self._collect(iter(rest), primary=False)
        finally:
            for task in self._requests:
                task.cancel()
        if self._missing:
            raise no_copy_error(is_corrupt=self._is_corrupt)
        return self._fragments

    @property
    def _missing(self) -> int:
        return max(0, self._policy.data - len(self._fragments))

    async def _collect(self, numbers: Iterator[int], *, primary: bool) -> None:
        """Request fragments until there are enough, replacing failed or slow requests."""
        self._request_fragments(itertools.islice(numbers, self._unrequested), primary=primary)
        while self._missing and self._requests:
            await asyncio.wait(
                self._requests, timeout=self._hedge_s, return_when=asyncio.FIRST_COMPLETED
            )
            ended = [task for task in self._requests if task.done()]
            for task in ended:
                self._record_result(self._requests.pop(task), task)
            if not ended:
                self._late.update(self._requests)
            # Request one more for each failure, or one if nothing arrived in time.
            following = list(itertools.islice(numbers, self._unrequested if ended else 1))
            if primary and not following and self._requests.keys() <= self._late:
                return  # Pending requests may still complete while the handoffs are searched.
            self._request_fragments(iter(following), primary=primary)

    @property
    def _unrequested(self) -> int:
        """Number of fragments still to request. Fragments with overdue requests count too."""
        return max(0, self._missing - len(self._requests.keys() - self._late))

    def _request_fragments(self, numbers: Iterator[int], *, primary: bool) -> None:
        for number in numbers:
            read = self._fetch_fragment(number, primary=primary)
            self._requests[asyncio.get_running_loop().create_task(read)] = number

    def _record_result(self, number: int, task: asyncio.Task[bytes]) -> None:
        error = task.exception()
        if error is None:
            self._fragments[number] = task.result()
        elif isinstance(error, (Corrupt, Unavailable)):
            self._is_corrupt |= isinstance(error, Corrupt)
        else:
            raise error

    async def _fetch_fragment(self, number: int, *, primary: bool) -> bytes:
        head = wire.encode(wire.GetBlob(self._blob, number, 0, WHOLE_PIECE))
        targets: Iterator[Target] = iter((self._primaries[number],))
        if not primary:
            targets = self._placement.blob_handoffs(self._blob, self._policy)
        frame = await HedgedRead(targets, head, self._health).run()
        self._cluster.observe_generation(wire.decode_blob_bytes(frame.head).stamp)
        return bytes(frame.body)
