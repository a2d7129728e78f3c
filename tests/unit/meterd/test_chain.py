"""What nodes have signed can be verified: what was altered, lost or repeated is found and named."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from core.telemetry import batches as metering
from core.telemetry.batches import Batch, Reading
from meterd.collection.chain import Chain
from meterd.contract import SignedBatch
from meterd.store.batches import JOINED_MIN, Label, RingBatches
from tests.model.memory_store import MemoryStore
from tests.support.identity_harness import FakeClockEnv
from tests.support.local_cluster import POLICIES
from tests.support.telemetry_harness import KEY

DAY_S = 86_400
OTHER_KEY = Ed25519PrivateKey.from_private_bytes(b"o" * 32)
Kept = list[tuple[Label, bytes]]


def signed(count: int, first: int = 100) -> Kept:
    """A chain of batches, one a minute, as they are kept."""
    found: Kept = []
    previous = b""
    for number in range(first, first + count):
        reading = Reading("s", "server", "", {"cpu": float(number)})
        batch = Batch("h", number, number * 60_000_000, previous, (reading,))
        raw = metering.sign(batch, KEY)
        previous = metering.digest(raw)
        found.append((Label(number, batch.taken_us, previous[:8].hex()), raw))
    return found


def findings(kept: Kept) -> list[tuple[int, str]]:
    """Numbers of batches, and the first word of what is wrong with them."""
    chain = Chain("h")
    found = [one for label, raw in kept for one in chain.add(*label, raw)]
    return [(one.number, one.what.split()[0].strip(":")) for one in found]


def test_a_whole_chain_has_no_faults() -> None:
    assert findings(signed(5)) == []
    assert findings(signed(5)[2:]) == []  # what is older was removed


@pytest.mark.parametrize("at", range(0, 250, 11))
def test_one_flipped_byte_is_found_and_named(at: int) -> None:
    kept = signed(5)
    label, raw = kept[2]
    at %= len(raw)
    kept[2] = label, raw[:at] + bytes([raw[at] ^ 255]) + raw[at + 1 :]
    assert findings(kept) == [(102, "altered:".strip(":"))]


def resigned(kept: Kept) -> Kept:
    """Somebody with another key has written a batch anew."""
    batch, _ = metering.read(kept[2][1])
    return [*kept[:2], (kept[2][0], metering.sign(batch, OTHER_KEY)), *kept[3:]]


@pytest.mark.parametrize(
    ("change", "told"),
    [
        (lambda kept: kept[:2] + kept[3:], [(103, "lost")]),
        (lambda kept: [*kept[:3], *kept[2:]], [(102, "repeated")]),
        (lambda kept: [*kept[:2], (kept[2][0], kept[1][1]), *kept[3:]], [(102, "altered")]),
        (resigned, [(102, "altered"), (102, "signed"), (103, "signed"), (103, "altered")]),
    ],
)
def test_what_was_done_to_a_chain_is_named(
    change: Callable[[Kept], Kept], told: list[tuple[int, str]]
) -> None:
    found = findings(change(signed(5)))
    assert found[: len(told)] == told


def test_what_is_missing_at_the_end_is_known_by_the_node() -> None:
    chain = Chain("h")
    for label, raw in signed(3):
        assert list(chain.add(*label, raw)) == []
    assert list(chain.end(102)) == []
    assert [one.what for one in chain.end(104)] == ["lost: 2 after it"]


def test_batches_stay_in_order_when_many_become_one() -> None:
    async def run() -> None:
        env = FakeClockEnv()
        batches = RingBatches(env, MemoryStore(env.wall_us, POLICIES))
        kept = signed(JOINED_MIN + 10)
        for label, raw in kept:
            for _ in range(2):  # once more does no harm
                batch = SignedBatch("h/1", label.number, label.taken_us, raw, DAY_S)
                await batches.keep(batch)
            if label.number == kept[JOINED_MIN][0].number:
                assert [one async for one in batches.read("h/1")] == kept[: JOINED_MIN + 1]
                assert await batches.join("h%2F1")
                assert not await batches.join("h%2F1")
        assert await batches.hosts() == ["h/1"]
        assert [one async for one in batches.read("h/1")] == kept
        last_us = kept[-1][0].taken_us
        assert [one async for one in batches.read("h/1", last_us)][-1:] == kept[-1:]

    asyncio.run(run())


def test_what_is_old_is_removed() -> None:
    async def run() -> None:
        env = FakeClockEnv()
        batches = RingBatches(env, MemoryStore(env.wall_us, POLICIES))
        kept = signed(2 * JOINED_MIN)
        for label, raw in kept:
            await batches.keep(SignedBatch("h", label.number, label.taken_us, raw, DAY_S))
            if label.number % JOINED_MIN == kept[-1][0].number % JOINED_MIN:
                await batches.join("h")
        await batches.forget("h")
        assert [one async for one in batches.read("h")] == kept[JOINED_MIN:]

    asyncio.run(run())


def test_one_flipped_byte_of_what_was_joined_is_found_and_hides_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def run() -> None:
        env = FakeClockEnv()
        batches = RingBatches(env, MemoryStore(env.wall_us, POLICIES))
        kept = signed(6)
        for label, raw in kept:
            await batches.keep(SignedBatch("h", label.number, label.taken_us, raw, DAY_S))
            if label.number == 103:
                assert await batches.join("h")
        (name,) = await batches._objects.names("h", "joined/", "", 9)
        body, read = await batches._body("h", name), batches._body

        for at in (*range(60), *range(60, len(body), 13)):
            for bit in (1, 16, 128):
                flipped = body[:at] + bytes([body[at] ^ bit]) + body[at + 1 :]

                async def damaged(room: str, one: str, flipped: bytes = flipped) -> bytes:
                    return flipped if one == name else await read(room, one)

                monkeypatch.setattr(batches, "_body", damaged)
                found = [one async for one in batches.read("h")]
                assert findings(found), (at, bit)
                assert found[-2:] == kept[-2:]

    monkeypatch.setattr("meterd.store.batches.JOINED_MIN", 4)
    asyncio.run(run())


@pytest.mark.parametrize("at", range(12))
def test_what_is_joined_while_somebody_reads_comes_once(
    monkeypatch: pytest.MonkeyPatch, at: int
) -> None:
    async def run() -> None:
        env = FakeClockEnv()
        batches = RingBatches(env, MemoryStore(env.wall_us, POLICIES))
        kept = signed(12)
        for label, raw in kept:
            await batches.keep(SignedBatch("h", label.number, label.taken_us, raw, DAY_S))
            if label.number == 103:
                assert await batches.join("h")
        found = []
        async for one in batches.read("h"):
            found.append(one)
            if len(found) == at:
                assert await batches.join("h")
        assert found == kept

    monkeypatch.setattr("meterd.store.batches.JOINED_MIN", 4)
    asyncio.run(run())
