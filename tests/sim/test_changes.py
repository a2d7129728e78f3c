"""Scripted and random histories of the change record, with the mutant of each rule."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from types import SimpleNamespace

import pytest

from core.errors import Stale, Unavailable
from objectd.device import FULL_RESERVE_BYTES
from objectd.index import rows
from objectd.maintenance.verify import _check_expiries
from sim.changes import CONSUMERS, CONTAINER, Watchers
from sim.mutants import CHANGE_MUTANTS
from sim.run import run_seed
from sim.workload import ACCOUNT, InvariantViolation
from store.changes import backlog
from store.changes.recorder import ChangeRecorder
from store.record import ObjectName
from store.shards import ShardLimits
from tests.unit.store.cloud import Cloud, on_cloud

SETTLE_S = 90.0  # Longer than every lease and retry delay.
Story = Callable[[Cloud, Watchers], Awaitable[None]]


def play(story: Story, mutant: str = "", shard_limits: ShardLimits | None = None) -> Watchers:
    """Run a story, and check the deliveries after everything has settled."""

    async def scenario(cloud: Cloud) -> Watchers:
        watchers = Watchers(cloud.cluster)
        watchers.failure_rate = 0.0
        for proxy in cloud.cluster.proxies:
            proxy.kill()
            proxy.start()
        await watchers.create_container(cloud.store)
        await story(cloud, watchers)
        watchers.down.clear()
        await asyncio.sleep(SETTLE_S)
        await watchers.verify()
        for node in cloud.cluster.nodes:
            assert not list(_check_expiries(node.device()))
            assert not list(node.device().index.scan(rows.PENDING_TABLE, b"D"))
        return watchers

    return on_cloud(scenario, broken=frozenset({mutant}), shard_limits=shard_limits)


def stop_forwarding(cloud: Cloud, number: int) -> None:
    """Leave a proxy's changes in their registers, as its crash after each commit would."""
    cloud.store_of(number).changes._enqueue = lambda _: None


async def crash_after_commit(cloud: Cloud, watchers: Watchers) -> None:
    changes = cloud.store_of(1).changes
    changes.backlogs.append = lambda *_: asyncio.Event().wait()
    cloud.as_proxy(1, lambda: watchers.write(cloud.store_of(1), "put", "doc0", "a"))
    await asyncio.sleep(0.1)
    cloud.cluster.proxies[1].kill()


async def rewrite_without_event(cloud: Cloud, watchers: Watchers) -> None:
    stop_forwarding(cloud, 1)
    await watchers.write(cloud.store_of(1), "put", "doc0", "a")
    cloud.store.changes.selectors.clear()
    where = ObjectName(ACCOUNT, CONTAINER, "doc0")
    await cloud.store.update_object(where, lambda record: record, touch=False)


async def reclaim_before_forwarding(cloud: Cloud, watchers: Watchers) -> None:
    stop_forwarding(cloud, 1)
    await watchers.write(cloud.store_of(1), "put", "doc0", "a")
    await watchers.write(cloud.store_of(1), "delete", "doc0", "b")
    await asyncio.sleep(0.1)
    await cloud.cluster.proxies[0].reclaim(0)


async def overwrite_after_crash(cloud: Cloud, watchers: Watchers) -> None:
    stop_forwarding(cloud, 1)
    await watchers.write(cloud.store_of(1), "put", "doc0", "a")
    await watchers.write(cloud.store, "put", "doc0", "b")


async def write_while_forwarding(cloud: Cloud, watchers: Watchers) -> None:
    backlogs = cloud.store.changes.backlogs
    append = backlogs.append
    stop_forwarding(cloud, 1)

    async def append_late(*arguments):
        backlogs.append = append
        await watchers.write(cloud.store_of(1), "put", "doc0", "b")
        return await append(*arguments)

    backlogs.append = append_late
    await watchers.write(cloud.store, "put", "doc0", "a")


async def delete_bucket_at_once(cloud: Cloud, watchers: Watchers) -> None:
    watchers.down.update(CONSUMERS)
    stop_forwarding(cloud, 1)
    await watchers.write(cloud.store_of(1), "put", "doc0", "a")
    await watchers.write(cloud.store_of(1), "delete", "doc0", "b")
    await cloud.store.delete_container(ACCOUNT, CONTAINER)


