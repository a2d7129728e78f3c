"""The files of a network's dnsmasq: fixed addresses by MAC, options, names. Pure.

Every value is checked again on its way into a file (CVE-2021-40085); an option that does not pass is left out. Addresses
and names are in files that dnsmasq reads again when it is told; ranges are in its configuration, with which it is started.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from networkd import dhcp_options
from networkd.contract import Network, Port, Subnet
from networkd.plan import names, values
from networkd.plan.plan import Service

DOMAIN = "openstacklocal"
LEASE_S = 86_400
ROUTED = "network:router_interface"  # the owner of a router's port
METADATA = "169.254.169.254/32"
ANY = {4: "0.0.0.0/0", 6: "::/0"}
BY_DHCP = frozenset({"dhcpv6-stateful", "dhcpv6-stateless"})
# proxies of browsers, tunnels, metadata of cloud-init and others: whoever has such a name is believed
ASKED_FOR = frozenset({"gateway", "instance-data", "isatap", "localhost", "metadata", "wpad"})
NONE = "0.0.0.0"  # noqa: S104 - of a name server: there shall be none


def tag(identity: str) -> str:
    """What a line of one subnet or port is recognised by."""
    return f"t-{values.identifier(identity)}"


def made_name(address: str) -> str:
    """The name of an address."""
    return "host-" + address.replace(".", "-").replace(":", "-").strip("-")


class Name(NamedTuple):
    """What a guest is called, and the names by which others find it."""

    label: str
    answered: tuple[str, ...]


def host_name(own: str, address: str) -> Name:
    """A port's own name, or one made from an address. One that ends with a dot is whole, others are of our domain. Raises ValueError."""
    name = own or made_name(values.address(address))
    labels = [values.label(one) for one in name.removesuffix(".").split(".")]
    short = ".".join(labels)
    if name.endswith("."):
        return Name(labels[0], (short,))
    return Name(labels[0], (f"{short}.{DOMAIN}", *(labels if len(labels) == 1 else ())))


def host_names(network: Network) -> dict[str, str]:
    """The ports' own names, by port, as far as their owners have a right to them.

    A name is of the project that had it first, and the network's owner goes before the others: on a shared network nobody
    answers for a neighbour. Names of addresses are theirs alone; those that programs ask for by themselves, and whole names of any domain, are
    the owner's. DHCP answers for a name's first label as well.
    """
    made = {made_name(one.address) for port in network.ports for one in port.addresses}

    def foreign(port: Port) -> bool:
        return port.project_id != network.project_id

    held: dict[str, str] = {}
    found: dict[str, str] = {}
    claims = [port for port in network.ports if port.hostname]
    for port in sorted(claims, key=lambda one: (foreign(one), one.named_us)):
        name = port.hostname.lower()
        project = port.project_id or port.id
        claimed = {name.removesuffix("."), name.partition(".")[0]}
        reserved = name.endswith(".") or not ASKED_FOR.isdisjoint(claimed)
        refused = not made.isdisjoint(claimed) or (reserved and foreign(port))
        if not refused and all(held.get(one, project) == project for one in claimed):
            held |= dict.fromkeys(claimed, project)
            found[port.id] = port.hostname
    return found


def assigns(subnet: Subnet) -> bool:
    """Its addresses are given by DHCP."""
    if subnet.ip_version == 4:
        return subnet.dhcp
    return subnet.dhcp and subnet.ipv6_address_mode == "dhcpv6-stateful"


def answers(subnet: Subnet) -> bool:
    """DHCP says something on it."""
    return subnet.dhcp and (subnet.ip_version == 4 or subnet.ipv6_address_mode in BY_DHCP)


def own_addresses(network: Network) -> dict[str, str]:
    """Addresses of the port that DHCP uses here, by subnet."""
    for port in network.ports:
        if port.id == network.dhcp_port:
            return {one.subnet_id: values.address(one.address) for one in port.addresses}
    return {}


def served(network: Network) -> list[Subnet]:
    """The subnets that this host's dnsmasq answers on."""
    own = own_addresses(network)
    return [subnet for subnet in network.subnets if answers(subnet) and subnet.id in own]


def ranges(network: Network) -> Iterator[str]:
    """The subnets as ranges in which every address is somebody's."""
    for subnet in served(network):
        parsed = ip_network(subnet.cidr)
        start = f"dhcp-range=set:{tag(subnet.id)}"
        if parsed.version == 4:
            yield f"{start},{parsed.network_address},static,{parsed.netmask},{LEASE_S}s"
            continue
        # dnsmasq takes no range of version 6 that is larger than a /64: those in which there is somebody
        length = max(parsed.prefixlen, 64)
        parts = {
            ip_network((one.address, length), strict=False)
            for port in network.ports
            for one in port.addresses
            if one.subnet_id == subnet.id
        }
        for part in sorted(parts, key=lambda one: int(one.network_address)):
            yield f"{start},{part.network_address},static,{length},{LEASE_S}s"


def host_lines(network: Network, port: Port, own: str) -> Iterator[str]:
    """What dnsmasq hands out to one port."""
    subnets = {subnet.id: subnet for subnet in served(network) if assigns(subnet)}
    for one in port.addresses:
        subnet = subnets.get(one.subnet_id)
        if subnet is None:
            continue
        address = values.address(one.address)
        given = address if subnet.ip_version == 4 else f"[{address}]"
        yield f"{values.mac(port.mac)},{host_name(own, address).label}.{DOMAIN},{given}"


