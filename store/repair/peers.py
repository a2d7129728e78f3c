"""Calls of background work: patient, and clear about who did not answer.

A device that hangs keeps its connections, and work on many partitions would wait for it at each of them. So who has let us wait in
vain is asked again only now and then, and not for long, until it answers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from core.ballot import is_had_by_all
from core.env import Buffer
from core.errors import Unavailable
from core.rpc.frame import Frame
from core.rpc.link import Link
from objectd import wire
from store.cluster import Target

TIMEOUT_S = 10.0
AGAIN_S = 1.0  # for a device that has not answered before


async def reach(link: Link, operation: int, device: int, head: bytes, body: Buffer = b"") -> Frame:
    """The answer, whatever it is. Raises Unavailable when none comes in time."""
    loop = asyncio.get_running_loop()
    until_s = link.silent_until_s.get(device)
    if until_s is None or until_s <= loop.time():
        try:
            async with asyncio.timeout(TIMEOUT_S if until_s is None else AGAIN_S):
                return await link.ask(operation, device, head, body)
        except TimeoutError:
            link.silent_until_s[device] = loop.time() + TIMEOUT_S
    raise Unavailable("NoAnswer", f"device {device} does not answer")


async def ask(link: Link, operation: int, device: int, head: bytes) -> bytes | memoryview:
    """The body of the answer. Raises Unavailable when there is none or it is not OK."""
    return (await answer(link, operation, device, head)).body


async def answer(link: Link, operation: int, device: int, head: bytes) -> Frame:
    """The whole answer. Raises Unavailable when there is none or it is not OK."""
    frame = await reach(link, operation, device, head)
    if frame.status not in {wire.OK, wire.STALE}:
        raise Unavailable("NoAnswer", f"device {device} answers {frame.status}")
    return frame


def newest_known(floors: Iterable[bytes]) -> bytes:
    """The newest of a range's floors that every replica has had; empty when none of these is one."""
    return max(filter(is_had_by_all, floors), default=b"")


async def share_generation(device: Target, source: Target) -> None:
    """Let a source begin the sweep that a device is in already, which refuses what was read before that.

    A sweep that was cut off while it began goes on only once every device is there; copies must not wait for that.
    Raises Unavailable.
    """
    state = wire.decode_generation(await _head(device, wire.GENERATION, b""))
    if state.number:
        await _head(source, wire.BEGIN_SWEEP, wire.encode(wire.SweepCall(state.number)))


async def _head(target: Target, operation: int, head: bytes) -> bytes | memoryview:
    return (await answer(target.link, operation, target.device, head)).head
