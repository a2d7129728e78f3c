"""Simulated machines for fault tests: network namespaces joined by a bridge.

Each node has a namespace with one interface and one address. A hub namespace holds the bridge and
the clients' address. A partition silently drops packets between two addresses in one or both
directions, like a broken switch. This needs root and iproute2.

Namespace names include the creator's process ID, so the next run can remove the namespaces of dead
processes.
"""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path

from core.errors import Refused

PREFIX = "ringstack"
# Reserved for network benchmarks (RFC 2544), so it conflicts with nothing.
SUBNET = "198.18.7"
HUB_ADDRESS = f"{SUBNET}.254"
BLACKHOLE_MAC = "02:00:00:00:00:fe"  # Unused MAC address.
NAMESPACES = Path("/run/netns")
CLONE_NEWNET = 0x40000000
KILL_TIMEOUT_S = 5.0


class Network:
    """Bridge with one namespace per node. `start` creates it and `stop` removes it."""

    def __init__(self) -> None:
        self._prefix = f"{PREFIX}-{os.getpid()}"
        self.hub = f"{self._prefix}-hub"
        self._nodes: list[str] = []
        self._blocked: set[tuple[int, int]] = set()

    def start(self) -> None:
        """Create the hub namespace. Raises Refused if namespaces are unavailable."""
        remove_leftovers()
        if os.geteuid() != 0:
            raise Refused("NoNamespaces", "several nodes on one machine need root (namespaces)")
        try:
            ip(f"netns add {self.hub}")
            ip(f"-n {self.hub} link set lo up")
            ip(f"-n {self.hub} link add br0 type bridge")
            ip(f"-n {self.hub} addr add {HUB_ADDRESS}/24 dev br0")
            ip(f"-n {self.hub} link set br0 up")
        except (OSError, Refused) as error:
            self.stop()
            raise Refused(
                "NoNamespaces",
                "running several nodes on one machine requires network namespaces, which this "
                f"machine does not allow: {error}",
            ) from None

    def add_node(self) -> int:
        """Create a namespace for a new node and return the node's number, from 0."""
        number = len(self._nodes)
        name = f"{self._prefix}-n{number}"
        self._nodes.append(name)
        ip(f"netns add {name}")
        ip(f"-n {name} link set lo up")
        ip(f"-n {name} link add eth0 type veth peer name v{number} netns {self.hub}")
        ip(f"-n {name} addr add {self.address(number)}/24 dev eth0")
        ip(f"-n {name} link set eth0 up")
        ip(f"-n {self.hub} link set v{number} master br0 up")
        return number

    def address(self, number: int) -> str:
        """Return a node's IP address."""
        return f"{SUBNET}.{number + 1}"

    def namespace(self, number: int) -> str:
        """Return the name of a node's namespace."""
        return self._nodes[number]

    def command(self, number: int, *arguments: str) -> list[str]:
        """Return the command line that runs a program on a node.

        It avoids `ip netns exec`, which would hide namespaces created by the program from other
        processes.
        """
        return ["nsenter", f"--net={NAMESPACES / self._nodes[number]}", *arguments]

    def pids(self, number: int) -> list[int]:
        """Return the IDs of all processes on a node."""
        return pids_in(self._nodes[number])

    def enter_hub(self) -> None:
        """Move this thread, and threads that it starts, into the clients' namespace."""
        fd = os.open(NAMESPACES / self.hub, os.O_RDONLY)
        try:
            set_namespace(fd)
        finally:
            os.close(fd)

    # -- Faults -----------------------------------------------------------------------------------

    def block(self, pairs: Iterable[tuple[int, int]]) -> None:
        """Drop packets from the first node of each pair to the second.

        Node -1 stands for the clients.
        """
        new_pairs = set(pairs) - self._blocked
        self._blocked |= new_pairs
        for source in {source for source, _ in new_pairs}:
            lines = [
                (
                    f"neigh replace {self._ip_address(target)} lladdr {BLACKHOLE_MAC} "
                    f"nud permanent dev {self._interface(source)}"
                )
                for origin, target in sorted(new_pairs)
                if origin == source
            ]
            self._batch(source, lines)

    def split(self, side: Iterable[int], other: Iterable[int]) -> None:
        """Partition two groups of nodes in both directions."""
        left, right = list(side), list(other)
        self.block((a, b) for a in left for b in right)
        self.block((b, a) for a in left for b in right)

    def heal(self) -> None:
        """Remove all partitions."""
        for source in {source for source, _ in self._blocked}:
            lines = [
                f"neigh del {self._ip_address(target)} dev {self._interface(source)}"
                for origin, target in sorted(self._blocked)
                if origin == source
            ]
            self._batch(source, lines)
        self._blocked.clear()

    def unplug(self, number: int) -> None:
        """Take a node's network link down."""
        ip(f"-n {self.hub} link set v{number} down")

    def plug(self, number: int) -> None:
        """Bring a node's network link back up."""
        ip(f"-n {self.hub} link set v{number} up")

    def _ip_address(self, number: int) -> str:
        return HUB_ADDRESS if number < 0 else self.address(number)

    @staticmethod
    def _interface(number: int) -> str:
        return "br0" if number < 0 else "eth0"

    def _batch(self, number: int, lines: list[str]) -> None:
        name = self.hub if number < 0 else self._nodes[number]
        subprocess.run(
            ["ip", "-n", name, "-force", "-batch", "-"],
            input="\n".join(lines) + "\n",
            text=True,
            capture_output=True,
            check=False,
        )

    def stop(self) -> None:
        """Kill the processes in every namespace and remove the namespaces."""
        for name in [*self._nodes, self.hub]:
            remove_namespace(name)
        self._nodes.clear()


def set_namespace(fd: int) -> None:
    """Move this thread into the network namespace of an open file. Raises OSError on failure."""
    if ctypes.CDLL(None, use_errno=True).setns(fd, CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "setns")


def remove_leftovers() -> None:
    """Remove the namespaces of runs whose process has exited."""
    if not NAMESPACES.is_dir():
        return
    for path in NAMESPACES.glob(f"{PREFIX}-*-*"):
        creator_pid = path.name.split("-")[1]
        if creator_pid.isdigit() and not Path(f"/proc/{creator_pid}").exists():
            remove_namespace(path.name)


def ip(arguments: str) -> str:
    """Run `ip` and return its output. Raises Refused with its error message on failure."""
    process = subprocess.run(
        ["ip", *arguments.split()], capture_output=True, text=True, check=False
    )
    if process.returncode:
        raise Refused("NetworkFailed", f"ip {arguments}: {process.stderr.strip()}")
    return process.stdout


def pids_in(name: str) -> list[int]:
    """Return the IDs of the processes in a namespace, or none if it does not exist."""
    try:
        return [int(pid) for pid in ip(f"netns pids {name}").split()]
    except Refused:
        return []


def remove_namespace(name: str) -> None:
    """Kill the other processes in a namespace, and delete the namespace."""
    deadline = time.monotonic() + KILL_TIMEOUT_S
    while (pids := [pid for pid in pids_in(name) if pid != os.getpid()]) and (
        time.monotonic() < deadline
    ):
        for pid in pids:
            kill(pid, signal.SIGKILL)
        time.sleep(0.05)
    subprocess.run(["ip", "netns", "del", name], capture_output=True, check=False)


def kill(pid: int, number: int) -> None:
    """Send a signal to a process, ignoring one that has already exited."""
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        return
