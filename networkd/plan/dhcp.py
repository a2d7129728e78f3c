"""Generation of a network's dnsmasq files: static leases, options and names. Pure.

Every value is validated again before it is written to a file (CVE-2021-40085), and invalid options
are omitted. Addresses and names are in files that dnsmasq reloads on a signal. Ranges are in the
configuration, which it reads only at startup.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from networkd import dhcp_options
from networkd.contract import Network, Port, Subnet
from networkd.plan import names, values
from networkd.plan.network import inherited_addresses
from networkd.plan.plan import Service

DOMAIN = "openstacklocal"
LEASE_S = 86_400
ROUTER_INTERFACE = "network:router_interface"  # The `device_owner` of a router interface.
METADATA = "169.254.169.254/32"
ANY = {4: "0.0.0.0/0", 6: "::/0"}
DHCPV6_MODES = frozenset({"dhcpv6-stateful", "dhcpv6-stateless"})
# Names that browsers, tunnel clients, cloud-init and other software look up and trust
# automatically.
RESERVED_HOST_NAMES = frozenset(
    {"gateway", "instance-data", "isatap", "localhost", "metadata", "wpad"}
)
UNSPECIFIED = "0.0.0.0"  # noqa: S104 - a DHCP option value, not a bind address
IPXE_DIRECTORY = "/usr/lib/ipxe"  # From Debian's package `ipxe`.
# The iPXE build for each client architecture (RFC 4578): BIOS, and both codes of x86-64 UEFI.
IPXE_LOADERS = {0: "undionly.kpxe", 7: "snponly.efi", 9: "snponly.efi"}


def tag(identity: str) -> str:
    """Return the dnsmasq tag of a subnet or port."""
    return f"t-{values.identifier(identity)}"


def default_host_name(address: str) -> str:
    """Return the host name that is generated from an address."""
    return "host-" + address.replace(".", "-").replace(":", "-").strip("-")


class Name(NamedTuple):
    """A guest's host name, and the DNS names that resolve to it."""

    label: str
    dns_names: tuple[str, ...]


def host_name(dns_name: str, address: str) -> Name:
    """Return the names for a port's `dns_name`, or for its address if that is empty.

    A name with a trailing dot is fully qualified, and others are in `DOMAIN`.

    Raises:
        ValueError: The name or address is invalid.
    """
    name = dns_name or default_host_name(values.address(address))
    labels = [values.label(part) for part in name.removesuffix(".").split(".")]
    short = ".".join(labels)
    if name.endswith("."):
        return Name(labels[0], (short,))
    return Name(labels[0], (f"{short}.{DOMAIN}", *(labels if len(labels) == 1 else ())))


def host_names(network: Network) -> dict[str, str]:
    """Return the custom host names that ports are entitled to, by port ID.

    A name belongs to the project that claimed it first, and the network's owner has priority. On a
    shared network, one tenant therefore cannot impersonate another.

    Names generated from addresses cannot be claimed. Only the network's owner may use fully
    qualified names and the names in `RESERVED_HOST_NAMES`. A claim includes the name's first label,
    because DHCP also answers for it.
    """
    generated = {
        default_host_name(fixed_ip.address) for port in network.ports for fixed_ip in port.addresses
    }

    def foreign(port: Port) -> bool:
        return port.project_id != network.project_id

    project_by_name: dict[str, str] = {}
    granted: dict[str, str] = {}
    claims = [port for port in network.ports if port.hostname]
    for port in sorted(claims, key=lambda claimant: (foreign(claimant), claimant.hostname_set_us)):
        name = port.hostname.lower()
        project = port.project_id or port.id
        claimed = {name.removesuffix("."), name.partition(".")[0]}
        reserved = name.endswith(".") or not RESERVED_HOST_NAMES.isdisjoint(claimed)
        rejected = not generated.isdisjoint(claimed) or (reserved and foreign(port))
        if not rejected and all(
            project_by_name.get(claimed_name, project) == project for claimed_name in claimed
        ):
            project_by_name |= dict.fromkeys(claimed, project)
            granted[port.id] = port.hostname
    return granted


def assigns_addresses(subnet: Subnet) -> bool:
    """Return True if DHCP assigns the addresses of a subnet."""
    if subnet.ip_version == 4:
        return subnet.dhcp
    return subnet.dhcp and subnet.ipv6_address_mode == "dhcpv6-stateful"


def serves_subnet(subnet: Subnet) -> bool:
    """Return True if DHCP answers on a subnet, with addresses or only with options."""
    return subnet.dhcp and (subnet.ip_version == 4 or subnet.ipv6_address_mode in DHCPV6_MODES)


def dhcp_addresses(network: Network) -> dict[str, str]:
    """Return the addresses of this host's DHCP port, by subnet ID."""
    for port in network.ports:
        if port.id == network.dhcp_port:
            return {
                fixed_ip.subnet_id: values.address(fixed_ip.address) for fixed_ip in port.addresses
            }
    return {}


