"""The host configuration that results from the `[network]` settings and this machine's state."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable
from ipaddress import ip_address
from pathlib import Path

import msgspec

from core.installation import Config, Installation
from core.node_ports import OFFSET_MAX
from core.settings.network import NetworkSettings
from networkd.plan.host_config import CONNTRACK_MAX, HostConfig

VOLUMES_PORT = "block/port"  # Written by blockd, which starts before this agent.
PORT_MAX = 65_535
RESOLVERS = (Path("/etc/resolv.conf"), Path("/run/systemd/resolve/resolv.conf"))
NAME_SERVER = re.compile(r"^nameserver\s+(\d+\.\d+\.\d+\.\d+)\s*$", re.MULTILINE)
CONNTRACK_MAX_FILE = Path("/proc/sys/net/netfilter/nf_conntrack_max")


def name_servers(files: Iterable[Path] = RESOLVERS) -> tuple[str, ...]:
    """Return the machine's name servers, from the first file with non-loopback ones."""
    for path in files:
        with contextlib.suppress(OSError):
            addresses = NAME_SERVER.findall(path.read_text())
            if remote := [address for address in addresses if not ip_address(address).is_loopback]:
                return tuple(remote)
    return ()


def with_current_name_servers(
    host_config: HostConfig, settings: NetworkSettings, files: Iterable[Path] = RESOLVERS
) -> HostConfig:
    """Return the host configuration updated with the machine's current name servers.

    These change often on a portable machine.
    """
    if not settings.nat or settings.name_servers:
        return host_config
    return msgspec.structs.replace(
        host_config, name_servers=name_servers(files) or host_config.name_servers
    )


def tunnel_address(settings: NetworkSettings, config: Config) -> str:
    """Return the address at which other hosts reach this host's tunnels, or ""."""
    if settings.tunnel_address or not config.cluster_listen:
        return settings.tunnel_address
    host = config.cluster_listen.rpartition(":")[0].strip("[]")
    try:
        address = ip_address(host)
    except ValueError:
        return ""
    return "" if address.is_unspecified or address.is_loopback else str(address)


def internal_port_ranges(installation: Installation, config: Config) -> tuple[tuple[int, int], ...]:
    """Return the (first, last) ranges of TCP ports that node daemons use among themselves.

    They cover noded's port, the ports above it (see `core.node_ports`) and the block
    daemon's NBD port. The API and object store ports are always public and are excluded.
    """
    internal_ports: set[int] = set()
    if config.cluster_listen is not None:
        first = int(config.cluster_listen.rpartition(":")[2])
        internal_ports |= set(range(first, min(first + OFFSET_MAX, PORT_MAX) + 1))
    with contextlib.suppress(FileNotFoundError):
        internal_ports.add(int((installation.data / VOLUMES_PORT).read_text()))
    internal_ports -= {config.api_port, config.object_port}
    ends = sorted(port for port in internal_ports if port + 1 not in internal_ports)
    starts = sorted(port for port in internal_ports if port - 1 not in internal_ports)
    return tuple(zip(starts, ends, strict=True))


def conntrack_max() -> int:
    """Return the maximum number of connections that the kernel tracks."""
    try:
        return int(CONNTRACK_MAX_FILE.read_text())
    except OSError:  # The kernel only starts tracking once a rule requires it.
        return default_conntrack_max(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"))


def default_conntrack_max(memory_bytes: int) -> int:
    """Return the kernel's default conntrack limit (see nf_conntrack_init_start)."""
    if memory_bytes > 4 << 30:
        return CONNTRACK_MAX
    return 1 << 16 if memory_bytes > 1 << 30 else max(memory_bytes >> 17, 1024)


def build_host_config(
    settings: NetworkSettings,
    config: Config,
    host_space: str,
    closed_ports: tuple[tuple[int, int], ...] = (),
) -> HostConfig:
    """Return the host configuration that the planner needs."""
    return HostConfig(
        host_space,
        tunnel_address=tunnel_address(settings, config),
        tunnel_device=settings.tunnel_device,
        tunnel_port=settings.tunnel_port,
        tunnel_mtu=settings.tunnel_mtu,
        bridges=settings.bridges,
        nat=settings.nat,
        name_servers=(settings.name_servers or name_servers()) if settings.nat else (),
        closed_ports=closed_ports,
        conntrack_max=conntrack_max(),
    )
