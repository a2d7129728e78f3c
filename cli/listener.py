"""Listening sockets for `--listen` addresses, in IPv4 or IPv6."""

from __future__ import annotations

import socket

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
