"""System prerequisites of the agent: programs, their packages and kernel features.

Setup installs the Debian packages, and `ringstack doctor` calls `missing`.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from core.runtime.command import PATH
from core.runtime.system_packages import install_advice

PROGRAMS = {"ip": "iproute2", "nft": "nftables", "dnsmasq": "dnsmasq-base", "nsenter": "util-linux"}
TUN = Path("/dev/net/tun")
# Parent of ipv4/neigh/default/gc_thresh3 and similar settings.
NEIGHBOURS = Path("/proc/sys/net")
NEIGHBOUR_LIMITS = {"gc_thresh2": 1 << 15, "gc_thresh3": 1 << 16}
BRIDGE_FILTER = Path("/proc/sys/net/bridge/bridge-nf-call-iptables")


def raise_neighbour_limits(settings: Path = NEIGHBOURS) -> str:
    """Raise the kernel's neighbour table limits to cover all guests together.

    The machine has one table for all namespaces. A guest can make its router resolve one address
    per allowed connection (`plan.conntrack_limits`), and each entry lasts three seconds. One guest
    can therefore quickly fill the default 1,024 entries.

    Returns:
        An error message, or an empty string on success.
    """
    try:
        for version in ("ipv4", "ipv6"):
            for name, minimum in NEIGHBOUR_LIMITS.items():
                path = settings / version / "neigh/default" / name
                # The setting exists only in the initial namespace.
                if path.exists() and int(path.read_text()) < minimum:
                    path.write_text(str(minimum))
    except OSError as error:
        return f"failed to raise the kernel's neighbour table limits: {error}"
    return ""


def missing() -> list[str]:
    """Return a readable message for each missing prerequisite, or an empty list."""
    problems = [
        f"{program} is not installed: {install_advice(package)}"
        for program, package in PROGRAMS.items()
        if shutil.which(program, path=PATH) is None
    ]
    if os.geteuid() != 0:
        problems.append("networks need root privileges: run the network agent as root")
    elif not TUN.exists():
        problems.append(f"{TUN} does not exist: the kernel does not support tap devices")
    elif not BRIDGE_FILTER.exists():
        problems.append(
            "br_netfilter is not loaded (modprobe br_netfilter): security groups are unavailable"
        )
    return problems