def served_subnets(network: Network) -> list[Subnet]:
    """Return the subnets that this host's dnsmasq serves."""
    server_addresses = dhcp_addresses(network)
    return [
        subnet
        for subnet in network.subnets
        if serves_subnet(subnet) and subnet.id in server_addresses
    ]


def ranges(network: Network) -> Iterator[str]:
    """Yield `dhcp-range` lines for the served subnets, with static leases only."""
    for subnet in served_subnets(network):
        parsed = ip_network(subnet.cidr)
        start = f"dhcp-range=set:{tag(subnet.id)}"
        if parsed.version == 4:
            yield f"{start},{parsed.network_address},static,{parsed.netmask},{LEASE_S}s"
            continue
        # dnsmasq accepts no IPv6 range larger than a /64, so list each /64 that has a port.
        length = max(parsed.prefixlen, 64)
        parts = {
            ip_network((values.address(fixed_ip.address), length), strict=False)
            for port in network.ports
            for fixed_ip in port.addresses
            if fixed_ip.subnet_id == subnet.id
        }
        for part in sorted(parts, key=lambda prefix: int(prefix.network_address)):
            yield f"{start},{part.network_address},static,{length},{LEASE_S}s"


def host_lines(network: Network, port: Port, dns_name: str) -> Iterator[str]:
    """Yield the static lease lines of one port."""
    subnets = {subnet.id: subnet for subnet in served_subnets(network) if assigns_addresses(subnet)}
    for fixed_ip in port.addresses:
        subnet = subnets.get(fixed_ip.subnet_id)
        if subnet is None:
            continue
        address = values.address(fixed_ip.address)
        address_field = address if subnet.ip_version == 4 else f"[{address}]"
        yield (
            f"{values.mac(port.mac)},{host_name(dns_name, address).label}.{DOMAIN},{address_field}"
        )


def name_lines(port: Port, dns_name: str) -> Iterator[str]:
    """Yield the DNS hosts file lines of one port."""
    for fixed_ip in port.addresses:
        aliases = host_name(dns_name, fixed_ip.address).dns_names
        yield f"{values.address(fixed_ip.address)}\t{' '.join(aliases)}"


def port_options(port: Port) -> tuple[list[str], str]:
    """Return a port's valid DHCP option lines, and an error message for invalid ones."""
    lines, errors = [], []
    for option in port.options:
        try:
            line = dhcp_options.line(option.name, option.value, option.ip_version)
        except dhcp_options.OtherVersion:
            continue
        except ValueError as error:
            errors.append(str(error))
        else:
            lines.append(f"tag:{tag(port.id)},{line}")
    return lines, "; ".join(errors)


def _ipv4_options(subnet: Subnet, server_address: str) -> Iterator[str]:
    tag_prefix = f"tag:{tag(subnet.id)}"
    gateway = values.address(subnet.gateway) if subnet.gateway else ""
    yield f"{tag_prefix},option:router,{gateway}" if gateway else f"{tag_prefix},option:router"
    servers = [values.address(server) for server in subnet.nameservers] or [server_address]
    yield (
        f"{tag_prefix},option:dns-server"
        if servers == [UNSPECIFIED]
        else f"{tag_prefix},option:dns-server,{','.join(servers)}"
    )
    routes = [(METADATA, server_address)]
    routes += [
        (values.cidr(route.destination), values.address(route.nexthop)) for route in subnet.routes
    ]
    if gateway and all(destination != ANY[4] for destination, _ in routes):
        if ip_address(gateway) not in ip_network(subnet.cidr):
            # A gateway outside the subnet is still on-link.
            routes.append((f"{gateway}/32", UNSPECIFIED))
        routes.append((ANY[4], gateway))
    text = ",".join(f"{destination},{via}" for destination, via in routes)
    yield f"{tag_prefix},option:classless-static-route,{text}"
    yield f"{tag_prefix},249,{text}"


def _ipv6_options(subnet: Subnet, server_address: str) -> Iterator[str]:
    servers = [values.address(server) for server in subnet.nameservers] or [server_address]
    yield f"tag:{tag(subnet.id)},option6:dns-server,{','.join(f'[{server}]' for server in servers)}"
    yield f"tag:{tag(subnet.id)},option6:domain-search,{DOMAIN}"


def check(subnet: Subnet) -> None:
    """Raise ValueError if a subnet's settings cannot be written as DHCP options."""
    values.cidr(subnet.cidr)
    if serves_subnet(subnet):
        for _ in (_ipv4_options if subnet.ip_version == 4 else _ipv6_options)(subnet, ""):
            pass


def subnet_options(network: Network) -> Iterator[str]:
    """Yield the DHCP options of the served subnets.

    As in Neutron, the name server 0.0.0.0 means no name server.
    """
    server_addresses = dhcp_addresses(network)
    for subnet in served_subnets(network):
        yield from (_ipv4_options if subnet.ip_version == 4 else _ipv6_options)(
            subnet, server_addresses[subnet.id]
        )


