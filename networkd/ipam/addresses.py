"""Address allocation for ports, and validation of subnet ranges. Pure.

A subnet is modelled as an `AddressSpace`: a network, its allocation pools, and whether hosts
autoconfigure their addresses. Autoconfiguration is SLAAC (RFC 4862), which combines the prefix with
the modified EUI-64 of the MAC. Addresses are chosen inside the transaction that stores them, so no
two ports get the same one.
"""

from __future__ import annotations

import bisect
import ipaddress
import itertools
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from networkd.fault import NetworkFault, bad_request, in_use, invalid
from networkd.fields import FixedIpRequest
from networkd.tables.network import AllocationPool, SubnetRow

AUTOMATIC_MODES = frozenset({"slaac", "dhcpv6-stateless"})
ROUTER_OWNERS = frozenset({"network:router_interface"})
SLAAC_PREFIX = 64
Ip = ipaddress.IPv4Address | ipaddress.IPv6Address
Net = ipaddress.IPv4Network | ipaddress.IPv6Network
Range = tuple[int, int]  # First and last address, as integers.


class AddressSpace(NamedTuple):
    """The properties of a subnet that matter for address allocation."""

    id: str
    net: Net
    pools: tuple[Range, ...]
    automatic: bool = False
    service_types: tuple[str, ...] = ()


class FixedIp(NamedTuple):
    """An address allocated in a subnet."""

    subnet_id: str
    address: str


class AddressRequest(NamedTuple):
    """The port for which addresses are allocated.

    `current` lists its current addresses, which it may keep. `port_id` is set only for an existing
    port.
    """

    network_id: str
    mac: str
    owner: str = ""
    current: tuple[FixedIp, ...] = ()
    port_id: str = ""


UsedAddresses = Mapping[str, set[int]]


def number(text: str) -> int:
    """Convert an IP address to an integer."""
    return int(ipaddress.ip_address(text))


def format_address(value: int, net: Net) -> str:
    """Format an integer as an address of the network's IP version."""
    kind = ipaddress.IPv4Address if net.version == 4 else ipaddress.IPv6Address
    return str(kind(value))


def space_of(subnet: SubnetRow) -> AddressSpace:
    """Convert a subnet row to an `AddressSpace`."""
    return AddressSpace(
        subnet["id"],
        ipaddress.ip_network(subnet["cidr"]),
        tuple((number(pool["start"]), number(pool["end"])) for pool in subnet["allocation_pools"]),
        subnet["ipv6_address_mode"] in AUTOMATIC_MODES
        or (subnet["ipv6_address_mode"] is None and subnet["ipv6_ra_mode"] in AUTOMATIC_MODES),
        tuple(subnet["service_types"]),
    )


def eui64(net: Net, mac: str) -> int:
    """Return the SLAAC address of a host with this MAC (RFC 4291, appendix A)."""
    octets = bytes.fromhex(mac.replace(":", ""))
    interface = bytes([octets[0] ^ 2]) + octets[1:3] + b"\xff\xfe" + octets[3:]
    return int(net.network_address) | int.from_bytes(interface, "big")


def is_host(net: Net, value: int) -> bool:
    """Return True if an integer is a usable host address in the network."""
    first, last = int(net.network_address), int(net.broadcast_address)
    if not first <= value <= last:
        return False
    if net.num_addresses <= 2:
        return True
    return value != first and (net.version == 6 or value != last)


def hosts_of(net: Net) -> Range:
    """Return the first and last usable host address of a network."""
    first, last = int(net.network_address), int(net.broadcast_address)
    if net.num_addresses <= 2:
        return first, last
    return first + 1, last - 1 if net.version == 4 else last


def default_gateway(net: Net) -> str | None:
    """Return the first host address, or None if the network is too small for a gateway."""
    return format_address(hosts_of(net)[0], net) if net.num_addresses > 2 else None


def default_pools(net: Net, gateway: str | None) -> list[AllocationPool]:
    """Return allocation pools that cover all host addresses except the gateway."""
    first, last = hosts_of(net)
    ranges = [(first, last)]
    if gateway is not None and first <= number(gateway) <= last:
        middle = number(gateway)
        ranges = [(first, middle - 1), (middle + 1, last)]
    return [
        {"start": format_address(low, net), "end": format_address(high, net)}
        for low, high in ranges
        if low <= high
    ]


