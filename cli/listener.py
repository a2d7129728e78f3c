"""A socket that listens where `--listen` says, in whichever family that is."""

from __future__ import annotations

import socket

EVERY_ADDRESS = "::"  # those of IPv4 too: the machine's own programs come by 127.0.0.1


def listener_at(host: str, port: int, backlog: int | None = None) -> socket.socket:
    """Raises OSError when the port is taken, or the address is not this machine's."""
    return socket.create_server(
        (host, port),
        family=socket.AF_INET6 if ":" in host else socket.AF_INET,
        backlog=backlog,
        dualstack_ipv6=host == EVERY_ADDRESS and socket.has_dualstack_ipv6(),
    )
