"""One protocol round: the same call to several replicas until enough respond.

A round contacts the replicas in `first`, and the others after a failure or after `hedge_s`.

It ends when `enough` returns True, when all replicas have responded, or at its timeout. It also
ends shortly after a rejection or once the responses are `usable`, without waiting for silent
replicas. The responses received so far are returned, and late ones are dropped.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from core.env import Buffer
from core.rpc.frame import Frame
from objectd import wire
from store.cluster import Target
from store.majority import Majority

Replies = dict[int, Frame]
Enough = Callable[[Replies], bool]

HEDGE_S = 0.05
SLOW_FOR_S = 3.0
REFUSED_WAIT_S = 0.15  # Time allowed for the other replicas after one has rejected the call.
_REJECTIONS = frozenset({wire.REFUSED, wire.STALE, wire.OLD_RING})


class Round:
    """One request sent to several replicas, with a wait until enough of them respond.

    `replies` maps each replica's position in the replica list to its response.
    """

    __slots__ = (
        "_calls",
        "_future",
        "_loop",
        "_message",
        "_on_enough",
        "_refused_wait_s",
        "_remaining_s",
        "_timer",
        "_uncontacted",
        "_wait_shortened",
        "enough",
        "replies",
        "targets",
        "usable",
    )

    def __init__(
        self,
        targets: Sequence[Target],
        operation: int,
        heads: Callable[[int], bytes],
        *,
        body: Buffer = b"",
        enough: Enough,
        usable: Enough | None = None,
    ) -> None:
        self.targets = targets
        self.usable = usable
        self._message = (operation, heads, body)
        self.enough = enough
        self._loop = asyncio.get_running_loop()
        self._future: asyncio.Future[None] = self._loop.create_future()
        self._calls: list[tuple[Target, int]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._remaining_s = 0.0
        self._refused_wait_s = REFUSED_WAIT_S
        self._wait_shortened = False
        self._on_enough: Callable[[], None] | None = None
        self._uncontacted: list[int] = []
        self.replies: Replies = {}

    async def run(
        self,
        *,
        first: Sequence[int] | None = None,
        hedge_s: float = HEDGE_S,
        timeout_s: float,
        refused_wait_s: float = REFUSED_WAIT_S,
    ) -> Replies:
        """Run the round and return the responses that arrived in time, by position."""
        self.begin(first=first, hedge_s=hedge_s, timeout_s=timeout_s, refused_wait_s=refused_wait_s)
        return await self.end()

    def begin(
        self,
        *,
        first: Sequence[int] | None = None,
        hedge_s: float = HEDGE_S,
        timeout_s: float,
        refused_wait_s: float = REFUSED_WAIT_S,
        immediate: bool = False,
        on_enough: Callable[[], None] | None = None,
    ) -> None:
        """Send the calls.

        `end` returns the responses. With `immediate`, they are sent immediately instead of sharing
        a system call with others from this loop iteration. `on_enough` is called as soon as there
        are enough responses.
        """
        self._on_enough = on_enough
        self._refused_wait_s = refused_wait_s
        positions = range(len(self.targets))
        initial = list(positions) if first is None else list(first)
        self._uncontacted = [position for position in positions if position not in initial]
        if self._uncontacted:
            self._remaining_s = timeout_s - hedge_s
            self._timer = self._loop.call_later(hedge_s, self._hedge)
        else:
            self._timer = self._loop.call_later(timeout_s, self._finish)
        for position in initial:
            self._send(position, immediate=immediate)

    async def end(self) -> Replies:
        """Wait for the round to end and return the responses, by position."""
        try:
            if not self._future.done():
                await self._future
        finally:
            if self._timer is not None:
                self._timer.cancel()
            for target, number in self._calls:
                target.link.abandon(number)
        return self.replies

    @property
    def granted(self) -> list[int]:
        """The positions of the replicas that replied OK."""
        return [position for position, frame in self.replies.items() if frame.status == wire.OK]

    def notify_rest(self) -> None:
        """Queue the message for the replicas not yet contacted, expecting no response."""
        operation, heads, body = self._message
        for position in self._uncontacted:
            target = self.targets[position]
            target.link.notify(operation, target.device, heads(position), body)

    def _send(self, position: int, *, immediate: bool = False) -> None:
        operation, heads, body = self._message
        target = self.targets[position]

        def reply(frame: Frame) -> None:
            self._on_reply(position, frame)

        number = target.link.call(
            operation, target.device, heads(position), body, reply, immediate=immediate
        )
        self._calls.append((target, number))

    def _hedge(self) -> None:
        """Hedge to the remaining replicas, and reuse the timer for the final timeout."""
        self._mark_silent_slow()
        self._timer = self._loop.call_later(self._remaining_s, self._finish)
        self._send_to_rest()

    @property
    def _silent(self) -> list[Target]:
        """Replicas that were contacted and have not responded."""
        excluded = self.replies.keys() | set(self._uncontacted)
        return [target for position, target in enumerate(self.targets) if position not in excluded]

    def _mark_silent_slow(self) -> None:
        now_s = self._loop.time()
        for target in self._silent:
            mark_slow(target, now_s)

    def _send_to_rest(self) -> None:
        uncontacted, self._uncontacted = self._uncontacted, []
        for position in uncontacted:
            self._send(position)

    def _on_reply(self, position: int, frame: Frame) -> None:
        if self._future.done():
            return
        self.replies[position] = frame
        if self.enough(self.replies):
            self._finish()
            if self._on_enough is not None:
                self._on_enough()
            return
        all_responded = len(self.replies) + len(self._uncontacted) == len(self.targets)
        if self._uncontacted and (frame.status != wire.OK or all_responded):
            self._send_to_rest()  # Their responses may arrive synchronously.
        if len(self.replies) == len(self.targets):
            self._finish()
        elif not self._future.done() and (
            frame.status in _REJECTIONS or (self.usable is not None and self.usable(self.replies))
        ):
            self._shorten_wait()

    def _shorten_wait(self) -> None:
        """Shorten the wait for silent replicas, further if they were recently slow."""
        if self._wait_shortened:
            return
        self._wait_shortened = True
        if self._timer is not None:
            self._timer.cancel()
        now_s = self._loop.time()
        slow = all(is_slow(target, now_s) for target in self._silent)
        wait_s = min(HEDGE_S, self._refused_wait_s) if slow else self._refused_wait_s
        self._timer = self._loop.call_later(wait_s, self._abandon_silent)

    def _abandon_silent(self) -> None:
        """Mark the silent replicas as slow and end the round."""
        self._mark_silent_slow()
        self._finish()

    def _finish(self) -> None:
        if not self._future.done():
            self._future.set_result(None)


def preferred_replicas(targets: Sequence[Target], majority: Majority, rotation: int) -> list[int]:
    """Return the positions of a majority to contact first.

    Replicas on this machine come first, and `rotation` spreads the load among equal replicas.
    Recently slow replicas come after the others, and disconnected ones come last.
    """
    total = len(targets)
    order = [(rotation + step) % total for step in range(total)]
    if len(majority.sets) > 1:  # Prefer replicas that belong to both sets.
        order.sort(key=lambda position: not majority.in_all_sets(position))
    now_s = asyncio.get_running_loop().time()
    penalties = [_preference_key(target, now_s) for target in targets]
    if any(penalties):
        order.sort(key=penalties.__getitem__)
    chosen: list[int] = []
    for position in order:
        chosen.append(position)
        if majority.is_met_by(chosen):
            break
    return chosen


def _preference_key(target: Target, now_s: float) -> int:
    """Return a sort key that is 0 for a connected, responsive and local device."""
    link = target.link
    return (0 if link.up else 4) + 2 * is_slow(target, now_s) + (not link.is_local)


def is_slow(target: Target, now_s: float) -> bool:
    """Return True if the device was slow recently."""
    until_s = target.link.slow_until_s.get(target.device)
    return until_s is not None and until_s > now_s


def mark_slow(target: Target, now_s: float) -> None:
    """Mark the device as slow for SLOW_FOR_S."""
    target.link.slow_until_s[target.device] = now_s + SLOW_FOR_S


async def call_each(
    calls: Sequence[tuple[Target, Coroutine[Any, Any, None]]],
    enough: Callable[[], bool],
    timeout_s: float,
) -> None:
    """Run a separate call per device until all finish or `enough` returns True.

    `enough` only ends the wait for slow devices.
    """
    loop = asyncio.get_running_loop()
    tasks = {loop.create_task(call): target for target, call in calls}
    until_s = loop.time() + timeout_s
    prompt = [task for task, target in tasks.items() if not is_slow(target, loop.time())]
    try:
        if prompt:
            await asyncio.wait(prompt, timeout=REFUSED_WAIT_S)
        late = {task for task in tasks if not task.done()}
        for task in late:
            mark_slow(tasks[task], loop.time())
        while late and not enough() and loop.time() < until_s:
            remaining_s = until_s - loop.time()
            _, late = await asyncio.wait(
                late, timeout=remaining_s, return_when=asyncio.FIRST_COMPLETED
            )
        for task in tasks.keys() - late:
            task.result()
    finally:
        for task in tasks:
            task.cancel()
