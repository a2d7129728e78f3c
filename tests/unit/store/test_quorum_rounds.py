"""Tests of quorum rounds: minimal fan-out, hedging and cleanup of open calls."""

from __future__ import annotations

import asyncio
from typing import Any

from core.rpc.frame import Frame
from core.rpc.link import LOST
from objectd import wire
from store.cluster import Target
from store.majority import simple_majority
from store.round import SLOW_FOR_S, Round, preferred_replicas
from tests.support.virtual_time import World, run


class FakeLink:
    """Fake link that replies after a delay, immediately or never."""

    def __init__(self, loop: asyncio.AbstractEventLoop, delay_s: float | None, status: int) -> None:
        self.loop = loop
        self.delay_s = delay_s
        self.status = status
        self.up = status != LOST
        self.is_local = False
        self.asked_at: list[float] = []
        self.open: set[int] = set()
        self.notified: list[bytes] = []
        self.immediate = 0
        self.slow_until_s: dict[int, float] = {}

    def call(
        self, operation: int, device: int, head: bytes, body: Any, reply: Any, *, immediate: bool
    ) -> int:
        self.immediate += immediate
        number = len(self.asked_at)
        self.asked_at.append(self.loop.time())
        frame = Frame(number, operation, self.status, device, 0, head, b"")
        if self.delay_s == 0:
            reply(frame)
        else:
            self.open.add(number)
            if self.delay_s is not None:
                self.loop.call_later(self.delay_s, self._answer, number, frame, reply)
        return number

    def _answer(self, number: int, frame: Frame, reply: Any) -> None:
        if number in self.open:
            self.open.discard(number)
            reply(frame)

    def notify(self, operation: int, device: int, head: bytes, body: Any) -> None:
        del operation, device, body
        self.notified.append(head)

    def abandon(self, number: int) -> None:
        self.open.discard(number)


def run_round(behaviours: list[tuple[float | None, int]], **options: Any):
    """Run a round over replicas with these (delay, status) pairs.

    Returns:
        The replies, the times at which each link was called, and the total duration.
    """

    async def scenario(world: World):
        links = [FakeLink(world.loop, *behaviour) for behaviour in behaviours]
        targets: Any = [Target(n, link, link) for n, link in enumerate(links)]  # type: ignore[arg-type]
        started_s = world.loop.time()
        replies = await Round(
            targets, 1, lambda position: b"%d" % position, enough=simple_majority(3).granted
        ).run(timeout_s=3.0, **options)
        await asyncio.sleep(0)
        call_times = [[round(at - started_s, 4) for at in link.asked_at] for link in links]
        assert all(not link.open for link in links), "a call was left open"
        return replies, call_times, round(world.loop.time() - started_s, 4)

    return run(scenario)


OK, FAILED = wire.OK, wire.FAILED


def test_only_first_replicas_are_called_if_they_reply() -> None:
    replies, call_times, took_s = run_round([(0.01, OK), (0.01, OK), (0.01, OK)], first=[0, 1])
    assert sorted(replies) == [0, 1]
    assert call_times == [[0.0], [0.0], []]
    assert took_s == 0.01


def test_other_replicas_are_called_after_the_hedge_delay() -> None:
    """An unresponsive replica costs the hedge delay, not the full timeout."""
    replies, call_times, took_s = run_round(
        [(None, OK), (0.01, OK), (0.01, OK)], first=[0, 1], hedge_s=0.05
    )
    assert sorted(replies) == [1, 2]
    assert call_times[2] == [0.05]
    assert took_s == 0.06


def test_other_replicas_are_called_immediately_after_a_failure() -> None:
    """A known failure needs no hedge delay."""
    for delay in (0, 0.01):
        _, call_times, took_s = run_round([(delay, FAILED), (0.01, OK), (0.01, OK)], first=[0, 1])
        assert call_times[2] == [delay]
        assert took_s == round(delay + 0.01, 4)


def test_round_ends_when_all_replicas_have_replied() -> None:
    """No further reply could change the outcome."""
    replies, _, took_s = run_round([(0.01, FAILED), (0.02, FAILED), (0.03, OK)])
    assert sorted(replies) == [0, 1, 2]
    assert took_s == 0.03


def test_round_ends_at_its_timeout_with_partial_replies() -> None:
    """Outstanding calls are cancelled, so late replies are dropped."""
    replies, _, took_s = run_round([(None, OK), (None, OK), (0.5, OK)])
    assert sorted(replies) == [2]
    assert took_s == 3.0


def test_round_ends_immediately_if_all_links_are_down() -> None:
    """The client gets its 503 without waiting."""
    replies, _, took_s = run_round([(0, LOST)] * 3, first=[0, 1])
    assert [frame.status for frame in replies.values()] == [LOST] * 3
    assert took_s == 0


def test_connected_replicas_are_preferred_in_rotation() -> None:
    """Rotation spreads the load. A disconnected replica is used only if too few are up."""

    async def scenario(world: World) -> None:
        def targets(*up: bool) -> Any:
            links = [FakeLink(world.loop, 0, OK if is_up else LOST) for is_up in up]
            return [Target(n, link, link) for n, link in enumerate(links)]  # type: ignore[arg-type]

        assert [
            preferred_replicas(targets(True, True, True), simple_majority(3), turn)
            for turn in range(3)
        ] == [
            [0, 1],
            [1, 2],
            [2, 0],
        ]
        assert preferred_replicas(targets(False, True, True), simple_majority(3), 0) == [1, 2]
        assert preferred_replicas(targets(False, False, True), simple_majority(3), 0) == [2, 0]
        assert len(preferred_replicas(targets(False, False, False), simple_majority(3), 1)) == 2

    run(scenario)


def test_slow_replicas_are_temporarily_called_last() -> None:
    """A slow replica costs one hedge delay, not one per round. It is retried later."""

    async def scenario(world: World) -> None:
        links = [FakeLink(world.loop, None if n == 0 else 0.001, OK) for n in range(3)]
        targets: Any = [Target(n, link, link) for n, link in enumerate(links)]  # type: ignore[arg-type]
        for expected_s in (0.051, 0.001):
            started_s = world.loop.time()
            first = preferred_replicas(targets, simple_majority(3), 0)
            await Round(targets, 1, lambda _: b"", enough=simple_majority(3).granted).run(
                first=first, timeout_s=3.0
            )
            assert round(world.loop.time() - started_s, 4) == expected_s
        assert preferred_replicas(targets, simple_majority(3), 0) == [1, 2]
        await asyncio.sleep(SLOW_FOR_S)
        assert preferred_replicas(targets, simple_majority(3), 0) == [0, 1]

    run(scenario)


def test_uncalled_replicas_can_be_notified_afterwards() -> None:
    """Each is notified once with its own header.

    Urgent calls are not batched, and completion is reported immediately.
    """

    async def scenario(world: World) -> list[FakeLink]:
        links = [FakeLink(world.loop, 0.01, OK) for _ in range(3)]
        targets: Any = [Target(n, link, link) for n, link in enumerate(links)]  # type: ignore[arg-type]
        quorum_round = Round(
            targets, 1, lambda position: b"%d" % position, enough=simple_majority(3).granted
        )
        done: list[int] = []
        quorum_round.begin(
            first=[0, 2],
            timeout_s=3.0,
            immediate=True,
            on_enough=lambda: done.append(len(quorum_round.replies)),
        )
        await quorum_round.end()
        assert done == [2]
        quorum_round.notify_rest()
        return links

    links = run(scenario)
    assert [link.notified for link in links] == [[], [b"1"], []]
    assert [link.immediate for link in links] == [1, 0, 1]
