"""`DATA/network.json`: what one host's networks are connected to. Without the file everything stays on this machine.

    {"tunnel_address": "192.0.2.11", "tunnel_device": "eth1", "bridges": {"public": "br-ex"}, "nat": true}

`tunnel_address` is where other hosts reach this one's VXLAN tunnels; without it the address of `cluster_listen` is taken, if it
is one. `tunnel_mtu` is for ways between hosts that carry less than their interfaces say. Tunnels are not encrypted: they belong on a network that only hosts can reach. `bridges` names a bridge of
the machine for each physical network that leaves it; a network without one ends in the machine, which holds its gateway address.
With `nat` (`ringstack nat on`) the machine lets guests of such networks out to the world, and the names of the world are asked of
`name_servers`, or else of the machine's own.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable
from ipaddress import ip_address
from pathlib import Path
from typing import Annotated

import msgspec

from core.errors import Corrupt
from core.installation import Config, Installation
from core.real import write_durably
from networkd.plan import values
from networkd.plan.host_config import TRACKED_MAX, TUNNEL_PORT, HostConfig

FILE = "network.json"
VOLUMES_PORT = "block/port"  # written by blockd, which serves before this agent starts
NODE_PORTS = 128  # above noded's, one for each objectd
PORT_MAX = 65_535
RESOLVERS = (Path("/etc/resolv.conf"), Path("/run/systemd/resolve/resolv.conf"))
NAME_SERVER = re.compile(r"^nameserver\s+(\d+\.\d+\.\d+\.\d+)\s*$", re.MULTILINE)
TRACKED_MAX_FILE = Path("/proc/sys/net/netfilter/nf_conntrack_max")


class Settings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The file."""

    tunnel_address: str = ""
    tunnel_device: str = ""
    tunnel_port: int = TUNNEL_PORT
    tunnel_mtu: Annotated[int, msgspec.Meta(ge=0, le=65_535)] = 0
    bridges: dict[str, str] = {}
    nat: bool = False
    name_servers: tuple[str, ...] = ()


def load(data: Path) -> Settings:
    """Read the file. Raises Corrupt."""
    path = data / FILE
    try:
        found = msgspec.json.decode(path.read_bytes(), type=Settings)
        for one in (found.tunnel_device, *found.bridges.values()):
            if one:
                values.device(one)
        for one in (found.tunnel_address, *found.name_servers):
            if one:
                values.address(one)
    except FileNotFoundError:
        return Settings()
    except (msgspec.MsgspecError, ValueError) as error:
        raise Corrupt("BadFile", f"{path}: {error}") from None
    return found


def save(data: Path, settings: Settings) -> None:
    """Write the file; the agent reads it when it starts."""
    write_durably(data / FILE, msgspec.json.format(msgspec.json.encode(settings)))


def name_servers(files: Iterable[Path] = RESOLVERS) -> tuple[str, ...]:
    """The machine's own, from the first file that names any which are elsewhere."""
    for path in files:
        with contextlib.suppress(OSError):
            named = NAME_SERVER.findall(path.read_text())
            if found := [one for one in named if not ip_address(one).is_loopback]:
                return tuple(found)
    return ()


def follow_names(
    ground: HostConfig, settings: Settings, files: Iterable[Path] = RESOLVERS
) -> HostConfig:
    """The same with the name servers that the machine has now: one that is carried about meets others every day."""
    if not settings.nat or settings.name_servers:
        return ground
    return msgspec.structs.replace(ground, name_servers=name_servers(files) or ground.name_servers)


def tunnel_address(settings: Settings, config: Config) -> str:
    """Where other hosts reach this one's tunnels; empty when nowhere."""
    if settings.tunnel_address or not config.cluster_listen:
        return settings.tunnel_address
    host = config.cluster_listen.rpartition(":")[0].strip("[]")
    try:
        found = ip_address(host)
    except ValueError:
        return ""
    return "" if found.is_unspecified or found.is_loopback else str(found)


def closed(installation: Installation, config: Config) -> tuple[tuple[int, int], ...]:
    """Ports at which daemons of nodes speak with one another: noded's, those above it (`ring.new_devices`), and that of volumes.

    The API's and the object store's are public wherever they are.
    """
    found: set[int] = set()
    if config.cluster_listen is not None:
        first = int(config.cluster_listen.rpartition(":")[2])
        found |= set(range(first, min(first + NODE_PORTS, PORT_MAX) + 1))
    with contextlib.suppress(FileNotFoundError):
        found.add(int((installation.data / VOLUMES_PORT).read_text()))
    found -= {config.api_port, config.object_port}
    ends = sorted(one for one in found if one + 1 not in found)
    starts = sorted(one for one in found if one - 1 not in found)
    return tuple(zip(starts, ends, strict=True))


def tracked_max() -> int:
    """How many connections this kernel tracks."""
    try:
        return int(TRACKED_MAX_FILE.read_text())
    except OSError:  # it does so from the first rule on that asks for it
        return first_tracked_max(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"))


def first_tracked_max(memory_bytes: int) -> int:
    """What a kernel begins with (nf_conntrack_init_start)."""
    if memory_bytes > 4 << 30:
        return TRACKED_MAX
    return 1 << 16 if memory_bytes > 1 << 30 else max(memory_bytes >> 17, 1024)


def ground(
    settings: Settings,
    config: Config,
    host_space: str,
    closed_ports: tuple[tuple[int, int], ...] = (),
) -> HostConfig:
    """What the plan needs to know of this host."""
    return HostConfig(
        host_space,
        tunnel_address=tunnel_address(settings, config),
        tunnel_device=settings.tunnel_device,
        tunnel_port=settings.tunnel_port,
        tunnel_mtu=settings.tunnel_mtu,
        bridges=settings.bridges,
        nat=settings.nat,
        name_servers=(settings.name_servers or name_servers()) if settings.nat else (),
        closed=closed_ports,
        tracked_max=tracked_max(),
    )
