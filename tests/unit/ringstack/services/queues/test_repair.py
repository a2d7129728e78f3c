"""Tests of the check and the repair of damaged logs."""

from __future__ import annotations

import pytest

from core.errors import Corrupt, NotFound, Unavailable
from core.observability.metric_catalog import DAMAGED_DATA
from core.rpc.queue_damage import Loss, Problem
from core.rpc.queue_logs import result_of
from ringstack.apid.operate.damage_checks import queue_finding
from ringstack.cli.services.queue import describe
from ringstack.services.queues import usage
from ringstack.services.queues.engine import messages, queues, subscriptions
from ringstack.services.queues.engine.messages import Outgoing
from ringstack.services.queues.engine.payload import Payload, encode_payload
from ringstack.services.queues.engine.records import Queue, Subscription
from ringstack.services.queues.peers import Peers
from ringstack.services.queues.repair import check, repair
from ringstack.services.queues.server import QueueServer
from store.shared_log import MANIFEST, entry_name
from tests.support.queues.queue_engine import bodies, create_queue, delete, receive, send
from tests.unit.ringstack.services.queues.simulation import compact, simulated


async def damage(ring, name):
    piece = await ring.objects.find("p", name)
    await ring.objects.swap("p", name, piece.inline[:-1] + b"?!", piece.tag)


async def fill(project):
    """Write the entries 1 to 4: a queue and three messages."""
    await create_queue(project, "q")
    for body in "abc":
        await send(project, "q", body)


async def contents(project, name="q"):
    return await bodies(project, await receive(project, name, visibility_s=0))


def reports(service):
    return [sample.labels for sample in usage.samples(service) if sample.metric is DAMAGED_DATA]


@simulated
async def test_a_stopped_project_is_reported_and_repaired_only_on_request(ring, project):
    await fill(project)
    await damage(ring, entry_name(3))
    service = ring.daemon()
    server = QueueServer(service, {}, Peers("a", None))
    await create_queue(service.project("healthy"), "q")

    async def call(route, result_type):
        return result_of(await server.call_internal(f"/logs/{route}"), result_type)

    (problem,) = await call("", list[Problem])
    assert "SQS, SNS and Zaqar requests fail" in queue_finding(problem).text
    assert "ringstack queue repair p" in queue_finding(problem).text
    assert reports(service) == [{"kind": "queue_log", "id": "p"}]
    size = await ring.stored_bytes("p")
    plan = await call("p/plan", Loss)
    assert (plan.entries, await ring.stored_bytes("p")) == (1, size)
    assert 0 < plan.since_ms <= plan.until_ms
    assert "1 log entry between" in next(describe(plan))
    assert await call("p/repair", Loss) == plan
    assert (await call("", list[Problem]), reports(service)) == ([], [])
    assert await call("p/repair", Loss) == Loss()
    # The first daemon still has the lost entry in memory.
    await send(project, "q", "d")
    for reader in (project, service.project("p"), ring.daemon().project("p")):
        assert await contents(reader) == ["a", "c", "d"]


@simulated
async def test_the_loss_of_any_one_entry_leaves_a_working_project(ring, project):
    async def history(project):
        await fill(project)
        record = Subscription("queue:q", "", "http", "http://a")
        created = await project.run(lambda t: subscriptions.create(t, record))
        confirmed = Subscription("queue:q", created.id, "http", "http://a", confirmed=True)
        await project.run(lambda t: subscriptions.update(t, confirmed))
        copy = Outgoing(encode_payload(Payload("copy")))
        await project.run(lambda t: messages.send(t, subscriptions.outbox_of(t, created), copy))
        await create_queue(project, "other.fifo", fifo=True)
        await project.run(lambda t: queues.update(t, Queue("other.fifo", fifo=True, delay_s=1)))
        first, _ = await receive(project, "q", limit=2, visibility_s=0)
        await delete(project, "q", first)
        return await send(project, "q", "d")

    expected = {3: "cd", 4: "bd", 11: "abcd", 12: "bc"}
    for number in range(1, 13):
        ring.__init__(ring.env)
        last_sent = await history(ring.daemon().project("p"))
        if number % 2:
            await ring.objects.remove("p", entry_name(number))
        else:
            await damage(ring, entry_name(number))
        service = ring.daemon()
        loss = await repair(service.project("p"), accept_loss=True)
        assert loss.entries == 1
        assert loss.reset_queues == (["q"] if number == 1 else [])
        assert loss.subscriptions == (["queue:q"] if number == 5 else [])
        assert loss.messages == ({"q": 1} if number == 3 else {})
        await service.maintain()
        await compact(service.project("p"))
        restarted = ring.daemon().project("p")
        assert "".join(await contents(restarted)) == expected.get(number, "bcd"), number
        assert (await send(restarted, "q", "e")).sequence > last_sent.sequence


@simulated
async def test_a_lost_checkpoint_is_rebuilt_from_the_remaining_entries(ring, project):
    await fill(project)
    await compact(project)
    await damage(ring, MANIFEST)
    restarted = ring.daemon().project("p")
    assert (await check(restarted)).is_damaged
    loss = await repair(restarted, accept_loss=True)
    assert (loss.has_lost_checkpoint, loss.reset_queues) == (True, ["q"])
    assert await contents(restarted) == ["a", "b", "c"]


@simulated
async def test_an_interrupted_repair_can_be_repeated(ring, project):
    await fill(project)
    await damage(ring, entry_name(4))

    async def unavailable(*_):
        raise Unavailable("Down", "the store is down")

    ring.objects.swap = unavailable
    with pytest.raises(Unavailable):
        await repair(ring.daemon().project("p"), accept_loss=True)
    del ring.objects.swap
    with pytest.raises(Corrupt):
        await send(project, "q", "d")
    assert (await repair(project, accept_loss=True)).entries == 1
    assert await contents(project) == ["a", "b"]


@simulated
async def test_a_damaged_payload_is_reported_and_its_fifo_group_is_freed(ring, project):
    await create_queue(project, "q", fifo=True)
    for body in "ab":
        await send(project, "q", body, group="g")
    await compact(project)
    await damage(ring, entry_name(2))
    service = ring.daemon()
    restarted = service.project("p")
    received = await receive(restarted, "q", visibility_s=0)
    assert await restarted.payloads([item.message for item in received]) == [None, None]
    assert reports(service) == [{"kind": "queue_messages", "id": "p"}]
    assert await repair(restarted, accept_loss=False) == Loss(messages={"q": 1})
    assert not queue_finding(await check(restarted)).good
    await repair(restarted, accept_loss=True)
    assert (await check(restarted), reports(service)) == (Problem("p"), [])
    assert await contents(restarted) == ["b"]


@simulated
async def test_a_mistyped_project_is_not_called_healthy(ring, project):
    with pytest.raises(NotFound, match="has queues"):
        await repair(project, accept_loss=True)
