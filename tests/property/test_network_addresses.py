"""Property tests of address allocation, rules, listing and host state."""

from __future__ import annotations

import ipaddress
import random
from collections.abc import Callable
from typing import Annotated, Any, TypedDict
from urllib.parse import urlencode

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from core.api.fault import Fault
from core.api.fields import Flag, Integer, ShortText, Uuid
from core.api.query import Query
from core.api.validation import between, closed
from networkd import fields as value_types
from networkd import protocols, security
from networkd.api import listing
from networkd.api.attributes import parse_value
from networkd.api.ports import IpVersion
from networkd.contract import HostState
from networkd.hostsync.desired_state import Rows, compose
from networkd.ipam.addresses import (
    AddressRequest,
    AddressSpace,
    allocate,
    check_pools,
    collapse_prefixes,
    default_gateway,
    default_pools,
    eui64,
    first_free_cidr,
    first_uncovered,
    is_host,
    number,
    space_of,
    subtract_prefixes,
)

MAC = "fa:16:3e:00:00:01"
NETS_V4 = st.builds(
    lambda base, bits: ipaddress.ip_network((base, bits), strict=False),
    st.integers(0, 2**32 - 1),
    st.integers(8, 32),
)
NETS_V6 = st.builds(
    lambda base, bits: ipaddress.ip_network((base, bits), strict=False),
    st.integers(2**125, 2**126),
    st.integers(48, 128),
)
NETS = NETS_V4 | NETS_V6
JSON_VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=20),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3)
    ),
    max_leaves=8,
)


def make_address_space(net: Any, name: str = "s", **more: Any) -> AddressSpace:
    """Return a subnet with its default allocation pools."""
    pools = default_pools(net, default_gateway(net))
    ranges = tuple((number(pool["start"]), number(pool["end"])) for pool in pools)
    return AddressSpace(name, net, ranges, **more)


def try_action(action: Callable[[], Any]) -> tuple[bool, Any]:
    """Return (True, result), or (False, HTTP status) if the action raises a Fault."""
    try:
        return True, action()
    except Fault as fault:
        return False, fault.status


@given(NETS)
def test_default_pools_are_all_hosts_but_the_gateway(net: Any) -> None:
    """The default pools also pass the validation for user-supplied pools."""
    gateway = default_gateway(net)
    pools = default_pools(net, gateway)
    assert check_pools(net, pools, gateway) == pools
    count = sum(number(pool["end"]) - number(pool["start"]) + 1 for pool in pools)
    excluded = 0 if net.num_addresses <= 2 else (3 if net.version == 4 else 2)
    assert count == net.num_addresses - excluded
    if gateway is not None:
        assert is_host(net, number(gateway))


@given(
    st.lists(NETS_V4.filter(lambda net: net.prefixlen >= 27), min_size=1, max_size=3, unique=True),
    st.lists(st.sampled_from(["any", "first", "explicit"]), max_size=60),
    st.randoms(use_true_random=False),
)
def test_no_address_is_allocated_twice(
    nets: list[Any], wishes: list[str], chance: random.Random
) -> None:
    """For any sequence of requests, each address is a host address of its subnet."""
    nets = [
        net
        for at, net in enumerate(nets)
        if not any(net.overlaps(earlier) for earlier in nets[:at])
    ]
    spaces = [make_address_space(net, f"s{at}") for at, net in enumerate(nets)]
    allocated: dict[str, set[int]] = {subnet.id: set() for subnet in spaces}
    for request_kind in wishes:
        requested: Any = None
        if request_kind == "first":
            requested = [{"subnet_id": spaces[0].id}]
        if request_kind == "explicit":
            net = chance.choice(nets)
            requested = [{"ip_address": str(net[chance.randrange(net.num_addresses)])}]
        try:
            chosen = allocate(spaces, allocated, requested, AddressRequest("n", MAC))
        except Fault:
            continue
        for allocation in chosen:
            value = number(allocation.address)
            owning_subnet = next(item for item in spaces if item.id == allocation.subnet_id)
            assert value not in allocated[allocation.subnet_id]
            assert is_host(owning_subnet.net, value)
            allocated[allocation.subnet_id].add(value)


@given(NETS_V4.filter(lambda net: 24 <= net.prefixlen <= 30))
def test_every_pool_address_can_be_allocated(net: Any) -> None:
    """Allocation succeeds until the pool is empty, and then fails with 409."""
    spaces, allocated = [make_address_space(net)], {"s": set[int]()}
    for _ in range(net.num_addresses - 3):
        (allocation,) = allocate(spaces, allocated, None, AddressRequest("n", MAC))
        allocated["s"].add(number(allocation.address))
    with pytest.raises(Fault) as caught:
        allocate(spaces, allocated, None, AddressRequest("n", MAC))
    assert caught.value.status == 409


