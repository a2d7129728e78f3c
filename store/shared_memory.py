"""Shared memory from which local objectds read stripes.

This takes one copy, instead of a copy into and out of a socket for each replica. A buffer is reused
only after every objectd that was given it has responded. After a timeout or lost connection, one
may still be writing from it to disk, so the buffer is abandoned. Idle buffers are returned to the
system.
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

SHARED_BYTES_MIN = 128 * 1024  # Below this size a socket is cheaper.
BUFFERS_MAX = 16  # Concurrent stripes. Further ones use sockets, which apply backpressure.
IDLE_S = 5.0


class SharedBuffer:
    """One stripe in shared memory, valid until `end` is called."""

    def __init__(self, pool: SharedBufferPool, memory: SharedMemory, put: wire.PutBlob) -> None:
        self._pool = pool
        self._memory = memory
        self.head = wire.encode(msgspec.structs.replace(put, memory=memory.handle))
        self._readers = 0

    async def send_put(
        self, link: Link, device: int, operation: int = wire.PUT_BLOB
    ) -> Frame | None:
        """Request that a device store the stripe from shared memory, and return the response.

        Return None if the device cannot read shared memory. The caller must then send the stripe
        over the socket.
        """
        if not self._pool.can_share_with(link):
            return None
        self._readers += 1  # Never decremented if no response arrives.
        frame = await link.request(operation, device, self.head)
        if frame.status != LOST:
            self._readers -= 1
        if frame.status == wire.NO_SHARED_MEMORY:
            self._pool.unsupported.add(link.address)
            return None
        return frame

    def end(self) -> None:
        """Return the buffer to the pool. It will not be sent to any further device."""
        self._pool.release(self._memory, unused=not self._readers)


class SharedBufferPool:
    """The pool of shared memory buffers of one process."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._free: list[SharedMemory] = []
        self._in_use = 0
        self._recently_used = False  # Whether a buffer was used since the last idle check.
        self._timer: asyncio.TimerHandle | None = None
        # Addresses of objectds that cannot access the shared memory.
        self.unsupported: set[str] = set()

    @property
    def buffer_count(self) -> int:
        """Number of stripe buffers, in use or free."""
        return self._in_use + len(self._free)

    def can_share_with(self, link: Link) -> bool:
        """Return True if the link's peer is expected to have access to shared memory."""
        return link.is_local and link.up and link.address not in self.unsupported

    def acquire(
        self, put: wire.PutBlob, stripe: bytes, links: Iterable[Link]
    ) -> SharedBuffer | None:
        """Copy a stripe into shared memory for replicas that all receive `put`.

        Return None if the stripe is small, no link can read shared memory, or no buffer is
        available.
        """
        if len(stripe) < SHARED_BYTES_MIN or self._in_use >= BUFFERS_MAX:
            return None
        if not any(self.can_share_with(link) for link in links):
            return None
        memory = self._free.pop() if self._free else self._env.share_memory(STRIPE_BYTES)
        if memory is None:
            return None
        memory.put(stripe)
        self._in_use += 1
        self._recently_used = True
        return SharedBuffer(self, memory, put)

    def release(self, memory: SharedMemory, *, unused: bool) -> None:
        """Take a buffer back for reuse, or abandon it if an objectd may still be reading it."""
        self._in_use -= 1
        if not unused:
            memory.close(unused=False)
            return
        self._free.append(memory)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(IDLE_S, self._free_if_idle)

    def _free_if_idle(self) -> None:
        self._timer = None
        if self._recently_used:
            self._recently_used = False
            self._timer = asyncio.get_running_loop().call_later(IDLE_S, self._free_if_idle)
        else:
            self.close()

    def close(self) -> None:
        """Release all free buffers."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        while self._free:
            self._free.pop().close(unused=True)
