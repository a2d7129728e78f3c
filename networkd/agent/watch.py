"""Kernel notifications about external changes to network state.

An interface that disappears from the host's namespace is recreated immediately. A namespace whose
interfaces, addresses or routes changed is inspected again soon.

Both ends of a veth pair are deleted together, so watching the host's namespace covers all deleted
interfaces. The next full pass finds any changes that were missed because the socket buffer was
full.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from collections.abc import Callable, Iterator

from core.env import Env
from networkd.agent.netns import call_in_namespace

HEAD = struct.Struct("=IHHII")  # Length, type, flags, sequence and port (netlink(7)).
ATTRIBUTE = struct.Struct("=HH")
BODY_BYTES = 16  # ifinfomsg (rtnetlink(7))
DELLINK, IFNAME = 17, 3
LINK_GROUP = 1
# Multicast groups for links, and for IPv4 and IPv6 addresses and routes (RTMGRP_…).
CHANGES = LINK_GROUP | 0x10 | 0x40 | 0x100 | 0x400
ALIGNMENT = 4


def _aligned(length: int) -> int:
    return (length + ALIGNMENT - 1) & ~(ALIGNMENT - 1)


def removed_links(data: bytes) -> Iterator[str]:
    """Yield the interfaces that a netlink datagram reports as removed.

    The removal may be from the namespace or from a bridge.
    """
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
    netlink = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
    netlink.setblocking(False)
    netlink.bind((0, groups))
    return netlink


class ChangeDetector:
    """Detector of any change in a namespace since it was last observed.

    Its methods run in worker threads.
    """

    def __init__(self) -> None:
        self._sockets: dict[str, socket.socket] = {}

    def begin(self, space: str) -> None:
        """Start watching a namespace and discard pending events before an observation.

        The calling thread must be in the namespace.

        Raises:
            OSError: The netlink socket cannot be opened.
        """
        if space not in self._sockets:
            self._sockets[space] = _socket(CHANGES)
        while self.has_changed(space):
            pass

    def has_changed(self, space: str) -> bool:
        """Return True if an event has arrived since `begin` or the previous call."""
        try:
            return space in self._sockets and bool(self._sockets[space].recv(1 << 16))
        except BlockingIOError:
            return False
        except OSError:  # The socket buffer overflowed.
            return True

    def discard_namespace(self, space: str) -> None:
        """Stop watching a deleted namespace."""
        if space in self._sockets:
            self._sockets.pop(space).close()


class LinkWatcher:
    """Watcher that calls `on_removed` with the name of each interface a namespace loses."""

    def __init__(self, env: Env, space: str, on_removed: Callable[[str], None]) -> None:
        self._env = env
        self._space = space
        self._on_removed = on_removed
        self._socket: socket.socket | None = None

    async def ensure(self) -> None:
        """Start listening if the namespace exists and no socket is open yet."""
        if self._socket is None:
            with contextlib.suppress(OSError):
                self._socket = await self._env.offload(
                    lambda: call_in_namespace(self._space, _socket)
                )
                asyncio.get_running_loop().add_reader(self._socket.fileno(), self._read)

    def _read(self) -> None:
        assert self._socket is not None
        with contextlib.suppress(OSError):  # No events are left, or some were lost.
            while data := self._socket.recv(1 << 16):
                for name in removed_links(data):
                    self._on_removed(name)

    def close(self) -> None:
        """Stop listening."""
        if self._socket is not None:
            asyncio.get_running_loop().remove_reader(self._socket.fileno())
            self._socket.close()
            self._socket = None
