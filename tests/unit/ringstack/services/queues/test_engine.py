"""Tests of the queue engine and its log, in virtual time on an in-memory store."""

from __future__ import annotations

import asyncio
import random

import msgspec
import pytest

from core.errors import Corrupt, NotFound, OverQuota, Refused, UnknownOutcome
from ringstack.services.queues.engine import identifiers, messages, queues
from ringstack.services.queues.throttle import Throttled
from store.shared_log import entry_name
from tests.support.queues.queue_engine import bodies, create_queue, delete, receive, send
from tests.unit.ringstack.services.queues.simulation import compact, simulated


def counts(project, name):
    return project.run(lambda t: messages.counts(t, queues.get(t, name)))


@simulated
async def test_a_message_is_delayed_then_hidden_then_deleted(ring, project):
    await create_queue(project, "q")
    sent = await send(project, "q", "a", delay_s=5)
    assert await counts(project, "q") == (0, 0, 1)
    [first] = await receive(project, "q", wait_s=20)
    assert (first.message_id, first.message.received_ms - first.message.sent_ms) == (
        sent.message_id,
        pytest.approx(5000, abs=5),
    )
    assert await counts(project, "q") == (0, 1, 0)
    assert await receive(project, "q", wait_s=20) == []
    [second] = await receive(ring.daemon().project("p"), "q", wait_s=20)
    assert second.message.receive_count == 2
    await delete(project, "q", second)
    assert await counts(ring.daemon().project("p"), "q") == (0, 0, 0)


@simulated
async def test_a_fifo_group_is_blocked_while_a_message_is_in_flight(ring, project):
    await create_queue(project, "q", fifo=True)
    for body in ("a1", "b1", "a2", "a3", "a1"):
        await send(project, "q", body, group=body[0], deduplication_id=body)
    in_flight = await receive(project, "q", limit=2, attempt_id="x")
    assert await bodies(project, in_flight) == ["a1", "a2"]
    assert await receive(project, "q", attempt_id="x") == in_flight
    await delete(project, "q", in_flight[0])
    assert await bodies(project, await receive(project, "q", visibility_s=99)) == ["b1"]
    await asyncio.sleep(31)
    with pytest.raises(Refused, match="expired"):
        await delete(project, "q", in_flight[1])
    assert await bodies(project, await receive(project, "q")) == ["a2", "a3"]


@simulated
async def test_an_exhausted_message_moves_to_the_dead_letter_queue(ring, project):
    await create_queue(project, "dead")
    await create_queue(project, "q", dead_letter_queue="dead", max_receive_count=2)
    sent = await send(project, "q", "a")
    assert [len(await receive(project, "q", visibility_s=0)) for _ in range(3)] == [1, 1, 0]
    assert [r.message_id for r in await receive(project, "dead")] == [sent.message_id]


@simulated
async def test_a_handle_is_valid_only_in_its_queue_and_project(ring, project):
    other = ring.daemon().project("other")
    for owner, name in ((project, "q"), (project, "r"), (other, "q")):
        await create_queue(owner, name)
    await send(project, "q", "a")
    [received] = await receive(project, "q")
    for owner, name in ((project, "r"), (other, "q")):
        with pytest.raises(Refused, match="not a valid receipt handle"):
            await delete(owner, name, received)
    secret = project.log.state.secret
    assert identifiers.number_of(secret, received.message_id) == received.message.sequence
    assert identifiers.number_of(b"another", received.message_id) is None


@simulated
async def test_a_cancelled_long_poll_gets_no_message(ring, project):
    await create_queue(project, "q")
    gone, waiting = (asyncio.create_task(receive(project, "q", wait_s=20)) for _ in range(2))
    await asyncio.sleep(3)
    gone.cancel()
    last = project.log.last
    await send(project, "q", "a")
    assert await bodies(project, await waiting) == ["a"]
    assert project.log.last == last + 1


@simulated
async def test_a_read_creates_no_log_and_a_rejected_send_leaves_no_trace(ring, project):
    with pytest.raises(NotFound):
        await receive(project, "q")
    assert await ring.daemon().stored_projects() == []
    limited = ring.daemon(messages=3, message_bytes=100).project("p")
    await create_queue(limited, "q", fifo=True)
    with pytest.raises(OverQuota):
        await send(limited, "q", "x" * 200, group="g", deduplication_id="d")
    assert not (await send(limited, "q", "x", group="g", deduplication_id="d")).is_duplicate


@simulated
async def test_a_paused_daemon_cannot_acknowledge_under_a_deleted_name(ring, project):
    await create_queue(project, "q")
    successor = ring.daemon().project("p")
    for _ in range(3):
        await send(successor, "q", "a")
        await successor.run(lambda t: queues.purge(t, queues.get(t, "q")))
    await compact(successor)
    with pytest.raises(UnknownOutcome):
        await send(project, "q", "stale")
    await send(project, "q", "retried")
    restarted = ring.daemon().project("p")
    assert await bodies(restarted, await receive(restarted, "q")) == ["retried"]


