"""Tests of register operations while most replicas of a name are unavailable."""

from __future__ import annotations

import asyncio

import pytest

from core.errors import Refused, Unavailable
from objectd import wire
from store.register.mutation_attempt import NO_MAJORITY_S
from store.register.register_types import NewRecord, Register, StoredRecord
from tests.unit.store.cloud import Cloud, on_cloud


def test_without_a_majority_only_the_first_request_waits() -> None:
    """The first request waits for restarting replicas. Later requests fail immediately."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.put("o", b"x")
        for number in range(4):
            cloud.kill(number)
        waits = []
        for attempt in range(3):
            started_s = cloud.loop.now
            with pytest.raises(Unavailable, match="no majority"):
                await (cloud.get("o") if attempt != 1 else cloud.put("o", b"y"))
            waits.append(cloud.loop.now - started_s)
        assert NO_MAJORITY_S <= waits[0] < NO_MAJORITY_S + 1
        assert max(waits[1:]) < 0.1

    on_cloud(scenario)


def test_change_rejected_as_too_large_never_becomes_visible() -> None:
    """Its first attempt reached one replica, but that value must never be read."""

    async def scenario(cloud: Cloud) -> None:
        registers, nodes = cloud.store.registers, cloud.cluster.nodes
        register = Register(b"r" * 16, b"name", 0)
        await registers.mutate(register, lambda _: NewRecord(b"\x01"))
        tries = 0

        def decide(_: StoredRecord) -> NewRecord:
            nonlocal tries
            tries += 1
            if tries > 1:
                return NewRecord(b"\x02", summary=b"x" * (wire.SUMMARY_BYTES_MAX + 1))
            cloud.kill(1)
            cloud.kill(2)
            cloud.loop.call_later(2, others_answer)
            return NewRecord(b"\x02")

        def others_answer() -> None:
            cloud.kill(0)
            nodes[1].start()
            nodes[2].start()

        with pytest.raises(Refused, match="too large"):
            await registers.mutate(register, decide)
        assert tries > 1
        nodes[0].start()
        await asyncio.sleep(3)
        for paused in (2, 1, 0):
            cloud.resume()
            cloud.pause(paused)
            assert (await cloud.store_of(1).registers.read(register)).record == b"\x01"

    on_cloud(scenario, nodes=3)
