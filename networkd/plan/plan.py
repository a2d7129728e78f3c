"""Value types for the planned state of a host's kernel and daemons. Pure.

A `Namespace` is a network namespace. The one with the empty name is the machine's own, where only
the interfaces listed in the plan belong to the agent. A `Service` is a dnsmasq process with its
files. A `Listener` is a metadata endpoint for guests.
"""

from __future__ import annotations

import msgspec

from networkd.contract import Network, Router
from networkd.plan import names

# The kernel's names for these link types.
BRIDGE, VETH, VXLAN, TAP = "bridge", "veth", "vxlan", "tun"
MACHINE = ""  # Name of the machine's own namespace.
CLAIM_ETHERTYPE = 0x88B5  # Reserved for local use by IEEE 802.


class Link(msgspec.Struct, frozen=True):
    """A network interface.

    In a veth pair, only the end from which the pair is created sets `peer`.
    """

    name: str
    kind: str
    mtu: int
    owner: str = ""  # ID of the resource against which failures are reported.
    master: str = ""
    mac: str = ""
    up: bool = True
    peer: str = ""
    peer_space: str = ""
    number: int = 0  # VXLAN ID.
    local: str = ""
    device: str = ""
    port: int = 0


class Path(msgspec.Struct, frozen=True, order=True):
    """One next hop of a route.

    Several paths to one destination form a multipath route. A path without `via` is directly
    connected.
    """

    destination: str
    via: str
    link: str
    on_link: bool = False  # The next hop (or the destination) is outside the link's networks.
    # 0 stands for the default metric that the kernel gives the agent's routes.
    metric: int = 0


class Table(msgspec.Struct, frozen=True):
    """An nftables table. `text` is the content between its braces."""

    family: str
    name: str
    text: str

    @property
    def digest(self) -> str:
        """A short digest of the table's text."""
        return names.digest(self.text)


class Namespace(msgspec.Struct, frozen=True):
    """A network namespace.

    `floods` lists the peers to which each VXLAN device sends unknown traffic. The keys of
    `settings` are paths under /proc/sys/net.
    """

    name: str
    owner: str = ""
    links: dict[str, Link] = {}
    addresses: dict[str, frozenset[str]] = {}
    paths: frozenset[Path] = frozenset()
    floods: dict[str, frozenset[str]] = {}
    settings: dict[str, str] = {}
    tables: tuple[Table, ...] = ()


class Service(msgspec.Struct, frozen=True):
    """A dnsmasq process. Changing `config` needs a restart, and changing `files` a reload."""

    id: str
    space: str
    config: tuple[str, ...]
    files: dict[str, str]
    # The (MAC, address) pairs that may hold a lease.
    leases: frozenset[tuple[str, str]] = frozenset()

    def __post_init__(self) -> None:
        # dnsmasq reads its configuration as root, and an injected line can run a command.
        if not all(map(str.isprintable, self.config)):
            raise ValueError("a line of the dnsmasq configuration has a control character")


class Listener(msgspec.Struct, frozen=True):
    """The place where the agent listens for one network's metadata requests.

    `link` is an interface in the namespace `space`. Only guests of `network` can reach it.
    The boot relay for bare-metal machines listens on `boot_addresses`.
    """

    space: str
    link: str
    network: str
    boot_addresses: tuple[str, ...] = ()


class Claim(msgspec.Struct, frozen=True):
    """A router's claim frame (`networkd.plan.router_claims`), and the interface that sends it."""

    space: str
    link: str
    frame: bytes


class StaleSender(msgspec.Struct, frozen=True):
    """A MAC that the host with the tunnel address `peer` may not use in the VXLAN `number`."""

    peer: str
    number: int
    mac: str


class Plan(msgspec.Struct, frozen=True):
    """The namespaces, dnsmasq processes and metadata listeners that a host must have.

    `ports` maps each port ID to its namespace and interface, and `routers` maps each router ID to
    its namespace. A port or router is reported as ready only once these exist.
    """

    version: str
    host_space: str
    spaces: dict[str, Namespace] = {}
    services: dict[str, Service] = {}
    listeners: dict[str, Listener] = {}  # By the ID of the port whose interface is used.
    ports: dict[str, tuple[str, str]] = {}  # Namespace and interface, by port ID.
    routers: dict[str, str] = {}  # Namespace, by router ID.
    translations: dict[str, Router] = {}  # The router whose translations apply, by namespace.
    # The (address, port) pairs behind each router, by namespace.
    holders: dict[str, frozenset[tuple[str, str]]] = {}
    nat: frozenset[str] = frozenset()  # Networks that the machine masquerades.
    resources: dict[str, Network | Router] = {}  # The networks and routers as planned, by ID.
    owners: dict[str, int] = {}  # Mark numbers, by guest port ID.
    faults: dict[str, str] = {}
    claims: dict[str, Claim] = {}  # By router ID.
