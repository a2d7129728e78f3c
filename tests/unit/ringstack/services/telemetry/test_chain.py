"""Tests that verifying signed batches finds altered, lost and repeated ones."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from core.telemetry import batches as metering
from core.telemetry.batches import Batch, Reading
from ringstack.services.telemetry.collection.chain import Chain
from ringstack.services.telemetry.contract import SignedBatch
from ringstack.services.telemetry.store.batches import JOINED_MIN, Label, RingBatches
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES
from tests.support.services.identity_harness import FakeClockEnv
from tests.support.services.telemetry_harness import KEY

DAY_S = 86_400
OTHER_KEY = Ed25519PrivateKey.from_private_bytes(b"o" * 32)
StoredBatches = list[tuple[Label, bytes]]


def signed_chain(count: int, first: int = 100) -> StoredBatches:
    """Return a chain of signed batches, one per minute, as the archive stores them."""
    chain: StoredBatches = []
    previous = b""
    for number in range(first, first + count):
        reading = Reading("s", "server", "", {"cpu": float(number)})
        batch = Batch("h", number, number * 60_000_000, previous, (reading,))
        raw = metering.sign(batch, KEY)
        previous = metering.digest(raw)
        chain.append((Label(number, batch.taken_us, previous[:8].hex()), raw))
    return chain


def findings(batches: StoredBatches) -> list[tuple[int, str]]:
    """Return the batch number and the first word of each verification finding."""
    chain = Chain("h")
    problems = [problem for label, raw in batches for problem in chain.add(*label, raw)]
    return [(finding.number, finding.problem.split()[0].strip(":")) for finding in problems]


def test_intact_chain_has_no_findings() -> None:
    assert findings(signed_chain(5)) == []
    assert findings(signed_chain(5)[2:]) == []  # Older batches may have been deleted.


@pytest.mark.parametrize("at", range(0, 250, 11))
def test_flipped_byte_is_reported_for_its_batch(at: int) -> None:
    batches = signed_chain(5)
    label, raw = batches[2]
    at %= len(raw)
    batches[2] = label, raw[:at] + bytes([raw[at] ^ 255]) + raw[at + 1 :]
    assert findings(batches) == [(102, "altered:".strip(":"))]


def sign_with_other_key(batches: StoredBatches) -> StoredBatches:
    """Return the chain with one batch signed again by another key."""
    batch, _ = metering.read(batches[2][1])
    return [*batches[:2], (batches[2][0], metering.sign(batch, OTHER_KEY)), *batches[3:]]


@pytest.mark.parametrize(
    ("change", "told"),
    [
        (lambda batches: batches[:2] + batches[3:], [(103, "lost")]),
        (lambda batches: [*batches[:3], *batches[2:]], [(102, "repeated")]),
        (
            lambda batches: [*batches[:2], (batches[2][0], batches[1][1]), *batches[3:]],
            [(102, "altered")],
        ),
        (
            sign_with_other_key,
            [(102, "altered"), (102, "signed"), (103, "signed"), (103, "altered")],
        ),
    ],
)
def test_tampering_with_a_chain_is_reported(
    change: Callable[[StoredBatches], StoredBatches], told: list[tuple[int, str]]
) -> None:
    reported = findings(change(signed_chain(5)))
    assert reported[: len(told)] == told


def test_missing_tail_is_detected_from_the_nodes_last_number() -> None:
    chain = Chain("h")
    for label, raw in signed_chain(3):
        assert list(chain.add(*label, raw)) == []
    assert list(chain.end(102)) == []
    assert [finding.problem for finding in chain.end(104)] == ["lost: 2 after it"]


def test_batches_stay_in_order_when_joined() -> None:
    async def run() -> None:
        env = FakeClockEnv()
        batches = RingBatches(env, MemoryStore(env.wall_us, POLICIES))
        expected = signed_chain(JOINED_MIN + 10)
        for label, raw in expected:
            for _ in range(2):  # Storing a batch twice is harmless.
                batch = SignedBatch("h/1", label.number, label.taken_us, raw, DAY_S)
                await batches.store(batch)
            if label.number == expected[JOINED_MIN][0].number:
                assert [stored async for stored in batches.read("h/1")] == expected[
                    : JOINED_MIN + 1
                ]
                assert await batches.join("h%2F1")
                assert not await batches.join("h%2F1")
        assert await batches.hosts() == ["h/1"]
        assert [stored async for stored in batches.read("h/1")] == expected
        last_us = expected[-1][0].taken_us
        assert [stored async for stored in batches.read("h/1", last_us)][-1:] == expected[-1:]

    asyncio.run(run())


@pytest.mark.parametrize("unjoined", [0, 3])
def test_expired_batches_are_deleted(unjoined: int) -> None:
    async def run() -> None:
        env = FakeClockEnv()
        batches = RingBatches(env, MemoryStore(env.wall_us, POLICIES))
        expected = signed_chain(2 * JOINED_MIN + unjoined)
        for label, raw in expected:
            await batches.store(SignedBatch("h", label.number, label.taken_us, raw, DAY_S))
            await batches.join("h")
        env.advance((expected[-1][0].taken_us - env.wall_us()) / 1e6 + DAY_S - 30)
        await batches.purge_expired("h")
        assert [stored async for stored in batches.read("h")] == expected[JOINED_MIN:]
        env.advance(60)  # The host is retired, and its last batch expires.
        await batches.purge_expired("h")
        assert await batches.hosts() == []

    asyncio.run(run())


def test_flipped_bit_in_a_joined_object_hides_no_later_batches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def run() -> None:
        env = FakeClockEnv()
        batches = RingBatches(env, MemoryStore(env.wall_us, POLICIES))
        expected = signed_chain(6)
        for label, raw in expected:
            await batches.store(SignedBatch("h", label.number, label.taken_us, raw, DAY_S))
            if label.number == 103:
                assert await batches.join("h")
        (name,) = await batches._objects.names("h", "joined/", "", 9)
        body, read = await batches._body("h", name), batches._body

        for at in (*range(60), *range(60, len(body), 13)):
            for bit in (1, 16, 128):
                flipped = body[:at] + bytes([body[at] ^ bit]) + body[at + 1 :]

                async def damaged(room: str, object_name: str, flipped: bytes = flipped) -> bytes:
                    return flipped if object_name == name else await read(room, object_name)

                monkeypatch.setattr(batches, "_body", damaged)
                read_back = [stored async for stored in batches.read("h")]
                assert findings(read_back), (at, bit)
                assert read_back[-2:] == expected[-2:]

    monkeypatch.setattr("ringstack.services.telemetry.store.batches.JOINED_MIN", 4)
    asyncio.run(run())


@pytest.mark.parametrize("at", range(12))
def test_batches_joined_during_a_read_are_returned_once(
    monkeypatch: pytest.MonkeyPatch, at: int
) -> None:
    async def run() -> None:
        env = FakeClockEnv()
        batches = RingBatches(env, MemoryStore(env.wall_us, POLICIES))
        expected = signed_chain(12)
        for label, raw in expected:
            await batches.store(SignedBatch("h", label.number, label.taken_us, raw, DAY_S))
            if label.number == 103:
                assert await batches.join("h")
        read_back = []
        async for stored in batches.read("h"):
            read_back.append(stored)
            if len(read_back) == at:
                assert await batches.join("h")
        assert read_back == expected

    monkeypatch.setattr("ringstack.services.telemetry.store.batches.JOINED_MIN", 4)
    asyncio.run(run())