def check_pools(
    net: Net, pools: Sequence[AllocationPool], gateway: str | None
) -> list[AllocationPool]:
    """Validate allocation pools and return them sorted.

    Raises:
        Fault: As in Neutron, 400 for an invalid or out-of-bounds pool, or 409 if a pool overlaps
            the gateway or another pool.
    """
    ranges: list[Range] = []
    for pool in pools:
        start, end = ipaddress.ip_address(pool["start"]), ipaddress.ip_address(pool["end"])
        pool_text = f"{start}-{end}"
        if start.version != net.version or end.version != net.version or int(start) > int(end):
            raise bad_request(
                f"The allocation pool {pool_text} is not valid.", "InvalidAllocationPool"
            )
        if not (is_host(net, int(start)) and is_host(net, int(end))):
            raise bad_request(
                f"The allocation pool {pool_text} spans beyond the subnet cidr {net}.",
                "OutOfBoundsAllocationPool",
            )
        if gateway is not None and int(start) <= number(gateway) <= int(end):
            raise in_use(
                "GatewayConflictWithAllocationPools",
                f"Gateway ip {gateway} conflicts with allocation pool {pool_text}.",
            )
        ranges.append((int(start), int(end)))
    ranges.sort()
    for before, after in itertools.pairwise(ranges):
        if after[0] <= before[1]:
            raise in_use(
                "OverlappingAllocationPools",
                "Found overlapping allocation pools: "
                f"{format_address(before[0], net)}-{format_address(before[1], net)} "
                f"{format_address(after[0], net)}-{format_address(after[1], net)} "
                f"for subnet {net}.",
            )
    return [
        {"start": format_address(low, net), "end": format_address(high, net)}
        for low, high in ranges
    ]


def first_overlap(net: Net, others: Iterable[Net]) -> Net | None:
    """Return the first of `others` that overlaps `net`, or None."""
    return next(
        (other for other in others if other.version == net.version and net.overlaps(other)), None
    )


def first_free_address(space: AddressSpace, used: set[int]) -> int | None:
    """Return the lowest unused address in the allocation pools, or None."""
    for first, last in space.pools:
        value = first
        while value <= last and value in used:
            value += 1
        if value <= last:
            return value
    return None


def matches_service_type(space: AddressSpace, owner: str) -> bool:
    """Return True if a port with the device owner `owner` may get an address automatically.

    The subnet must have no `service_types`, or one that is a prefix of `owner`.
    """
    return not space.service_types or any(owner.startswith(kind) for kind in space.service_types)


def allocate(
    spaces: Sequence[AddressSpace],
    allocated: UsedAddresses,
    requested: Sequence[FixedIpRequest] | None,
    request: AddressRequest,
) -> list[FixedIp]:
    """Allocate the addresses of a port.

    `requested` is the port's `fixed_ips`. If it is None, one address of each IP version is chosen.
    Autoconfigured subnets always add their address, except to router interfaces.

    Raises:
        Fault: 400 for an address outside the subnets, or 409 if an address is in use
            (IpAddressInUse) or none is left (IpAddressGenerationFailure).
    """
    return allocate_all(spaces, allocated, [(request, requested)])[0]


def allocate_all(
    spaces: Sequence[AddressSpace],
    allocated: UsedAddresses,
    requests: Iterable[tuple[AddressRequest, Sequence[FixedIpRequest] | None]],
) -> list[list[FixedIp]]:
    """Allocate addresses for several ports that are created together. See `allocate`."""
    used = {space.id: set(allocated.get(space.id, ())) for space in spaces}
    return [_allocate_port(spaces, used, requested, request) for request, requested in requests]


def _allocate_port(
    spaces: Sequence[AddressSpace],
    used: dict[str, set[int]],
    requested: Sequence[FixedIpRequest] | None,
    request: AddressRequest,
) -> list[FixedIp]:
    for choice in request.current:
        used.get(choice.subnet_id, set()).discard(number(choice.address))
    chosen: list[FixedIp] = []
    if requested is None:
        chosen += _allocate_default(spaces, used, request)
    else:
        # Allocate explicit addresses first, so that automatic allocation cannot take them.
        for item in sorted(requested, key=lambda fixed_ip: "ip_address" not in fixed_ip):
            chosen.append(_allocate_requested(spaces, used, item, request))
    if request.owner not in ROUTER_OWNERS:
        chosen_subnets = {choice.subnet_id for choice in chosen}
        for space in spaces:
            if (
                space.automatic
                and space.id not in chosen_subnets
                and matches_service_type(space, request.owner)
            ):
                chosen.append(_reserve(space, used, eui64(space.net, request.mac), request))
    return chosen


def _allocate_default(
    spaces: Sequence[AddressSpace], used: dict[str, set[int]], request: AddressRequest
) -> list[FixedIp]:
    chosen = []
    for version in (4, 6):
        candidates = [
            space
            for space in spaces
            if space.net.version == version
            and (not space.automatic or request.owner in ROUTER_OWNERS)
            and matches_service_type(space, request.owner)
        ]
        # Prefer a subnet whose service types name the owner over unrestricted subnets.
        candidates.sort(key=lambda space: not space.service_types)
        if candidates:
            chosen.append(_from_pools(candidates, used, request))
    return chosen


def _from_pools(
    candidates: Sequence[AddressSpace], used: dict[str, set[int]], request: AddressRequest
) -> FixedIp:
    for space in candidates:
        for current in request.current:
            value = number(current.address)
            if current.subnet_id == space.id and value not in used[space.id]:
                return _reserve(space, used, value, request)
        lowest_free = first_free_address(space, used[space.id])
        if lowest_free is not None:
            return _reserve(space, used, lowest_free, request)
    raise NetworkFault(
        409,
        "IpAddressGenerationFailure",
        f"No more IP addresses available on network {request.network_id}.",
    )


