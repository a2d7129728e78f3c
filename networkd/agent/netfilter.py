"""Netlink requests to netfilter for the rule generation and tracked connections.

Every function must run in a thread inside the namespace, and may raise OSError. The module works on
raw bytes and starts no processes, because there can be hundreds of thousands of connections.
"""

from __future__ import annotations

import errno
import os
import re
import socket
import struct
from collections.abc import Iterable, Iterator
from itertools import islice

from networkd.plan.flows import ANY_PORT, Flow

NETLINK_NETFILTER = 12
HEAD = struct.Struct("=IHHII")  # Length, type, flags, sequence and port (netlink(7)).
ATTRIBUTE = struct.Struct("=HH")
FAMILY = struct.Struct("=BBH")  # nfgenmsg
NUMBER = struct.Struct("!I")
# Mask for an attribute's type without its flags, and the nested flag.
TYPE_MASK, NESTED = 0x3FFF, 0x8000
REQUEST, ACKNOWLEDGE, DUMP = 1, 4, 0x300
ERROR, DONE = 2, 3
GET_GENERATION, GENERATION_ID = 10 << 8 | 16, 1  # nf_tables.h
GET, DELETE = 1 << 8 | 1, 1 << 8 | 2  # From nfnetlink_conntrack.h, like all constants below.
TUPLE_ORIG, MARK, ZONE, MARK_MASK = 1, 8, 18, 21
MARK_PATTERN = re.compile(re.escape(ATTRIBUTE.pack(8, MARK)) + b"(.{4})", re.DOTALL)
# One direction of an IPv4 connection: source, destination, protocol, and ports if the protocol has
# them.
IPV4_TUPLE = struct.Struct("!12x4s4x4s8xB3x4xH2x4xH")
READ_BYTES = 1 << 18
BATCH = 64  # Messages per send, so that the replies fit in the socket buffer.
PROTOCOL_NAMES = {6: "tcp", 17: "udp", 33: "dccp", 132: "sctp"}
WITH_PORTS = PROTOCOL_NAMES.keys() | {136}


def attribute(kind: int, value: bytes) -> bytes:
    """Encode a netlink attribute with padding."""
    return ATTRIBUTE.pack(ATTRIBUTE.size + len(value), kind) + value + b"\0" * (-len(value) % 4)


def attributes(data: memoryview) -> Iterator[tuple[int, memoryview]]:
    """Yield the type and value of each netlink attribute in a buffer."""
    at = 0
    while at + ATTRIBUTE.size <= len(data):
        length, kind = ATTRIBUTE.unpack_from(data, at)
        if length < ATTRIBUTE.size:
            return
        yield kind & TYPE_MASK, data[at + ATTRIBUTE.size : at + length]
        at += length + (-length % 4)


def _message(kind: int, flags: int, body: bytes, family: int = socket.AF_UNSPEC) -> bytes:
    length = HEAD.size + FAMILY.size + len(body)
    return HEAD.pack(length, kind, REQUEST | flags, 0, 0) + FAMILY.pack(family, 0, 0) + body


def _open_socket() -> socket.socket:
    netlink = socket.socket(
        socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, NETLINK_NETFILTER
    )
    netlink.bind((0, 0))
    return netlink


def _replies(netlink: socket.socket) -> Iterator[memoryview]:
    """Yield the bodies of reply messages until the kernel signals the end."""
    while True:
        data = memoryview(netlink.recv(READ_BYTES))
        at = 0
        while at + HEAD.size <= len(data):
            length, kind, *_ = HEAD.unpack_from(data, at)
            body = data[at + HEAD.size : at + length]
            at += length + (-length % 4)
            if kind in {ERROR, DONE}:
                code = -struct.unpack_from("=i", body)[0] if len(body) >= 4 else 0
                if code:
                    raise OSError(code, os.strerror(code))
                return
            yield body[FAMILY.size :]


def generation() -> int:
    """Return the nftables generation, which every change to the rules increments."""
    with _open_socket() as netlink:
        netlink.send(_message(GET_GENERATION, ACKNOWLEDGE, b""))
        replies = [dict(attributes(body)) for body in _replies(netlink)]
    return int(NUMBER.unpack(replies[0][GENERATION_ID])[0])


def tracked_connections(family: int = socket.AF_UNSPEC) -> Iterator[memoryview]:
    """Yield the raw attributes of each tracked connection."""
    with _open_socket() as netlink:
        netlink.send(_message(GET, DUMP, b"", family))
        yield from _replies(netlink)


def marks() -> set[int]:
    """Return the conntrack marks of all tracked connections.

    The kernel's dump is searched for the mark attribute's byte pattern instead of being parsed. The
    result may therefore contain extra values that no connection has.
    """
    raw_marks: set[bytes] = set()
    with _open_socket() as netlink:
        netlink.send(_message(GET, DUMP, b""))
        while HEAD.unpack_from(data := netlink.recv(READ_BYTES))[1] not in {ERROR, DONE}:
            raw_marks.update(MARK_PATTERN.findall(data))
    return {int(NUMBER.unpack(raw_mark)[0]) for raw_mark in raw_marks}


def delete_by_mark(mark: int, mask: int) -> None:
    """Delete all connections whose masked mark equals `mark`, in one request."""
    assert mark
    assert mask
    body = attribute(MARK, NUMBER.pack(mark)) + attribute(MARK_MASK, NUMBER.pack(mask))
    with _open_socket() as netlink:
        netlink.send(_message(DELETE, ACKNOWLEDGE, body))
        for _ in _replies(netlink):
            pass


def delete_connections(connections: Iterable[memoryview]) -> int:
    """Delete connections from `tracked_connections` and return their number.

    Connections that have already ended are not an error.
    """
    remaining, count = iter(connections), 0
    with _open_socket() as netlink:
        while batch := [_delete_message(connection) for connection in islice(remaining, BATCH)]:
            netlink.send(b"".join(batch))
            for _ in batch:
                try:
                    for _ in _replies(netlink):
                        pass
                except OSError as error:
                    if error.errno != errno.ENOENT:
                        raise
            count += len(batch)
    return count


def _delete_message(connection: memoryview) -> bytes:
    body = b"".join(
        attribute(kind | (NESTED if kind == TUPLE_ORIG else 0), bytes(value))
        for kind, value in attributes(connection)
        if kind in {TUPLE_ORIG, ZONE}
    )
    return _message(DELETE, ACKNOWLEDGE, body, socket.AF_INET)


def decode_flow(connection: memoryview) -> Flow:
    """Decode an IPv4 connection into the plan's `Flow`."""
    source, target, number, _, target_port = IPV4_TUPLE.unpack_from(connection)
    reply_source, reply_target, _, reply_port, _ = IPV4_TUPLE.unpack_from(
        connection, ATTRIBUTE.unpack_from(connection)[0]
    )
    has_ports = number in WITH_PORTS
    return Flow(
        PROTOCOL_NAMES.get(number, str(number)),
        socket.inet_ntoa(source),
        socket.inet_ntoa(target),
        target_port if has_ports else ANY_PORT,
        socket.inet_ntoa(reply_source),
        reply_port if has_ports else ANY_PORT,
        socket.inet_ntoa(reply_target),
    )
