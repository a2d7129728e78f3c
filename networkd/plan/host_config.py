"""The operator's configuration of a host, in the form that the planner needs. Pure."""

from __future__ import annotations

import msgspec

from core.settings.network import TUNNEL_PORT

CONNTRACK_MAX = 1 << 18  # Size of the conntrack table if the kernel does not report it.


class HostConfig(msgspec.Struct, frozen=True):
    """The local configuration of a host.

    `bridges` maps physical networks to existing Linux bridges. Any other physical network is
    connected to the machine's root network namespace, which holds the network's gateway address.
    With `nat`, the machine also masquerades that network's outbound traffic.

    `name_servers` are the upstream DNS servers. `closed_ports` lists the TCP port ranges of the
    machine that guests must not reach.
    """

    host_space: str
    tunnel_address: str = ""  # Empty to disable tunnels.
    tunnel_device: str = ""
    tunnel_port: int = TUNNEL_PORT
    tunnel_mtu: int = 0  # MTU between hosts, or 0 to use that of their interfaces.
    bridges: dict[str, str] = {}
    nat: bool = False
    name_servers: tuple[str, ...] = ()
    closed_ports: tuple[tuple[int, int], ...] = ()
    conntrack_max: int = CONNTRACK_MAX