def name_lines(port: Port, own: str) -> Iterator[str]:
    """The names of one port."""
    for one in port.addresses:
        answered = host_name(own, one.address).answered
        yield f"{values.address(one.address)}\t{' '.join(answered)}"


def port_options(port: Port) -> tuple[list[str], str]:
    """The options that a port's owner wants for its guest, and what is wrong with the others."""
    found, wrong = [], []
    for one in port.options:
        try:
            line = dhcp_options.line(one.name, one.value, one.ip_version)
        except dhcp_options.OtherVersion:
            continue
        except ValueError as error:
            wrong.append(str(error))
        else:
            found.append(f"tag:{tag(port.id)},{line}")
    return found, "; ".join(wrong)


def _four(subnet: Subnet, own: str) -> Iterator[str]:
    mark = f"tag:{tag(subnet.id)}"
    gateway = values.address(subnet.gateway) if subnet.gateway else ""
    yield f"{mark},option:router,{gateway}" if gateway else f"{mark},option:router"
    servers = [values.address(one) for one in subnet.nameservers] or [own]
    yield (
        f"{mark},option:dns-server"
        if servers == [NONE]
        else f"{mark},option:dns-server,{','.join(servers)}"
    )
    routes = [(METADATA, own)]
    routes += [(values.cidr(one.destination), values.address(one.nexthop)) for one in subnet.routes]
    if gateway and all(destination != ANY[4] for destination, _ in routes):
        if ip_address(gateway) not in ip_network(subnet.cidr):
            routes.append((f"{gateway}/32", NONE))  # it is on the link all the same
        routes.append((ANY[4], gateway))
    text = ",".join(f"{destination},{via}" for destination, via in routes)
    yield f"{mark},option:classless-static-route,{text}"
    yield f"{mark},249,{text}"


def _six(subnet: Subnet, own: str) -> Iterator[str]:
    servers = [values.address(one) for one in subnet.nameservers] or [own]
    yield f"tag:{tag(subnet.id)},option6:dns-server,{','.join(f'[{one}]' for one in servers)}"
    yield f"tag:{tag(subnet.id)},option6:domain-search,{DOMAIN}"


def check(subnet: Subnet) -> None:
    """Raise ValueError for a subnet of which guests cannot be told."""
    values.cidr(subnet.cidr)
    if answers(subnet):
        for _ in (_four if subnet.ip_version == 4 else _six)(subnet, ""):
            pass


def subnet_options(network: Network) -> Iterator[str]:
    """What every guest of the network's subnets is told. An address 0.0.0.0 of a name server means none, as in Neutron."""
    own = own_addresses(network)
    for subnet in served(network):
        yield from (_four if subnet.ip_version == 4 else _six)(subnet, own[subnet.id])


def upstream(network: Network, name_servers: Iterable[str]) -> Iterator[str]:
    """Who is asked for names that are not ours: where a router may lead there, since others would wait for an answer."""
    if any(port.owner == ROUTED for port in network.ports):
        yield from (f"server={values.address(one)}" for one in name_servers)
        yield "bogus-priv"  # nobody outside knows whose private addresses are


def service(
    network: Network, space: str, name_servers: Iterable[str] = ()
) -> tuple[Service, dict[str, str]]:
    """A network's dnsmasq, and what could not be put into its files by id of the port. Raises ValueError."""
    hosts: list[str] = []
    options = list(subnet_options(network))
    marks: list[str] = []
    listed: list[str] = []
    leases: set[tuple[str, str]] = set()
    faults: dict[str, str] = {}
    own_names = host_names(network)
    whole = sorted({one.lower().removesuffix(".") for one in own_names.values() if one[-1] == "."})
    for port in sorted(network.ports, key=lambda one: one.id):
        try:
            own = own_names.get(port.id, "")
            lines = list(host_lines(network, port, own))
            addresses = list(name_lines(port, own))
        except ValueError as error:
            faults[port.id] = str(error)
            continue
        hosts += lines
        listed += addresses
        leases |= {(values.mac(port.mac), values.address(one.address)) for one in port.addresses}
        own_options, wrong = port_options(port)
        if wrong:
            faults[port.id] = wrong
        if own_options:
            options += own_options
            # not as `set:` in the file of hosts, where dnsmasq 2.90 dies of it when it reads the file again
            marks.append(f"dhcp-mac=set:{tag(port.id)},{values.mac(port.mac)}")
    config = (
        f"interface={names.inner(network.dhcp_port)}",
        f"domain={DOMAIN}",
        # what is not in the file does not exist, rather than being refused: also an address of another version
        *(f"local=/{one}/" for one in (DOMAIN, *whole)),
        "local=//",
        *(upstream(network, name_servers) if name_servers else ()),
        "dhcp-authoritative",
        f"dhcp-option-force=option:mtu,{int(network.mtu)}",
        f"dhcp-lease-max={max(1000, 2 * len(network.ports))}",
        *ranges(network),
        *marks,
    )
    files = {"hosts": _text(hosts), "options": _text(options), "names": _text(listed)}
    return Service(network.id, space, config, files, frozenset(leases)), faults


def _text(lines: list[str]) -> str:
    assert not any("\n" in line or "\r" in line for line in lines)
    return "".join(f"{line}\n" for line in lines)
