"""Messages between the Networking API and host agents: desired state and reports. Pure.

The agent repeatedly calls `GET /network/host/HOST?seen=VERSION&wait_s=S`, which returns when the
state differs from that version. It applies the state and reports with `POST /network/host/HOST`.
The state is always complete, never a diff, so an agent needs no history after downtime. Both sides
have the `service` role.
"""

from __future__ import annotations

import msgspec

# Prefix of a guest's interface name on its host. The first 11 characters of the port ID follow.
TAP = "tap"
SERVICE_OWNER_PREFIX = (
    "network:"  # Prefix of `device_owner` for ports that do not belong to guests.
)
# The `device_owner` of a load balancer's VIP port and of its ports in member subnets. Their
# `device_id` is the prefix and the load balancer's ID.
BALANCER_OWNER, BALANCER_MEMBER_OWNER, BALANCER_PREFIX = "Octavia", "Octavia:member", "lb-"
BALANCER_OWNERS = (BALANCER_OWNER, BALANCER_MEMBER_OWNER)
BARE_METAL = "baremetal"  # The `binding:vnic_type` of a physical machine's port.
# The name of the flat network from which bare-metal nodes boot by default.
PROVISIONING_NETWORK = "provisioning"
# The boot relay's TCP ports, and the prefix of the API routes to which it forwards requests.
BOOT_HTTP_PORT, BOOT_NBD_PORT, BOOT_API_PREFIX = 80, 10_809, "/baremetal-boot"


class Address(msgspec.Struct, frozen=True):
    """An address of a port in one subnet."""

    subnet_id: str
    address: str


class AllowedPair(msgspec.Struct, frozen=True):
    """An allowed address pair: an extra source that a port may use.

    `cidr` is an address or a network.
    """

    mac: str
    cidr: str


class DhcpOption(msgspec.Struct, frozen=True):
    """An extra DHCP option of a port. The API has validated it, so it has no control characters."""

    name: str
    value: str
    ip_version: int = 4


class Route(msgspec.Struct, frozen=True):
    """A static route with a destination and a next hop."""

    destination: str
    nexthop: str


class Subnet(msgspec.Struct, frozen=True):
    """An address range of a network, with its DHCP settings."""

    id: str
    cidr: str
    ip_version: int
    gateway: str = ""  # Empty if the subnet has no gateway.
    dhcp: bool = True
    nameservers: tuple[str, ...] = ()
    routes: tuple[Route, ...] = ()
    ipv6_ra_mode: str = ""  # slaac, dhcpv6-stateful, dhcpv6-stateless
    ipv6_address_mode: str = ""
    # The other subnets behind this subnet's gateway. Set only for load balancers on this host.
    routed_cidrs: tuple[str, ...] = ()


class Port(msgspec.Struct, frozen=True):
    """An interface on a network.

    Guest ports on this host get a tap, and all ports get DHCP and DNS entries.
    """

    id: str
    network_id: str
    mac: str
    addresses: tuple[Address, ...] = ()
    # The API's `device_owner`, such as compute:nova, network:dhcp or network:router_interface.
    owner: str = ""
    device_id: str = ""
    host: str = ""
    up: bool = True  # admin_state_up
    port_security: bool = msgspec.field(default=True, name="guarded")
    pairs: tuple[AllowedPair, ...] = ()
    groups: tuple[str, ...] = ()
    options: tuple[DhcpOption, ...] = ()
    hostname: str = ""
    project_id: str = ""
    hostname_set_us: int = msgspec.field(default=0, name="named_us")
    migrating_to: str = ""  # A second host that wires the port during a live migration.
    former_hosts: tuple[str, ...] = ()  # The guest may still use their DHCP addresses.
    # If a service holds the port for another project, the project whose limits on the host apply.
    billed_project_id: str = ""
    # The port is a physical machine's interface. It has no tap, and `host` only serves its DHCP.
    is_bare_metal: bool = False


def is_guest(port: Port, host: str) -> bool:
    """Return True if the port belongs to a guest that is on `host` or migrating to it."""
    return (
        host in {port.host, port.migrating_to or port.host}
        and bool(port.owner)
        and not port.is_bare_metal
        and not port.owner.startswith(SERVICE_OWNER_PREFIX)
    )


class StalePort(msgspec.Struct, frozen=True, order=True):
    """A port that its former host has not removed yet. `tunnel_address` is that host's."""

    port_id: str
    mac: str
    tunnel_address: str


class Network(msgspec.Struct, frozen=True):
    """A layer-2 network that is in use on this host."""

    id: str
    kind: str  # vxlan, flat, local
    number: int  # VXLAN ID, or 0 for other network types.
    physical: str = ""  # Physical network name of a flat network.
    mtu: int = 1450
    external: bool = False
    project_id: str = ""
    subnets: tuple[Subnet, ...] = ()
    ports: tuple[Port, ...] = ()  # All ports of the network, on any host.
    # Tunnel addresses of the other hosts with ports on the network.
    peers: tuple[str, ...] = ()
    dhcp_port: str = ""  # ID of the port used for DHCP, DNS and metadata on this host.
    up: bool = True  # The API's `admin_state_up`. A network that is down carries no traffic.
    stale_ports: tuple[StalePort, ...] = ()  # See `networkd.plan.stale_ports`.


