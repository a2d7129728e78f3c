"""Tracked connections end with what made them possible: those of guests' ports that have gone, and those that a router translates no longer.

They end beside the agent's rounds, which do not wait for them: there may be as many as the kernel tracks. What cannot be ended is
told as a fault and tried again in the next round.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from socket import AF_INET

from core.env import Env
from networkd.agent import netfilter
from networkd.agent.netns import path_of, within
from networkd.contract import Router
from networkd.plan.conntrack_limits import BEGAN, SPOKEN_TO
from networkd.plan.flows import Translations

Work = Callable[[], object]  # in a thread that is in the namespace
Done = Callable[[], None]


def end_stale(router: Router, left: frozenset[str]) -> int:
    """End what a router would not translate so today, and what was of addresses that somebody has left; how many. Raises OSError."""
    allow = Translations(router, left).allow
    return netfilter.end(
        one for one in netfilter.tracked(AF_INET) if not allow(netfilter.flow(one))
    )


def end_owned(numbers: set[int]) -> None:
    """End all connections of the ports that marks know by these numbers. Raises OSError."""
    for number in sorted(numbers):
        netfilter.end_marked(number << 16, BEGAN)
        netfilter.end_marked(number, SPOKEN_TO)


def end_others(owners: set[int]) -> None:
    """End all connections of ports that are not among these. Raises OSError."""
    found = netfilter.marks()
    end_owned({half for one in found for half in halves(one)} - owners)


def halves(mark: int) -> set[int]:
    """The numbers of the ports in a connection's mark."""
    return {(mark & BEGAN) >> 16, mark & SPOKEN_TO} - {0}


class Flows:
    """Those of one host."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._translated: dict[str, Router] = {}  # as the connections of each namespace are
        # whose connections may be there, by namespace: (address, port) behind routers; ports with their numbers
        self._held: dict[str, set[tuple[str, str]]] = {}
        self._owned: dict[str, set[tuple[str, int]]] = {}
        self._due: dict[str, tuple[str, Work, Done]] = {}
        self._running: dict[str, asyncio.Task[None]] = {}
        self._one = asyncio.Lock()  # at a time: the rounds need threads too
        self._failed: dict[str, tuple[str, str]] = {}

    @property
    def faults(self) -> dict[str, str]:
        """Why connections could not be ended, by what they concern."""
        return dict(self._failed.values())

    def own(self, space: str, owners: dict[str, int]) -> None:
        """Only these ports are there now, by their numbers. What others had before this agent began is looked for once."""
        now, held = set(owners.items()), self._owned.get(space)
        if held is None:
            work, done = partial(end_others, set(owners.values())), self._owned.__setitem__
            self._start(space, space, work, partial(done, space, now))
            return
        held |= now
        if gone := held - now:
            numbers = {number for _, number in gone}
            self._start(
                space, space, partial(end_owned, numbers), partial(held.difference_update, gone)
            )

    def translate(self, space: str, router: Router, holders: Iterable[tuple[str, str]]) -> None:
        """A router translates so now, and these (address, port) are behind it."""
        now, held = set(holders), self._held.setdefault(space, set())
        held |= now
        gone = held - now
        if gone or self._translated.get(space) != router:

            def done() -> None:
                self._translated[space] = router
                held.difference_update(gone)

            left = frozenset(address for address, _ in gone)
            self._start(space, router.id, partial(end_stale, router, left), done)

    def forget(self, space: str) -> None:
        """A namespace has gone, and its connections with it."""
        for kept in (self._translated, self._held, self._owned, self._due, self._failed):
            kept.pop(space, None)

    def _start(self, space: str, concerns: str, work: Work, done: Done) -> None:
        """One after another in each namespace; of those that wait only the last one counts, which knows all that the others did."""
        self._due[space] = concerns, work, done
        if space not in self._running:
            task = asyncio.create_task(self._run(space))
            self._running[space] = task
            task.add_done_callback(lambda _: self._running.pop(space))

    async def _run(self, space: str) -> None:
        while due := self._due.pop(space, None):
            concerns, work, done = due
            try:
                async with self._one:
                    await self._env.offload(partial(within, space, work))
            except OSError as error:
                if path_of(space).exists():
                    self._failed[space] = concerns, f"connections could not be ended: {error}"
            else:
                self._failed.pop(space, None)
                done()