async def destination_is_down(cloud: Cloud, watchers: Watchers) -> None:
    watchers.down.add(CONSUMERS[0])
    await watchers.write(cloud.store, "put", "doc0", "a")
    await asyncio.sleep(10)
    assert watchers.received[CONSUMERS[1], "doc0"], "the other consumer does not wait"


async def acknowledge_after_takeover(cloud: Cloud, watchers: Watchers) -> None:
    """A frozen proxy acknowledges a delivery when its backlog has been emptied and refilled."""
    backlogs, thawed = cloud.store_of(1).changes.backlogs, asyncio.Event()
    update = backlogs.update

    async def frozen_update(address, change):
        if change.__name__ == "acknowledge":
            await thawed.wait()
        return await update(address, change)

    backlogs.update = frozen_update
    await watchers.write(cloud.store_of(1), "put", "doc0", "a")
    await asyncio.sleep(20)
    watchers.down.update(CONSUMERS)
    await watchers.write(cloud.store, "put", "doc0", "b")
    await asyncio.sleep(0.5)
    thawed.set()
    await asyncio.sleep(0.1)


STORIES: dict[str, Story] = {
    "change-after-commit": crash_after_commit,
    "change-not-recovered": crash_after_commit,
    "change-not-kept": rewrite_without_event,
    "change-in-tombstone": reclaim_before_forwarding,
    "change-skips-older": overwrite_after_crash,
    "change-clears-newer": write_while_forwarding,
    "change-dies-with-bucket": delete_bucket_at_once,
    "change-acknowledged-early": destination_is_down,
    "change-acknowledges-successor": acknowledge_after_takeover,
}


@pytest.mark.parametrize("mutant", CHANGE_MUTANTS)
def test_each_rule_is_needed(mutant: str) -> None:
    play(STORIES[mutant])
    with pytest.raises((InvariantViolation, Unavailable), match=r"does not follow|lacks"):
        play(STORIES[mutant], mutant)


def test_pending_changes_move_with_their_shard() -> None:
    async def story(cloud: Cloud, watchers: Watchers) -> None:
        stop_forwarding(cloud, 1)
        for number in range(5):
            await watchers.write(cloud.store_of(1), "put", f"doc{number}", f"a{number}")
        await watchers.write(cloud.store_of(1), "delete", "doc0", "b")
        await asyncio.sleep(1)
        assert (await cloud.store.get_container(ACCOUNT, CONTAINER)).shards
        assert not watchers.received

    play(story, shard_limits=ShardLimits(rows=2))