class RouterPort(msgspec.Struct, frozen=True):
    """A router interface or gateway port."""

    port_id: str
    network_id: str
    mac: str
    addresses: tuple[tuple[str, int], ...]  # (address, prefix length)
    cidrs: tuple[str, ...] = ()  # CIDRs of the subnets attached to this port.


class FloatingIp(msgspec.Struct, frozen=True):
    """A floating IP: a two-way translation between an external and an internal address."""

    id: str
    outside: str
    inside: str


class Forwarding(msgspec.Struct, frozen=True):
    """A port forwarding from an external port range to an internal address.

    The ports map either one-to-one or all to a single internal port.
    """

    id: str
    outside: str
    protocol: str  # tcp, udp
    outside_ports: tuple[int, int]
    inside: str
    inside_ports: tuple[int, int]

    @property
    def has_single_target(self) -> bool:
        """True if all external ports map to a single internal port."""
        return self.inside_ports[0] == self.inside_ports[1]

    def internal_port(self, external_port: int) -> int:
        """Return the internal port to which an external port maps."""
        first = self.inside_ports[0]
        return first if self.has_single_target else first + external_port - self.outside_ports[0]

    def check(self) -> None:
        """Raise ValueError if a port range is invalid or the two ranges are incompatible."""
        for low, high in (self.outside_ports, self.inside_ports):
            if not 1 <= low <= high <= 65_535:
                raise ValueError(f"{low} to {high} is not a valid port range")
        if (
            not self.has_single_target
            and self.internal_port(self.outside_ports[1]) != self.inside_ports[1]
        ):
            raise ValueError(
                "the internal range must be a single port or the same size as the external range"
            )


class Router(msgspec.Struct, frozen=True):
    """A router that is scheduled to this host."""

    id: str
    up: bool = True
    ports: tuple[RouterPort, ...] = ()
    gateway: RouterPort | None = None
    gateway_addresses: tuple[str, ...] = ()  # Next hops of the default routes.
    translate: bool = True  # enable_snat
    routes: tuple[Route, ...] = ()
    floating: tuple[FloatingIp, ...] = ()
    forwardings: tuple[Forwarding, ...] = ()
    project_id: str = ""


class Rule(msgspec.Struct, frozen=True):
    """A security group rule that allows traffic. An empty or 0 field matches anything."""

    direction: str  # ingress, egress
    ethertype: str  # IPv4, IPv6
    protocol: str = ""  # A protocol name from the API, or a protocol number.
    port_min: int | None = None  # For ICMP, the type.
    port_max: int | None = None  # For ICMP, the code.
    # From a prefix or an address group. With `remote_group`, the addresses of its members.
    remote_cidrs: tuple[str, ...] = ()
    remote_group: str = ""


class Group(msgspec.Struct, frozen=True):
    """A security group that is used by a port on this host.

    Member addresses are in `HostState.members`.
    """

    id: str
    stateful: bool = True
    rules: tuple[Rule, ...] = ()


class HostState(msgspec.Struct, frozen=True):
    """The complete desired state of a host.

    Attributes:
        members: The addresses and allowed address pairs of each group that a security group
            rule names as its remote group.
        gone: The IDs of the ports and routers that the host must remove. The host keeps other
            unlisted ports and routers, because the database may have been restored from an
            older copy. An API without explicit deletion sends None, and the host then removes
            everything that the state does not list.
    """

    version: str
    host: str
    networks: tuple[Network, ...] = ()
    routers: tuple[Router, ...] = ()
    groups: tuple[Group, ...] = ()
    members: dict[str, tuple[str, ...]] = {}
    gone: tuple[str, ...] | None = None

    @property
    def local_ids(self) -> frozenset[str]:
        """The IDs of the guest ports and routers on this host."""
        all_ports = (port for network in self.networks for port in network.ports)
        guests = {port.id for port in all_ports if is_guest(port, self.host)}
        return frozenset(guests | {router.id for router in self.routers})


class RetainedPort(msgspec.Struct, frozen=True):
    """A port that a host keeps although the desired state neither lists nor deletes it.

    `number` is the VXLAN ID of its network.
    """

    network_id: str
    number: int
    owner: str
    device_id: str
    addresses: tuple[Address, ...] = ()


class HostReport(msgspec.Struct, frozen=True):
    """An agent's report of its host's observed state.

    Attributes:
        ports: The IDs of the ports that the host has wired. Its other ports count as down.
        retained: The ports that the host keeps although the API has no record of them, by ID.
            The API must not allocate their addresses and VXLAN IDs again.
        mtus: The MTU towards other hosts, by physical network name. The entry with the empty
            name applies to tunnels.
        migrating_ports: The target of each live-migrating port in the applied state, by port ID.
    """

    version: str  # Version of the desired state that this report refers to.
    tunnel_address: str = ""
    ports: tuple[str, ...] = ()
    routers: tuple[str, ...] = ()
    physical: dict[str, str] = {}  # Bridge on the machine, by physical network name.
    # Error message, by ID of the object that could not be set up.
    faults: dict[str, str] = {}
    retained: dict[str, RetainedPort] = msgspec.field(default_factory=dict, name="kept")
    mtus: dict[str, int] = {}
    migrating_ports: dict[str, str] = {}


def tap_name(port_id: str) -> str:
    """Return the name of a guest port's tap interface on its host."""
    return TAP + port_id[:11]
