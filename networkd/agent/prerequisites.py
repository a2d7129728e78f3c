"""What the agent needs of the system: programs by the Debian package that has them, and what else must hold.

Set-up installs the packages, `ringstack doctor` asks `missing`.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from core.runtime.command import PATH

PROGRAMS = {
    "ip": "iproute2",
    "nft": "nftables",
    "dnsmasq": "dnsmasq-base",
    "nsenter": "util-linux",
}
PACKAGES = tuple(sorted(set(PROGRAMS.values())))
TUN = Path("/dev/net/tun")
NEIGHBOURS = Path("/proc/sys/net")  # below it: ipv4/neigh/default/gc_thresh3 …
ROOM = {"gc_thresh2": 1 << 15, "gc_thresh3": 1 << 16}
BRIDGE_FILTER = Path("/proc/sys/net/bridge/bridge-nf-call-iptables")


def make_room(settings: Path = NEIGHBOURS) -> str:
    """Raise the bounds of the kernel's neighbours to what all guests together may ask for; why not, if that fails.

    There is one table for the machine with all its namespaces. A guest has its router look for as many addresses as it may begin connections
    (`plan.owners`), each for three seconds: 1,024 places, which kernels begin with, are full of one guest's in no time.
    """
    try:
        for version in ("ipv4", "ipv6"):
            for name, wanted in ROOM.items():
                path = settings / version / "neigh/default" / name
                # it is in the first namespace and nowhere else
                if path.exists() and int(path.read_text()) < wanted:
                    path.write_text(str(wanted))
    except OSError as error:
        return f"the kernel's table of neighbours stays small: {error}"
    return ""


def missing() -> list[str]:
    """What is missing, each in words for a person; empty when the agent can work."""
    found = [
        f"{program} is not installed (Debian package {package})"
        for program, package in PROGRAMS.items()
        if shutil.which(program, path=PATH) is None
    ]
    if os.geteuid() != 0:
        found.append("networks need root")
    elif not TUN.exists():
        found.append(f"{TUN} is not there: the kernel has no tap devices")
    elif not BRIDGE_FILTER.exists():
        found.append("the kernel has no br_netfilter (modprobe br_netfilter): no security groups")
    return found
