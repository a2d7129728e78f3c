"""Tests of the queue service with wrong clocks, damaged entries and an unavailable store."""

from __future__ import annotations

import asyncio

import pytest

from core.errors import Unavailable
from core.jump_safe_clock import JUMP_CONFIRM_S
from ringstack.services.queues.engine import subscriptions
from ringstack.services.queues.engine.records import Subscription
from store.shared_log import entry_name
from tests.support.queues import sns_harness
from tests.support.queues.queue_engine import bodies, create_queue, receive, send
from tests.unit.ringstack.services.queues.simulation import compact, simulated
from tests.unit.ringstack.services.queues.subscriptions import URL, post, subscribe_to_queue

harness = sns_harness.harness
MONTH_US = 30 * 86_400 * 10**6


async def rewrite(ring, number: int, body: bytes | None = None) -> bytes:
    """Replace or damage an entry, and return its previous bytes."""
    piece = await ring.objects.find("p", entry_name(number))
    await ring.objects.swap("p", entry_name(number), body or piece.inline + b"?", piece.tag)
    return piece.inline


@pytest.mark.parametrize("work", ["none", "delivery", "subscription"])
def test_a_start_with_a_clock_in_the_future_loses_nothing(harness, work):
    harness.queue("q", visibility_s=60)
    if work == "delivery":
        subscribe_to_queue(harness, "q", URL)
        harness.statuses[URL] = None
    if work == "subscription":
        expires_ms = harness.ring.env.wall_us() // 1000 + 86_400_000
        record = Subscription("queue:q", "", "http", URL, expires_ms=expires_ms)
        harness.transact(lambda t: subscriptions.create(t, record))
    post(harness, "q", 1)
    harness.wait()
    harness.ring.env.skew_us = MONTH_US
    harness.restart()
    harness.run(harness.service.maintain())
    harness.wait(60)
    harness.ring.env.skew_us = 0
    harness.statuses[URL] = 200
    harness.run(harness.service.maintain())
    harness.wait(JUMP_CONFIRM_S)
    harness.run(harness.service.maintain())
    project = harness.service.project("p")
    assert [len(harness.run(receive(project, "q"))) for _ in range(2)] == [1, 0]
    assert len(project.log.state.subscriptions) == (work != "none")
    assert len(harness.posted) == (2 if work == "delivery" else 0)


@simulated
async def test_messages_expire_after_a_long_downtime(ring, project):
    await create_queue(project, "q")
    await send(project, "q", "a")
    ring.env.skew_us = MONTH_US
    daemon = ring.daemon()
    await asyncio.sleep(JUMP_CONFIRM_S)
    await daemon.maintain()
    assert daemon.project("p").log.state.message_count == 0


@simulated
async def test_a_message_sent_after_a_suspension_gets_its_whole_lifetime(ring, project):
    await create_queue(project, "q")
    ring.env.skew_us = MONTH_US
    await send(project, "q", "retained")
    await asyncio.sleep(JUMP_CONFIRM_S - 10)
    await send(project, "q", "brief", ttl_s=60)
    await asyncio.sleep(20)
    assert await bodies(project, await receive(project, "q")) == ["retained", "brief"]
    await asyncio.sleep(60)
    assert await bodies(project, await receive(project, "q")) == ["retained"]


def test_a_payload_that_is_unreadable_for_a_while_is_still_delivered(harness):
    harness.queue("q")
    subscribe_to_queue(harness, "q", URL)
    harness.statuses[URL] = 500
    post(harness, "q", 1)
    harness.wait()
    intact = harness.run(rewrite(harness.ring, 3))
    harness.service.backend.cache.discard("p", 3)
    harness.wait(100)
    harness.run(rewrite(harness.ring, 3, intact))
    harness.statuses[URL] = 200
    harness.posted.clear()
    harness.wait(100)
    assert len(harness.posted) == 1


@simulated
async def test_a_lagging_daemon_skips_a_damaged_entry_that_a_checkpoint_covers(ring, project):
    await create_queue(project, "q")
    other = ring.daemon().project("p")
    for body in "ab":
        await send(other, "q", body)
    await compact(other)
    await rewrite(ring, 2)
    assert len(await receive(project, "q")) == 2


@simulated
async def test_a_long_poll_does_not_spin_while_the_store_is_down(ring, project):
    await create_queue(project, "q")
    await send(project, "q", "a", delay_s=5)
    poll, failures = asyncio.create_task(receive(project, "q", wait_s=20)), []
    await asyncio.sleep(1)

    async def fail(*arguments):
        failures.append(arguments)
        raise Unavailable("NoMajority")

    ring.objects.names = fail
    assert await poll == []
    assert len(failures) < 30
