"""Stripes that objectds of this machine read from our memory: one copy, instead of one into and one out of a socket for each replica.

Memory is used again only when everybody who was shown it has answered. After silence or a lost connection somebody may still
be writing from it to his disk: then it is given up. What nobody has needed for a while goes back to the system.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

import msgspec

from core.env import Env, SharedMemory
from core.limits import STRIPE_BYTES
from core.rpc.frame import Frame
from core.rpc.link import LOST, Link
from objectd import wire

LENT_BYTES_MIN = 128 * 1024  # below this a socket costs less
LOANS_MAX = 16  # stripes at a time; others go through sockets, which make a writer wait
IDLE_S = 5.0


class SharedBuffer:
    """One stripe in shared memory, until `end`."""

    def __init__(self, loans: Loans, memory: SharedMemory, put: wire.PutBlob) -> None:
        self._loans = loans
        self._memory = memory
        self.head = wire.encode(msgspec.structs.replace(put, memory=memory.handle))
        self._readers = 0

    async def ask(self, link: Link, device: int) -> Frame | None:
        """Have a device take the stripe; None when it has to be sent."""
        if not self._loans.reach(link):
            return None
        self._readers += 1  # for ever, if no answer comes
        frame = await link.ask(wire.PUT_BLOB, device, self.head)
        if frame.status != LOST:
            self._readers -= 1
        if frame.status == wire.UNSEEN:
            self._loans.blind.add(link.address)
            return None
        return frame

    def end(self) -> None:
        """Nobody will be asked any more."""
        self._loans.take_back(self._memory, unused=not self._readers)


class Loans:
    """The shared memory of one process."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._free: list[SharedMemory] = []
        self._lent = 0
        self._wanted = False  # since the last look
        self._timer: asyncio.TimerHandle | None = None
        self.blind: set[str] = set()  # addresses of objectds that cannot see it

    @property
    def held(self) -> int:
        """How many stripes there is memory for, lent or free."""
        return self._lent + len(self._free)

    def reach(self, link: Link) -> bool:
        """Whoever is at the other end can read it, as far as we know."""
        return link.near and link.up and link.address not in self.blind

    def lend(self, put: wire.PutBlob, stripe: bytes, links: Iterable[Link]) -> SharedBuffer | None:
        """A stripe whose replicas all get `put`; None when it is small, nobody at these links can read it, or there is no memory."""
        if len(stripe) < LENT_BYTES_MIN or self._lent >= LOANS_MAX:
            return None
        if not any(self.reach(link) for link in links):
            return None
        memory = self._free.pop() if self._free else self._env.share_memory(STRIPE_BYTES)
        if memory is None:
            return None
        memory.put(stripe)
        self._lent += 1
        self._wanted = True
        return SharedBuffer(self, memory, put)

    def take_back(self, memory: SharedMemory, *, unused: bool) -> None:
        """Memory of a loan that has ended."""
        self._lent -= 1
        if not unused:
            memory.close(unused=False)
            return
        self._free.append(memory)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(IDLE_S, self._look)

    def _look(self) -> None:
        self._timer = None
        if self._wanted:
            self._wanted = False
            self._timer = asyncio.get_running_loop().call_later(IDLE_S, self._look)
        else:
            self.close()

    def close(self) -> None:
        """Give back what is free."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        while self._free:
            self._free.pop().close(unused=True)
