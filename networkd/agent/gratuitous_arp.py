"""Gratuitous ARP (RFC 5227 section 3), so that neighbours learn of moved addresses."""

from __future__ import annotations

import contextlib
import fcntl
import socket
import struct
from collections.abc import Iterable

ETHERTYPE_ARP = 0x0806
SIOCGIFHWADDR = 0x8927
BROADCAST = b"\xff" * 6
REQUEST, REPLY = 1, 2


def frame(mac: bytes, address: str, operation: int) -> bytes:
    """Build an ARP frame that announces an IPv4 address."""
    packed_address = socket.inet_aton(address)
    head = BROADCAST + mac + struct.pack("!H", ETHERTYPE_ARP)
    return (
        head
        + struct.pack("!HHBBH", 1, 0x0800, 6, 4, operation)
        + mac
        + packed_address
        + BROADCAST
        + packed_address
    )


def send_all(announced: Iterable[tuple[str, str]]) -> None:
    """Announce each (interface, address) pair."""
    for link, address in announced:
        send(link, address)


def send(link: str, address: str) -> None:
    """Announce an address as both an ARP request and a reply, ignoring errors.

    The interface must be in the calling thread's namespace. If the address has left that namespace,
    nothing is sent, because the announcement would divert the traffic of its new holder.
    """
    with (
        contextlib.suppress(OSError),
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe,
        socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETHERTYPE_ARP)) as sender,
    ):
        probe.bind((address, 0))
        sender.bind((link, 0))
        ifreq = fcntl.ioctl(sender.fileno(), SIOCGIFHWADDR, struct.pack("16s16x", link.encode()))
        for operation in (REQUEST, REPLY):
            sender.send(frame(ifreq[18:24], address, operation))
