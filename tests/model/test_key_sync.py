"""Replication of one key by processes that overlap, stall, crash and lose responses."""

from __future__ import annotations

import asyncio
import contextlib
import random
from itertools import count

import msgspec
import pytest

from core.errors import NotFound, Unavailable
from core.real import RealEnv
from proxy.replication import rules
from proxy.replication.key_sync import KeySync
from proxy.replication.rules import ALL_VERSIONS, Configuration, Destination, Rule
from ring.policy import Policy
from store.record import Draft, ObjectName
from tests.model.memory_store import MemoryStore

WHERE = ObjectName("AUTH_a", "bucket", "key")
DESTINATION = Destination("id", "copy", True, (Rule(markers=True),))
SEEDS = range(300)


class Source(MemoryStore):
    async def get_object(self, where, *, version_id=None):
        """Have the caller list all versions, because the model's records embed no history."""
        await asyncio.sleep(0)
        if version_id is None:
            raise NotFound("NoSuchObject")
        return await super().get_object(where, version_id=version_id)


class World:
    """A source, its backlog, and a destination that lists the arrivals."""

    def __init__(self, seed: int, *, overlaps: bool) -> None:
        self.random, self.overlaps = random.Random(seed), overlaps
        self.store = Source(count(1).__next__, (Policy(0, "default", "replicated", replicas=3),))
        self.written: list[bytes] = []
        self.arrivals: list[bytes] = []
        self.backlog: list[bytes] = []
        self.position = 0

    async def stall(self) -> None:
        for _ in range(self.random.choice((0, 1, 2, 5, 40))):
            await asyncio.sleep(0)

    async def check(self, _version) -> None:
        await self.stall()

    async def copy(self, version, _rule) -> str:
        await self.stall()
        if self.random.random() < 0.1:
            raise Unavailable("NoConnection")
        self.arrivals.append(version.record.version_id)
        await self.stall()
        if self.random.random() < 0.2:
            raise Unavailable("BadAnswer") if self.overlaps else InterruptedError
        return "copy"

    async def write(self, times: int, *, selected: bool = True) -> None:
        for _ in range(times):
            await self.stall()
            draft = Draft("", {DESTINATION.attribute: rules.PENDING} if selected else {}, etag="e")
            if self.random.random() < 0.3:
                record = await self.store.delete_object(WHERE, marker=draft)
            else:
                record = (await self.store.put_bytes(WHERE, b"", draft)).record
            self.written.append(record.version_id)
            self.backlog += [record.version_id] * selected

    async def revisit(self) -> None:
        self.backlog.append(ALL_VERSIONS)

    async def deliver(self, times: int, destination: Destination = DESTINATION) -> None:
        sync = KeySync(RealEnv(), self.store, WHERE, destination, self, self.revisit, None)
        for _ in range(times):
            await self.stall()
            end = len(self.backlog)
            with contextlib.suppress(Unavailable, InterruptedError):
                if end > self.position:
                    await sync.run(self.backlog[self.position : end])
                    self.position = max(self.position, end)

    async def run(self, *, existing: int = 0) -> bool:
        configuration = msgspec.json.encode(Configuration((DESTINATION,))).decode()
        change = {"versioning": "enabled", rules.ATTRIBUTE: configuration}
        await self.store.create_container(*WHERE[:2], policy=None, change=change)
        await self.write(existing, selected=False)
        await asyncio.gather(
            self.write(4), *(self.deliver(6) for _ in range(1 + 2 * self.overlaps))
        )
        if existing:
            await self.revisit()
        everything = Destination("id", "copy", True, (Rule(markers=True, existing=True),))
        while self.position < len(self.backlog):
            await self.deliver(1, everything)
        first = [
            version
            for version in dict.fromkeys(self.arrivals)
            if version in self.written[existing:]
        ]
        is_complete = set(self.arrivals) == set(self.written)
        return (
            is_complete
            and first == self.written[existing:]
            and self.arrivals[-1] == self.written[-1]
        )


async def failing_seeds(*, overlaps: bool, existing: int) -> list[int]:
    return [
        seed for seed in SEEDS if not await World(seed, overlaps=overlaps).run(existing=existing)
    ]


@pytest.mark.parametrize("existing", [0, 2])
@pytest.mark.parametrize("overlaps", [False, True])
def test_every_version_arrives_in_order_and_the_newest_arrives_last(
    *, overlaps: bool, existing: int
) -> None:
    assert asyncio.run(failing_seeds(overlaps=overlaps, existing=existing)) == []


@pytest.mark.parametrize(("rule", "existing"), [("_recover_order", 0), ("_copy_again", 2)])
def test_each_ordering_rule_is_needed(
    rule: str, existing: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(KeySync, rule, lambda *_: asyncio.sleep(0))
    assert asyncio.run(failing_seeds(overlaps=not existing, existing=existing))