def upstream(network: Network, name_servers: Iterable[str]) -> Iterator[str]:
    """Yield the upstream DNS server lines if the network has a router interface.

    Without a router, forwarded queries would only time out.
    """
    if any(port.owner == ROUTER_INTERFACE for port in network.ports):
        # A zone ID names an interface of the machine, which the namespace does not have.
        reachable = (server for server in name_servers if "%" not in server)
        yield from (f"server={values.address(server)}" for server in reachable)
        yield "bogus-priv"  # External servers cannot resolve private addresses.


def boot_addresses(network: Network) -> dict[str, str]:
    """Return the boot relay's IPv4 addresses by subnet ID, if the network has bare-metal ports."""
    if network.kind != "flat" or not any(port.is_bare_metal for port in network.ports):
        return {}
    addresses = dhcp_addresses(network)
    return {net.id: addresses[net.id] for net in served_subnets(network) if net.ip_version == 4}


def boot_lines(network: Network) -> Iterator[str]:
    """Yield the network boot configuration: iPXE by TFTP for firmware, and a script URL for iPXE.

    The lines name no bare-metal port, so that a new port does not restart dnsmasq during another
    machine's TFTP transfer. Guests with extra DHCP options are exempt, as they may set a boot file.
    """
    if not (addresses := boot_addresses(network)):
        return
    yield from ("dhcp-ignore=tag:!known", "dhcp-userclass=set:ipxe,iPXE")
    yield from ("enable-tftp", "tftp-no-fail", f"tftp-root={IPXE_DIRECTORY}")
    yield from (f"dhcp-match=set:arch{code},option:client-arch,{code}" for code in IPXE_LOADERS)
    for port in network.ports:
        if port.options and not port.is_bare_metal:
            yield f"dhcp-mac=set:exempt,{values.mac(port.mac)}"
    for subnet_id, address in addresses.items():
        start = f"dhcp-boot=tag:{tag(subnet_id)},tag:!exempt"
        yield f"{start},tag:ipxe,http://{address}/boot.ipxe"
        for code, loader in IPXE_LOADERS.items():
            yield f"{start},tag:!ipxe,tag:arch{code},{loader},,{address}"


def service(
    network: Network, space: str, name_servers: Iterable[str] = ()
) -> tuple[Service, dict[str, str]]:
    """Return a network's dnsmasq service, and errors by port ID for omitted entries.

    Raises:
        ValueError: A network or subnet setting is invalid.
    """
    hosts: list[str] = []
    options = list(subnet_options(network))
    tag_lines: list[str] = []
    dns_lines: list[str] = []
    leases: set[tuple[str, str]] = set()
    faults: dict[str, str] = {}
    granted_names = host_names(network)
    qualified_names: set[str] = set()
    for port in sorted(network.ports, key=lambda candidate: candidate.id):
        try:
            dns_name = granted_names.get(port.id, "")
            lines = list(host_lines(network, port, dns_name))
            addresses = list(name_lines(port, dns_name))
            if dns_name.endswith("."):
                qualified_names.update(map(str.lower, host_name(dns_name, "").dns_names))
        except ValueError as error:
            faults[port.id] = str(error)
            continue
        hosts += lines
        dns_lines += addresses
        leases |= {
            (values.mac(port.mac), values.address(fixed_ip.address)) for fixed_ip in port.addresses
        }
        extra_options, errors = port_options(port)
        if errors:
            faults[port.id] = errors
        if extra_options:
            options += extra_options
            # Do not use `set:` in the hosts file, because dnsmasq 2.90 then crashes on reload.
            tag_lines.append(f"dhcp-mac=set:{tag(port.id)},{values.mac(port.mac)}")
    config = (
        f"interface={names.namespace_veth(network.dhcp_port)}",
        *(f"listen-address={address}" for address in inherited_addresses(network)),
        f"domain={DOMAIN}",
        # Answer that unlisted names do not exist, instead of refusing the query. This also covers
        # the other IP version.
        *(f"local=/{domain}/" for domain in (DOMAIN, *sorted(qualified_names))),
        "local=//",
        *(upstream(network, name_servers) if name_servers else ()),
        "dhcp-authoritative",
        f"dhcp-option-force=option:mtu,{int(network.mtu)}",
        f"dhcp-lease-max={max(1000, 2 * len(network.ports))}",
        *ranges(network),
        *tag_lines,
        *boot_lines(network),
    )
    files = {"hosts": _text(hosts), "options": _text(options), "names": _text(dns_lines)}
    return Service(network.id, space, config, files, frozenset(leases)), faults


def _text(lines: list[str]) -> str:
    assert not any("\n" in line or "\r" in line for line in lines)
    return "".join(f"{line}\n" for line in lines)