@simulated
async def test_compaction_frees_space_and_keeps_the_remaining_message(ring, project):
    await create_queue(project, "q")
    await asyncio.gather(*(send(project, "q", f"{n}" * 5000) for n in range(10, 60)))
    assert await ring.stored_bytes("p") > 500_000
    for received in (await receive(project, "q", limit=50, visibility_s=0))[1:]:
        await delete(project, "q", received)
    await compact(project)
    await counts(project, "q")
    assert await ring.stored_bytes("p") < 12_000
    restarted = ring.daemon().project("p")
    assert await bodies(restarted, await receive(restarted, "q")) == ["10" * 5000]


@simulated
async def test_maintenance_expires_the_messages_of_an_unused_queue(ring, project):
    await create_queue(project, "q", retention_s=60)
    await send(project, "q", "secret" * 20_000)
    piece = await ring.objects.find("p", entry_name(2))
    assert b"secret" not in bytes(await ring.objects.read(piece, 0, piece.size))
    daemon = ring.daemon()
    task = asyncio.create_task(daemon.maintain_forever())
    await asyncio.sleep(30)
    assert await ring.stored_bytes("p") > 120_000
    await asyncio.sleep(60)
    task.cancel()
    assert await ring.stored_bytes("p") < 1000


@simulated
async def test_a_damaged_entry_is_reported_and_not_skipped(ring, project):
    await create_queue(project, "q")
    await send(project, "q", "a")
    piece = await ring.objects.find("p", entry_name(2))
    await ring.objects.swap("p", entry_name(2), piece.inline[:-1] + b"?!", piece.tag)
    with pytest.raises(Corrupt):
        await receive(ring.daemon().project("p"), "q")


@simulated
async def test_a_damaged_payload_withholds_the_rest_of_its_fifo_group(ring, project):
    await create_queue(project, "q", fifo=True)
    for body, group in (("a1", "a"), ("a2", "a"), ("a3", "a"), ("b1", "b")):
        await send(project, "q", body, group=group)
    piece = await ring.objects.find("p", entry_name(3))
    await ring.objects.swap("p", entry_name(3), piece.inline[:-1] + b"?!", piece.tag)
    project.log.backend.cache.discard("p", 3)
    payloads = await project.payloads([item.message for item in await receive(project, "q")])
    assert [payload and payload.body for payload in payloads] == ["a1", None, None, "b1"]


@simulated
async def test_a_flooding_project_is_throttled_alone(ring, project):
    throttle = ring.daemon(requests_per_s=2).throttle
    with throttle.admit("p"), throttle.admit("p"), throttle.admit("other"):
        with pytest.raises(Throttled), throttle.admit("p"):
            pass
        await asyncio.sleep(1)
        with throttle.admit("p"):
            pass


@simulated
async def test_replay_and_checkpoints_reproduce_the_state_of_competing_daemons(ring, project):
    rng, projects = random.Random(1), [project, ring.daemon().project("p")]

    async def random_operation():
        target, name = rng.choice(projects), rng.choice("abcd")
        kind = rng.choices(range(6), [30, 20, 1, 1, 6, 1])[0]
        if kind == 0:
            await send(target, name, str(rng.random()), group=rng.choice("xy"), ttl_s=9)
        elif kind == 1:
            for received in await receive(target, name, 3, rng.choice([0, 2]), rng.choice([0, 1])):
                if rng.random() < 0.4:
                    await delete(target, name, received)
        elif kind in {2, 3}:
            await target.run(
                lambda t: (queues.purge, queues.delete)[kind - 2](t, queues.get(t, name))
            )
        elif kind == 4:
            options = {"dead_letter_queue": rng.choice("abcd"), "max_receive_count": 2}
            await create_queue(target, name, fifo=name in "ab", **options)
        else:
            await compact(target, passes=2)

    def snapshot(transaction):
        checkpoint = transaction.state.checkpoint()
        checkpoint.messages.sort(key=lambda message: message.sequence)
        checkpoint.purged.sort()
        indexes = [transaction.index(name) for name in checkpoint.purged]
        views = [(index.counts, list(index.receivable())) for index in indexes]
        totals = transaction.state.message_count, transaction.state.message_bytes
        return msgspec.structs.asdict(checkpoint), views, totals

    for _ in range(60):
        results = await asyncio.gather(
            *(random_operation() for _ in range(12)), return_exceptions=True
        )
        assert all(r is None or isinstance(r, Refused | UnknownOutcome) for r in results), results
        copies = [await copy.run(snapshot) for copy in (*projects, ring.daemon().project("p"))]
        assert copies[0] == copies[1] == copies[2]
    assert project.log.last > 100
