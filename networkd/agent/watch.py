"""Hearing from the kernel what others change.

An interface of the host's namespace that has gone is made again at once; a namespace whose interfaces, addresses or routes have changed is
looked at again soon.
Both ends of a pair go together, so the host's namespace tells of all interfaces that go. What is missed (the buffer is full) is found by the
next full round.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from collections.abc import Callable, Iterator

from core.env import Env
from networkd.agent.netns import within

HEAD = struct.Struct("=IHHII")  # length, type, flags, sequence, port (netlink(7))
ATTRIBUTE = struct.Struct("=HH")
BODY_BYTES = 16  # ifinfomsg (rtnetlink(7))
DELLINK, IFNAME = 17, 3
LINK_GROUP = 1
# and those of addresses and routes of both versions (RTMGRP_…)
CHANGES = LINK_GROUP | 0x10 | 0x40 | 0x100 | 0x400
ALIGNMENT = 4


def _aligned(length: int) -> int:
    return (length + ALIGNMENT - 1) & ~(ALIGNMENT - 1)


def removed(data: bytes) -> Iterator[str]:
    """Names of the interfaces that a datagram of the kernel says have gone, from the namespace or from their bridge."""
    at = 0
    while at + HEAD.size <= len(data):
        length, kind, *_ = HEAD.unpack_from(data, at)
        end = at + length
        if length < HEAD.size or end > len(data):
            return
        if kind == DELLINK:
            yield from _names(data[at + HEAD.size + BODY_BYTES : end])
        at += _aligned(length)


def _names(attributes: bytes) -> Iterator[str]:
    at = 0
    while at + ATTRIBUTE.size <= len(attributes):
        length, kind = ATTRIBUTE.unpack_from(attributes, at)
        if length < ATTRIBUTE.size:
            return
        if kind == IFNAME:
            value = attributes[at + ATTRIBUTE.size : at + length]
            yield value.rstrip(b"\0").decode("ascii", "replace")
        at += _aligned(length)


def _socket(groups: int = LINK_GROUP) -> socket.socket:
    made = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
    made.setblocking(False)
    made.bind((0, groups))
    return made


class Changes:
    """Whether something has changed in namespaces since they were looked at, whoever did it. Asked and told in threads."""

    def __init__(self) -> None:
        self._sockets: dict[str, socket.socket] = {}

    def begin(self, space: str) -> None:
        """A namespace, in which this thread is, is about to be looked at. Raises OSError."""
        if space not in self._sockets:
            self._sockets[space] = _socket(CHANGES)
        while self.heard(space):
            pass

    def heard(self, space: str) -> bool:
        """Something has changed since the look began, or since this was asked last."""
        try:
            return space in self._sockets and bool(self._sockets[space].recv(1 << 16))
        except BlockingIOError:
            return False
        except OSError:  # more than there is room for
            return True

    def forget(self, space: str) -> None:
        """A namespace has gone."""
        if space in self._sockets:
            self._sockets.pop(space).close()


class Watch:
    """Calls `gone` with the name of each interface that has gone from a namespace."""

    def __init__(self, env: Env, space: str, gone: Callable[[str], None]) -> None:
        self._env = env
        self._space = space
        self._gone = gone
        self._socket: socket.socket | None = None

    async def ensure(self) -> None:
        """Listen, once the namespace is there."""
        if self._socket is None:
            with contextlib.suppress(OSError):
                self._socket = await self._env.offload(lambda: within(self._space, _socket))
                asyncio.get_running_loop().add_reader(self._socket.fileno(), self._read)

    def _read(self) -> None:
        assert self._socket is not None
        with contextlib.suppress(OSError):  # nothing left, or some were lost
            while data := self._socket.recv(1 << 16):
                for name in removed(data):
                    self._gone(name)

    def close(self) -> None:
        """Listen no more."""
        if self._socket is not None:
            asyncio.get_running_loop().remove_reader(self._socket.fileno())
            self._socket.close()
            self._socket = None
