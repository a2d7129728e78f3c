"""A live client that makes the test bucket split repeatedly, and checks its listings."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random

from cli.object_client.clients import Failed, S3Client
from core.installation import Installation
from sim.chaos.workload import CONTAINER, TIMEOUT_S, Endpoints

SHARD_ROWS = 6
PAUSE_S = 0.1
LIST_EVERY = 30  # Writes between two listings.
NAMES_MAX = 10**6


class GrowthClient:
    """Client that adds names directly after the contended ones, so that their shards split.

    `violations` lists the listings that were out of order or lacked an acknowledged name.
    """

    def __init__(self, endpoints: Endpoints, *, keys: int, seed: int) -> None:
        self._endpoints = endpoints
        self._keys = keys
        self._random = random.Random(seed)
        self._acknowledged: set[str] = set()
        self.violations: list[str] = []

    async def run(self) -> None:
        """Add names and list the bucket until cancelled."""
        e = self._endpoints
        async with S3Client(e.s3_url, e.access_key, e.secret_key, e.region, resend=False) as s3:
            for number in itertools.count():
                await asyncio.sleep(PAUSE_S)
                with contextlib.suppress(Failed, OSError, TimeoutError):
                    async with asyncio.timeout(TIMEOUT_S):
                        await self._step(s3, number)

    async def _step(self, s3: S3Client, number: int) -> None:
        # Each name sorts before the earlier ones, so it lands in the contended name's shard.
        name = f"name-{self._random.randrange(self._keys)}!{NAMES_MAX - number:07}"
        if (await s3.put(CONTAINER, name, b"")).status == 200:
            self._acknowledged.add(name)
        if number % LIST_EVERY == 0:
            listed = [row.name for row in await s3.list(CONTAINER)]
            if listed != sorted(set(listed)):
                self.violations.append("a listing is out of order or repeats a name")
            if missing := self._acknowledged.difference(listed):
                self.violations.append(f"a listing lacks {min(missing)}")


def count_splits(installation: Installation) -> int:
    """Return the number of splits that the proxies of a node have logged."""
    logs = installation.logs.glob("proxy-*.log*")
    return sum(path.read_text(errors="replace").count("split an index range") for path in logs)
