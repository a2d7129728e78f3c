"""Persistent tap devices, which exist until deleted and which guest runners open."""

from __future__ import annotations

import fcntl
import os
import struct

TUN = "/dev/net/tun"
TUNSETIFF, TUNSETPERSIST = 0x400454CA, 0x400454CB
IFF_TAP, IFF_NO_PI, IFF_VNET_HDR = 0x0002, 0x1000, 0x4000


def open_tap(name: str, flags: int = IFF_TAP | IFF_NO_PI) -> int:
    """Open a tap in the calling thread's namespace and return its file descriptor.

    The caller must close the descriptor.

    Raises:
        OSError: The tap cannot be opened.
    """
    file = os.open(TUN, os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK)
    try:
        fcntl.ioctl(file, TUNSETIFF, struct.pack("16sH22x", name.encode(), flags))
    except OSError:
        os.close(file)
        raise
    return file


def create(name: str) -> None:
    """Create a persistent tap, initially down, in the calling thread's namespace.

    Raises:
        OSError: The tap cannot be created.
    """
    file = open_tap(name, IFF_TAP | IFF_NO_PI | IFF_VNET_HDR)
    try:
        fcntl.ioctl(file, TUNSETPERSIST, 1)
    finally:
        os.close(file)
