"""Tests for device names and for validation of values used in rules and files."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from networkd.plan import names, values

ID = "0b6a8f1e-1234-4000-8000-00000000000a"
HOST = "rs-1a2b3c4d"


def test_device_names_fit_in_fifteen_characters() -> None:
    """That is the kernel's limit (IFNAMSIZ). Each device type has its own prefix."""
    device_names = [
        names.bridge(ID),
        names.vxlan(ID),
        names.tap(ID),
        names.bridge_veth(ID),
        names.namespace_veth(ID),
    ]
    device_names += [names.uplink_veth("public"), names.machine_veth(HOST, "public")]
    assert all(len(name) <= 15 for name in device_names)
    assert len(set(device_names)) == len(device_names)
    assert all(name.startswith(names.LINK_PREFIXES) for name in device_names[:-1])
    assert names.network_namespace(HOST, ID) == "rs-1a2b3c4d-n-0b6a8f1e"
    assert names.router_namespace(HOST, ID) == "rs-1a2b3c4d-r-0b6a8f1e"
    assert names.cloud_suffix(HOST) == "1a2b3c4d"


@given(st.sets(st.uuids().map(str), max_size=30), st.uuids().map(str))
def test_assigned_numbers_are_unique_and_stable(ids: set[str], another: str) -> None:
    """Adding an ID changes no other number, unless its number collides with one."""
    before, after = names.assign_numbers(ids), names.assign_numbers(ids | {another})
    assert len(set(after.values())) == len(after)
    assert all(0 < number <= names.NUMBER_MAX for number in after.values())
    renumbered = [identifier for identifier in before if before[identifier] != after[identifier]]
    assert len(renumbered) <= 1


def test_colliding_numbers_are_resolved() -> None:
    """With 2,000 IDs and 32,767 numbers, several collide."""
    numbers = names.assign_numbers(str(number) for number in range(2000))
    assert len(set(numbers.values())) == 2000
    with pytest.raises(ValueError, match="exceed the per-host limit"):
        names.assign_numbers(str(number) for number in range(20_000))


@pytest.mark.parametrize(
    ("check", "good", "bad"),
    [
        (values.identifier, ID, f"{ID}\n"),
        (values.identifier, ID.replace("-", ""), "../../etc"),
        (values.mac, "fa:16:3e:00:00:01", "fa:16:3e:00:00:01 accept"),
        (values.label, "web-1", "web.1"),
        (values.label, "a" * 63, "-a"),
        (values.device, "br-ex", "br ex"),
        (values.address, "2001:db8::1", "10.0.0.1; flush ruleset"),
        (values.cidr, "10.0.0.0/8", "10.0.0.0/33"),
        (values.interface, "10.0.0.1/24", "10.0.0/24"),
    ],
)
def test_validators_accept_good_and_reject_bad_values(check: object, good: str, bad: str) -> None:
    assert callable(check)
    assert check(good)
    with pytest.raises(ValueError):
        check(bad)


@given(st.text(max_size=40))
def test_validators_reject_control_and_quoting_characters(text: str) -> None:
    """An accepted value contains no line break, quote or comment."""
    for check in (values.label, values.mac, values.address, values.device):
        try:
            accepted = check(text)
        except ValueError:
            continue
        assert accepted.isprintable()
        assert not set(accepted) & set("\"'#\\{}$`")


def test_overlapping_networks_are_collapsed() -> None:
    """nft rejects overlapping elements in a set."""
    collapsed = values.collapsed(["10.0.0.0/25", "10.0.0.128/25", "10.0.0.7", "2001:db8::1"], 4)
    assert collapsed == ["10.0.0.0/24"]
    assert values.collapsed(["10.0.0.7", "2001:db8::1"], 6) == ["2001:db8::1/128"]


def test_link_local_address_of_a_mac() -> None:
    """The derivation follows RFC 4291 appendix A."""
    assert values.link_local("fa:16:3e:00:0a:01") == "fe80::f816:3eff:fe00:a01"
