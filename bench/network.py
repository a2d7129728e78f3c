"""Network namespaces for the nodes of benchmarked clusters. They need root and iproute2.

Each node has one address, one link to the client and one link to every other node of its cluster.
Interface counters therefore separate the traffic between nodes from the client's traffic. The
namespaces have no names, so the kernel removes them with their last process.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import struct
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from itertools import combinations, permutations
from pathlib import Path

from bench import delay_relay
from ringstack.object_client.connection import Failed

PREFIX = "198.18"  # Reserved for benchmarks (RFC 2544).
CLIENT_ADDRESS = f"{PREFIX}.0.254"
NAMESPACE = "/proc/thread-self/ns/net"
CLONE_NEWNET = 0x40000000
TUNSETIFF, IFF_TUN_NO_PI = 0x400454CA, 0x1001


@contextmanager
def namespace(fd: int | None = None) -> Iterator[None]:
    """Move this thread into the network namespace `fd`, or into a new one, or raise Failed."""
    libc = ctypes.CDLL(None, use_errno=True)
    with Path(NAMESPACE).open("rb") as previous:
        if libc.unshare(CLONE_NEWNET) if fd is None else libc.setns(fd, CLONE_NEWNET):
            reason = os.strerror(ctypes.get_errno())
            raise Failed("NoNamespaces", f"cannot use a network namespace: {reason}. Run as root")
        try:
            yield
        finally:
            libc.setns(previous.fileno(), CLONE_NEWNET)


@contextmanager
def client_namespace() -> Iterator[None]:
    """Move this thread into a new namespace, in which it may create networks."""
    with namespace():
        _ip("link set lo up", f"address add {CLIENT_ADDRESS} dev lo")
        yield


class Network:
    """The namespaces and links of one cluster, which last until `stack` closes.

    Create it inside `client_namespace`, with a `subnet` from 0 to 255 that no other network has.
    `delay_ms` applies to each direction between two nodes.
    """

    def __init__(self, stack: ExitStack, subnet: int, nodes: int, delay_ms: float = 0) -> None:
        self.addresses = [f"{PREFIX}.{subnet}.{node + 1}" for node in range(nodes)]
        self._stack = stack
        self._namespaces: list[int] = []
        for node, address in enumerate(self.addresses):
            with namespace():
                self._namespaces.append(self._open(NAMESPACE, os.O_RDONLY))
            link = f"store{subnet}-{node}"
            self._add_veth(link, node, "client")
            _add_route(link, address)
            with self.on_node(node):
                _ip("link set lo up", f"address add {address} dev lo")
                _add_route("client", CLIENT_ADDRESS)
        self._connect_nodes(delay_ms)
        for node, other in permutations(range(nodes), 2):
            with self.on_node(node):
                _add_route(f"node{other}", self.addresses[other])

    def on_node(self, node: int) -> AbstractContextManager[None]:
        """Return a context in which new processes and sockets belong to a node."""
        return namespace(self._namespaces[node])

    def link_bytes(self) -> int:
        """Return the bytes that the nodes have sent to each other, including packet headers."""
        lines: list[str] = []
        for node in range(len(self.addresses)):
            with self.on_node(node):
                lines += Path("/proc/thread-self/net/dev").read_text().splitlines()
        return sum(int(row[9]) for row in map(str.split, lines) if row[0].startswith("node"))

    def _connect_nodes(self, delay_ms: float) -> None:
        fds: list[int] = []
        for node, other in combinations(range(len(self.addresses)), 2):
            if delay_ms:
                fds += [self._add_tun(node, f"node{other}"), self._add_tun(other, f"node{node}")]
            else:
                with self.on_node(node):
                    self._add_veth(f"node{other}", other, f"node{node}")
        if fds:
            command = [sys.executable, "-I", delay_relay.__file__, *map(str, [delay_ms, *fds])]
            relay = subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=fds, process_group=0)
            self._stack.enter_context(relay)

    def _add_veth(self, name: str, far_node: int, far_name: str) -> None:
        far_namespace = f"/proc/{os.getpid()}/fd/{self._namespaces[far_node]}"
        _ip(f"link add {name} type veth peer name {far_name} netns {far_namespace}")

    def _add_tun(self, node: int, name: str) -> int:
        with self.on_node(node):
            fd = self._open("/dev/net/tun", os.O_RDWR)
            fcntl.ioctl(fd, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN_NO_PI))
            _ip(f"link set {name} mtu {delay_relay.PACKET_BYTES_MAX} up")
        return fd

    def _open(self, path: str, flags: int) -> int:
        fd = os.open(path, flags)
        self._stack.callback(os.close, fd)
        return fd


def _add_route(link: str, address: str) -> None:
    _ip(f"link set {link} up", f"route add {address} dev {link}")


def _ip(*commands: str) -> None:
    script = "\n".join(commands)
    process = subprocess.run(
        ["ip", "-batch", "-"], input=script, capture_output=True, text=True, check=False
    )
    if process.returncode:
        raise Failed("NetworkFailed", f"`ip` failed on {commands}: {process.stderr.strip()}")
