"""Listening sockets for `--listen` addresses, in IPv4 or IPv6, and for Unix socket paths."""

from __future__ import annotations

import os
import socket
from pathlib import Path

ANY_ADDRESS = "::"  # Also accepts IPv4, because local programs connect to 127.0.0.1.


def listener_at(host: str, port: int, backlog: int | None = None) -> socket.socket:
    """Create a listening socket.

    Raises:
        OSError: The port is in use or the address is not on this machine.
    """
    return socket.create_server(
        (host, port),
        family=socket.AF_INET6 if ":" in host else socket.AF_INET,
        backlog=backlog,
        dualstack_ipv6=host == ANY_ADDRESS and socket.has_dualstack_ipv6(),
    )


def unix_listener_at(path: Path, backlog: int) -> socket.socket:
    """Create a listening Unix socket at a path of any length, replacing a stale socket file."""
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    directory_fd = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    try:
        listener.bind(f"/proc/self/fd/{directory_fd}/{path.name}")
    finally:
        os.close(directory_fd)
    listener.listen(backlog)
    return listener
