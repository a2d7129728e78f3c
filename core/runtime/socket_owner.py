"""The check of the user behind a Unix socket."""

from __future__ import annotations

import asyncio
import socket
import struct

CREDENTIALS = struct.Struct("iII")  # The PID, user and group of `SO_PEERCRED`.


def check_listener(writer: asyncio.StreamWriter, user: int) -> None:
    """Raise PermissionError unless `user` has created the Unix socket behind a connection.

    A compromised process could replace its socket with a link, to make root connect elsewhere.
    """
    connection = writer.get_extra_info("socket")
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS.size)
    if (listener := CREDENTIALS.unpack(credentials)[1]) != user:
        raise PermissionError(f"the socket belongs to user {listener} instead of user {user}")