@given(st.binary(min_size=6, max_size=6), st.integers(0, 2**64 - 1))
def test_eui64_address_contains_prefix_and_mac(octets: bytes, prefix: int) -> None:
    """Two different MAC addresses therefore never give the same IP address."""
    mac = octets.hex(":")
    net = ipaddress.IPv6Network((prefix << 64, 64))
    address_value = eui64(net, mac)
    assert address_value >> 64 == prefix
    tail = (address_value & 2**64 - 1).to_bytes(8, "big")
    assert bytes([tail[0] ^ 2]) + tail[1:3] + tail[5:] == octets


@given(st.lists(NETS_V4, min_size=1, max_size=6), st.integers(8, 32))
def test_allocated_prefixes_are_inside_pool_and_disjoint(nets: list[Any], length: int) -> None:
    prefixes = collapse_prefixes(map(str, nets))
    allocated: list[str] = []
    for _ in range(8):
        prefix = first_free_cidr(prefixes, allocated, length)
        if prefix is None:
            break
        assert first_uncovered([prefix], prefixes) is None
        new_net = ipaddress.ip_network(prefix)
        assert not any(new_net.overlaps(ipaddress.ip_network(other)) for other in allocated)  # type: ignore[arg-type]
        allocated.append(prefix)


SMALL_CIDRS = st.builds(
    lambda base, bits: str(ipaddress.ip_network((0x0A000000 + base, bits), strict=False)),
    st.integers(0, 1023),
    st.integers(24, 32),
)


@given(st.lists(SMALL_CIDRS, min_size=1, max_size=6), st.lists(SMALL_CIDRS, max_size=6))
def test_removing_prefixes_leaves_exactly_the_rest(nets: list[str], gone: list[str]) -> None:
    """The result is compared address by address. Removed addresses are outside it."""

    def hosts(cidrs: list[str]) -> set[int]:
        networks = map(ipaddress.ip_network, cidrs)
        return {int(net[0]) + n for net in networks for n in range(net.num_addresses)}

    prefixes = collapse_prefixes(nets)
    rest = subtract_prefixes(prefixes, [*gone, "2001:db8::/32"])
    assert hosts(rest) == hosts(prefixes) - hosts(gone)
    assert rest == collapse_prefixes(rest)
    assert first_uncovered(rest, prefixes) is None
    removed = hosts(gone) & hosts(prefixes)
    single = [f"{ipaddress.IPv4Address(value)}/32" for value in sorted(removed)[:3]]
    assert all(first_uncovered([cidr], rest) == cidr for cidr in single)


@closed
class Record(TypedDict):
    a: value_types.Address


VALUE_TYPES = [
    ShortText,
    value_types.ShortLine,
    Flag,
    Annotated[Integer, between(0, 9)],
    IpVersion,
    Uuid,
    value_types.Address,
    value_types.Cidr,
    value_types.AddressOrCidr,
    value_types.Mac,
    value_types.DnsName,
    value_types.DnsDomain,
    value_types.UniqueArray[value_types.Address],
    Record,
    value_types.Profile,
    value_types.Cidr | None,
    security.Protocol,
    security.Ethertype,
    security.RemotePrefix,
    security.PortValue,
]


@given(JSON_VALUES)
@settings(max_examples=200)
def test_value_types_accept_or_return_400(value: Any) -> None:
    """An accepted value is in normal form, so converting it again changes nothing."""
    for value_type in VALUE_TYPES:
        accepted, result = try_action(lambda expected=value_type: parse_value(value, expected, "x"))
        assert accepted or result == 400
        if not accepted:
            continue
        assert parse_value(result, value_type, "x") == result


@given(st.text(max_size=40))
def test_plain_text_is_a_single_line(value: str) -> None:
    """Accepted text contains no character that any reader treats as a line break."""
    try:
        converted = parse_value(value, value_types.LongLine, "x")
    except Fault:
        return
    assert len(converted.splitlines()) <= 1
    assert all(character.isprintable() or ord(character) > 0x9F for character in converted)


NUMBERS = st.none() | st.integers(0, 65_535)
RULES = st.fixed_dictionaries(
    {
        "protocol": st.none()
        | st.sampled_from(sorted(protocols.NUMBERS))
        | st.sampled_from(["6", "58", "200"]),
        "ethertype": st.sampled_from(["IPv4", "IPv6"]),
        "port_range_min": NUMBERS,
        "port_range_max": NUMBERS,
        "remote_ip_prefix": st.none() | NETS.map(str),
        "remote_group_id": st.none() | st.just("g"),
        "remote_address_group_id": st.none() | st.just("a"),
    }
)