async def write_during_outage(cloud: Cloud, watchers: Watchers, count: int) -> None:
    watchers.down.update(CONSUMERS)
    for number in range(count):
        await watchers.write(cloud.store_of(number // 50 % 2), "put", "doc0", f"a{number}")
    await asyncio.sleep(1)


def test_long_backlog_is_paged_and_delivered_in_order() -> None:
    async def story(cloud: Cloud, watchers: Watchers) -> None:
        await write_during_outage(cloud, watchers, 320)
        statuses = await cloud.store.changes.backlogs.statuses()
        assert [(status.count, status.error) for status in statuses] == [
            (320, "the destination is down")
        ] * 2
        stored = await cloud.store.changes.backlogs.update(statuses[0].address, lambda same: same)
        assert len(stored.tail) < 2 * backlog.PAGE_CHANGES

    play(story)


def test_full_backlog_drops_its_oldest_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backlog, "PAGES_MAX", 1)

    async def story(cloud: Cloud, watchers: Watchers) -> None:
        await write_during_outage(cloud, watchers, 320)
        dropped = sum(cloud.store_of(number).changes.backlogs.dropped for number in range(2))
        statuses = await cloud.store.changes.backlogs.statuses()
        assert dropped >= 2 * backlog.PAGE_CHANGES
        assert dropped + sum(status.count for status in statuses) == 2 * 320

    with pytest.raises(InvariantViolation, match="does not follow None"):
        play(story)


@pytest.mark.parametrize(("failures_max", "dropped"), [(3, 2), (backlog.FAILURES_MAX, 0)])
def test_change_expires_only_after_many_failures(monkeypatch, failures_max, dropped) -> None:
    """The clocks alone, which here jump by a month, do not drop a change."""
    monkeypatch.setattr(backlog, "FAILURES_MAX", failures_max)

    async def story(cloud: Cloud, watchers: Watchers) -> None:
        await write_during_outage(cloud, watchers, 1)
        for proxy in cloud.cluster.proxies:
            later_us = partial(lambda clock: clock() + 2 * backlog.RETENTION_US, proxy.env.wall_us)
            monkeypatch.setattr(proxy.env, "wall_us", later_us)
        await asyncio.sleep(300)
        assert sum(cloud.store_of(n).changes.backlogs.dropped for n in range(2)) == dropped

    with pytest.raises(Unavailable, match="lacks") if dropped else contextlib.nullcontext():
        play(story)


def test_acknowledged_write_has_its_change_before_the_format_is_active() -> None:
    async def story(cloud: Cloud, watchers: Watchers) -> None:
        cloud.cluster.proxies[1]._links.is_format_active = lambda _: False
        await watchers.write(cloud.store_of(1), "put", "doc0", "a")
        for node in cloud.cluster.nodes:
            assert not list(node.device().index.scan(rows.PENDING_TABLE, b"D"))
        cloud.cluster.proxies[1].kill()

    play(story)


def test_write_that_resumes_before_the_format_is_active_has_its_change() -> None:
    async def story(cloud: Cloud, watchers: Watchers) -> None:
        cloud.cluster.proxies[1]._links.is_format_active = lambda _: False
        registers = cloud.store_of(1).registers
        end_accept = registers._end_accept

        async def fenced_after_accept(accept_round):
            registers._end_accept = end_accept
            await end_accept(accept_round)
            raise Stale(1)

        registers._end_accept = fenced_after_accept
        await watchers.write(cloud.store_of(1), "put", "doc0", "a")

    play(story)


def test_slow_container_delays_no_other() -> None:
    async def story(cloud: Cloud, watchers: Watchers) -> None:
        changes = cloud.store.changes
        read_pending = changes._read_pending
        changes._read_pending = lambda where: (
            read_pending(where) if where.container == CONTAINER else asyncio.sleep(20, ())
        )
        changes._enqueue(ObjectName(ACCOUNT, "slow", "key"))
        await asyncio.sleep(0.1)
        await watchers.write(cloud.store, "put", "doc0", "a")
        await asyncio.sleep(1)
        assert watchers.received

    play(story)


def test_failing_account_is_limited_and_delays_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backlog, "ACCOUNT_FAILING_MAX", 20)

    async def fail_slowly(*_: object) -> None:
        await asyncio.sleep(3)
        raise Unavailable("OverQuota", "the project is over its quota")

    async def story(cloud: Cloud, watchers: Watchers) -> None:
        changes = cloud.store.changes
        changes.receivers["hostile"] = SimpleNamespace(deliver=fail_slowly)
        addresses = [backlog.Address("other", "b", "hostile", f"{n}") for n in range(24)]
        for address in addresses:
            await changes.backlogs.append(address, [backlog.Change("key", 1, 0, b"")])
        await changes.recover()
        await watchers.write(cloud.store, "put", "doc0", "a")
        await asyncio.sleep(1)
        assert watchers.received
        await asyncio.sleep(15)
        assert len(await changes.backlogs.statuses()) == 20
        monkeypatch.setattr(backlog, "ACCOUNT_CHANGES_MAX", 0)

    play(story)


def test_emptied_bucket_can_be_deleted_on_full_disks() -> None:
    async def story(cloud: Cloud, watchers: Watchers) -> None:
        await watchers.write(cloud.store, "put", "doc0", "a")
        await asyncio.sleep(1)
        await cloud.cluster.proxies[0].reclaim(0)
        for number in range(4):
            cloud.fill(number, leave_bytes=FULL_RESERVE_BYTES * 4 // 10)
        await watchers.write(cloud.store, "delete", "doc0", "b")
        await cloud.store.delete_container(ACCOUNT, CONTAINER)

    play(story)


def test_change_that_cannot_be_forwarded_is_reported() -> None:
    async def story(cloud: Cloud, watchers: Watchers) -> None:
        for number in range(2):
            stop_forwarding(cloud, number)
        await watchers.write(cloud.store, "put", "doc0", "a")
        await cloud.store.changes.recover()
        assert len(cloud.store.changes.unforwarded_us) == 1
        del cloud.store.changes._enqueue

    play(story)


def test_container_without_consumers_records_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(ChangeRecorder, "record")

    async def story(cloud: Cloud, _: Watchers) -> None:
        await cloud.put("key", b"body")

    play(story)


@pytest.mark.parametrize(
    "seed", [203, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(300, 400))]
)
def test_random_faults_lose_no_change(seed: int) -> None:
    assert run_seed(seed, watched=True).problem == ""
