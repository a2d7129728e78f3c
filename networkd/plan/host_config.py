"""What a host is told by its operator, as the plan needs it. Pure."""

from __future__ import annotations

import msgspec

TUNNEL_PORT = 4789  # RFC 7348
TRACKED_MAX = 1 << 18  # connections that a kernel tracks, where it does not say


class HostConfig(msgspec.Struct, frozen=True):
    """A host's own facts. `bridges`: physical networks that an existing bridge of the machine carries.

    Every other physical network ends in the machine itself, which then holds the gateway's address, and with `nat` lets guests out to the
    world with its own. `name_servers`: who is asked for the world's names. `closed`: first and last of
    TCP ports of the machine that guests have no business with.
    """

    host_space: str
    tunnel_address: str = ""  # no tunnels when empty
    tunnel_device: str = ""
    tunnel_port: int = TUNNEL_PORT
    tunnel_mtu: int = 0  # of packets between hosts; 0 for what their interfaces say
    bridges: dict[str, str] = {}
    nat: bool = False
    name_servers: tuple[str, ...] = ()
    closed: tuple[tuple[int, int], ...] = ()
    tracked_max: int = TRACKED_MAX