def _allocate_requested(
    spaces: Sequence[AddressSpace],
    used: dict[str, set[int]],
    item: FixedIpRequest,
    request: AddressRequest,
) -> FixedIp:
    text = item.get("ip_address")
    if "subnet_id" in item:
        target_space = next((space for space in spaces if space.id == item["subnet_id"]), None)
        if target_space is None:
            raise invalid(
                f"Failed to create port on network {request.network_id}, because fixed_ips "
                f"included invalid subnet {item['subnet_id']}."
            )
    elif text is not None:
        address = ipaddress.ip_address(text)
        target_space = next((space for space in spaces if address in space.net), None)
        if target_space is None:
            raise bad_request(
                f"IP address {text} is not a valid IP for any of the subnets on the specified "
                "network.",
                "InvalidIpForNetwork",
            )
    else:
        raise invalid("IP allocation requires subnet_id or ip_address.")
    if text is not None:
        return _allocate_explicit(target_space, used, text, request)
    if target_space.automatic and request.owner not in ROUTER_OWNERS:
        return _reserve(target_space, used, eui64(target_space.net, request.mac), request)
    return _from_pools([target_space], used, request)


def _allocate_explicit(
    space: AddressSpace, used: dict[str, set[int]], text: str, request: AddressRequest
) -> FixedIp:
    address: Ip = ipaddress.ip_address(text)
    if address not in space.net or not is_host(space.net, int(address)):
        raise bad_request(
            f"IP address {text} is not a valid IP for the specified subnet.", "InvalidIpForSubnet"
        )
    is_eui64 = int(address) == eui64(space.net, request.mac)
    if space.automatic and request.owner not in ROUTER_OWNERS and not is_eui64:
        raise invalid(
            f"IPv6 address {text} can not be directly assigned to a port on subnet {space.id} "
            "since the subnet is configured for automatic addresses."
        )
    return _reserve(space, used, int(address), request)


def _reserve(
    space: AddressSpace, used: dict[str, set[int]], value: int, request: AddressRequest
) -> FixedIp:
    text = format_address(value, space.net)
    if value in used[space.id]:
        raise in_use(
            "IpAddressInUse",
            f"Unable to complete operation for network {request.network_id}. The IP address "
            f"{text} is in use.",
        )
    used[space.id].add(value)
    return FixedIp(space.id, text)


def collapse_prefixes(prefixes: Iterable[str]) -> list[str]:
    """Collapse prefixes of one IP version into the shortest sorted list."""
    nets: list[Any] = [ipaddress.ip_network(prefix) for prefix in prefixes]
    return [str(net) for net in ipaddress.collapse_addresses(nets)]


def first_free_cidr(prefixes: Iterable[str], allocated: Iterable[str], length: int) -> str | None:
    """Return the lowest free CIDR of the given length within the prefixes, or None."""
    used_ranges = sorted(
        (int(net.network_address), int(net.broadcast_address))
        for net in map(ipaddress.ip_network, allocated)
    )
    for prefix in sorted(
        map(ipaddress.ip_network, prefixes), key=lambda net: int(net.network_address)
    ):
        if length < prefix.prefixlen or length > prefix.max_prefixlen:
            continue
        size = 1 << (prefix.max_prefixlen - length)
        start, last = int(prefix.network_address), int(prefix.broadcast_address)
        for low, high in used_ranges:
            if high >= start and low <= start + size - 1:
                start = -(-(high + 1) // size) * size
        if start + size - 1 <= last:
            return f"{format_address(start, prefix)}/{length}"
    return None


def first_uncovered(nets: Iterable[str], prefixes: Iterable[str]) -> str | None:
    """Return the first network that is not contained in any prefix, or None.

    The prefixes must not overlap (see `collapse_prefixes`).
    """
    ranges = sorted(map(_range, prefixes))
    for net in nets:
        version, first, last = _range(net)
        at = bisect.bisect_right(ranges, (version, first, math.inf)) - 1
        if at < 0 or ranges[at][0] != version or ranges[at][2] < last:
            return net
    return None


def subtract_prefixes(prefixes: Iterable[str], removed: Iterable[str]) -> list[str]:
    """Subtract `removed` from prefixes of one IP version and return the compacted rest."""
    cuts = sorted(map(_range, removed))
    rest: list[str] = []
    for net in map(ipaddress.ip_network, prefixes):
        low, high = int(net.network_address), int(net.broadcast_address)
        for version, first, last in cuts:
            if version == net.version and first <= high and last >= low:
                rest += _between(low, first - 1, net)
                low = max(low, last + 1)
        rest += _between(low, high, net)
    return collapse_prefixes(rest)


def _between(first: int, last: int, net: Net) -> list[str]:
    """Return the prefixes that cover the addresses from `first` to `last`."""
    if first > last:
        return []
    ends: list[Any] = [ipaddress.ip_address(format_address(value, net)) for value in (first, last)]
    return [str(prefix) for prefix in ipaddress.summarize_address_range(*ends)]


def _range(text: str) -> tuple[int, int, int]:
    """Return the IP version, first address and last address of a CIDR."""
    net = ipaddress.ip_network(text)
    return net.version, int(net.network_address), int(net.broadcast_address)