@given(RULES)
def test_accepted_security_rules_are_consistent(rule: dict[str, Any]) -> None:
    """A rule has at most one remote, of its own IP version.

    Port ranges need a protocol and are in order.
    """
    accepted, result = try_action(lambda: security.check(rule))
    if not accepted:
        assert result == 400
        return
    remotes = [rule[f"remote_{suffix}"] for suffix in ("ip_prefix", "group_id", "address_group_id")]
    assert sum(remote is not None for remote in remotes) <= 1
    if remotes[0] is not None:
        version = ipaddress.ip_network(remotes[0]).version
        assert rule["ethertype"] == f"IPv{version}"
    low, high = rule["port_range_min"], rule["port_range_max"]
    if rule["protocol"] is None:
        assert low is high is None
    if rule["protocol"] in security.WITH_PORTS and low is not None:
        assert 0 < low <= high
    assert security.are_equivalent({**rule, "direction": "x"}, {**rule, "direction": "x"})


VIEWS = st.lists(
    st.fixed_dictionaries(
        {
            "id": st.uuids().map(str),
            "name": st.sampled_from("abc"),
            "size": st.none() | st.integers(0, 3),
        }
    ),
    max_size=12,
    unique_by=lambda view: view["id"],
)


@given(VIEWS, st.integers(1, 5), st.sampled_from(["", "name", "size"]), st.booleans())
def test_pages_concatenate_to_sorted_list(
    views: list[Any], limit: int, key: str, back: bool
) -> None:
    """The pages contain every item once and in order, forwards or backwards."""
    fields = [("limit", str(limit))]
    if key:
        fields += [("sort_key", key), ("sort_dir", "desc")]
    if back:
        fields.append(("page_reverse", "True"))
    full_page = listing.page(
        views,
        listing.parse_list_query(
            Query(urlencode(fields[1:][: 2 if key else 0])), views[0] if views else ["name", "size"]
        ),
    )
    collected: list[Any] = []
    marker: list[tuple[str, str]] = []
    for _ in range(len(views) + 1):
        query = listing.parse_list_query(
            Query(urlencode([*fields, *marker])), ["id", "name", "size"]
        )
        part = listing.page(views, query).rows
        if not part:
            break
        collected = part + collected if back else collected + part
        marker = [("marker", part[0]["id"] if back else part[-1]["id"])]
    assert collected == full_page.rows


@given(st.lists(st.tuples(st.text(max_size=8), st.text(max_size=8)), max_size=5))
def test_any_list_query_is_accepted_or_rejected(fields: list[tuple[str, str]]) -> None:
    """The only errors are 400 and 404."""
    view = {"id": "a", "name": "b", "tags": ["c"], "fixed_ips": []}
    accepted, result = try_action(
        lambda: listing.page([view], listing.parse_list_query(Query(urlencode(fields)), view))
    )
    assert accepted or result in {400, 404}


def shuffled_rows(rng: random.Random) -> Rows:
    """Return the rows of a small cloud in a random order."""

    def mixed(items: dict[str, Any]) -> dict[str, Any]:
        names = list(items)
        rng.shuffle(names)
        return {name: items[name] for name in names}

    base = {"project_id": "p", "admin_state_up": True, "tags": []}
    port = {
        **base,
        "network_id": "n1",
        "mac_address": MAC,
        "device_owner": "",
        "device_id": "",
        "host": "h",
        "migrating_to": "",
        "vnic_type": "normal",
        "former_hosts": "",
        "port_security_enabled": True,
        "allowed_address_pairs": [],
        "extra_dhcp_opts": [],
        "dns_name": "",
    }
    network = {"kind": "vxlan", "number": 5, "physical": "", "mtu": 1450, "external": False, **base}
    subnet = {
        "network_id": "n1",
        "cidr": "10.0.0.0/24",
        "ip_version": 4,
        "gateway_ip": "10.0.0.1",
        "enable_dhcp": True,
        "dns_nameservers": [],
        "host_routes": [],
        "ipv6_ra_mode": None,
        "ipv6_address_mode": None,
        "allocation_pools": [],
        "service_types": [],
    }
    assert space_of({**subnet, "id": "s1"}).net.version == 4
    return Rows(
        networks=mixed({name: {**network, "id": name} for name in ("n1", "n2", "n3")}),
        subnets={"s1": {**subnet, "id": "s1"}},
        ports=mixed({f"p{at}": {**port, "id": f"p{at}"} for at in range(5)}),
        addresses={},
        port_groups=mixed({f"p{at}": ["g1", "g2"] for at in range(5)}),
        routers={},
        floating=[],
        forwardings=[],
        groups=mixed({name: {"id": name, "stateful": True} for name in ("g1", "g2")}),
        rules={},
        address_groups={},
        members=mixed({"g1": ("10.0.0.2", "10.0.0.3"), "g2": ()}),
        tunnels={"h": "192.0.2.1"},
        retaining_hosts={},
        known_ids=frozenset(),
    )


@given(st.randoms(use_true_random=False))
def test_the_order_of_rows_does_not_matter(chance: random.Random) -> None:
    """The same rows give the same host state and version in any order."""
    first: HostState = compose("h", shuffled_rows(random.Random(0)))
    assert compose("h", shuffled_rows(chance)) == first
