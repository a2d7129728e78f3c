"""A live client that makes the test bucket's shards split and merge, and checks its listings."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random

from core.installation import Installation
from ringstack.object_client.clients import Failed, S3Client
from sim.chaos.workload import CONTAINER, TIMEOUT_S, Endpoints

SHARD_ROWS = 8
PAUSE_S = 0.05
LIST_EVERY = 30  # Writes between two listings.
WAVE_NAMES = 16  # The client adds this many names in one place, and deletes all but the first.
NAMES_MAX = 10**6


class GrowthClient:
    """Client that adds names directly after the contended ones, and deletes them again.

    The shards of the contended names therefore split and merge. `violations` lists the listings
    that were out of order, lacked an acknowledged name or showed a deleted one.
    """

    def __init__(self, endpoints: Endpoints, *, keys: int, seed: int) -> None:
        self._endpoints = endpoints
        self._keys = keys
        self._random = random.Random(seed)
        self._acknowledged: set[str] = set()
        self._deleted: set[str] = set()
        self._wave: list[str] = []
        self._neighbor = 0  # The contended name after which the wave's names sort.
        self._is_adding = True
        self.violations: list[str] = []

    async def run(self) -> None:
        """Add and delete names and list the bucket until cancelled."""
        e = self._endpoints
        async with S3Client(e.s3_url, e.access_key, e.secret_key, e.region, resend=False) as s3:
            for number in itertools.count():
                await asyncio.sleep(PAUSE_S)
                with contextlib.suppress(Failed, OSError, TimeoutError):
                    async with asyncio.timeout(TIMEOUT_S):
                        await self._step(s3, number)

    async def _step(self, s3: S3Client, number: int) -> None:
        await (self._add(s3, number) if self._is_adding else self._delete(s3))
        if number % LIST_EVERY == 0:
            listed = [row.name for row in await s3.list(CONTAINER)]
            if listed != sorted(set(listed)):
                self.violations.append("a listing is out of order or repeats a name")
            if missing := self._acknowledged.difference(listed):
                self.violations.append(f"a listing lacks {min(missing)}")
            if returned := self._deleted.intersection(listed):
                self.violations.append(f"a listing shows the deleted name {min(returned)}")

    async def _add(self, s3: S3Client, number: int) -> None:
        # Each name sorts before the earlier ones, so it lands in the contended name's shard.
        name = f"name-{self._neighbor}!{NAMES_MAX - number:07}"
        # A PUT without a response may take effect at any time, so its name is never checked.
        if (await s3.put(CONTAINER, name, b"")).status == 200:
            self._acknowledged.add(name)
            self._wave.append(name)
            self._is_adding = len(self._wave) < WAVE_NAMES

    async def _delete(self, s3: S3Client) -> None:
        name = self._wave[-1]
        self._acknowledged.discard(name)
        if (await s3.delete(CONTAINER, name)).status == 204:
            self._deleted.add(self._wave.pop())
        if len(self._wave) == 1:
            self._wave, self._is_adding = [], True
            self._neighbor = self._random.randrange(self._keys)


def count_changes(installation: Installation) -> dict[str, int]:
    """Return the numbers of splits and merges that the proxies of a node have logged."""
    text = "".join(
        path.read_text(errors="replace") for path in installation.logs.glob("proxy-*.log*")
    )
    return {"split": text.count("split an index range"), "merge": text.count("one index range")}
