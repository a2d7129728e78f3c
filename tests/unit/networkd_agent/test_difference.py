"""From any world to any plan in few steps, and to the same plan in none."""

from __future__ import annotations

import msgspec
from hypothesis import given, settings

from networkd.contract import HostState
from networkd.plan.diff import NOTHING, ObservedNamespace, alike, clashes, is_ours, steps
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import MACHINE, VETH, VXLAN, Link, Path, Space, Table
from networkd.plan.state import plan
from networkd.plan.step import (
    AddAddress,
    AddLink,
    RemoveLink,
    RemoveRoute,
    Rules,
    SetLink,
    SetRoute,
)
from tests.support.network_states import states
from tests.unit.networkd_agent.model_kernel import ModelKernel

HOST = "rs-12345678"
GROUND = HostConfig(HOST, tunnel_address="192.0.2.1")


@settings(max_examples=40)
@given(states(), states())
def test_any_state_becomes_any_other_and_then_nothing_is_left_to_do(
    before: HostState, after: HostState
) -> None:
    """The real loop takes three rounds at most; an unchanged plan takes no step."""
    kernel = ModelKernel()
    for state in (before, after):
        wanted = plan(state, GROUND)
        assert not wanted.faults
        for _ in range(2):
            kernel.settle(wanted)
        kernel.drop_spaces(wanted)
        kernel.done.clear()
        assert kernel.settle(wanted) == 0, kernel.done
        assert kernel.spaces.keys() == wanted.spaces.keys()
        for space in wanted.spaces.values():
            seen = kernel.see(space.name)
            assert seen is not None
            assert space.links.keys() == seen.links.keys() - {"lo"}


@settings(max_examples=10)
@given(states())
def test_taps_are_up_only_after_their_rules(state: HostState) -> None:
    """No guest sends a frame that no rule has seen."""
    kernel = ModelKernel()
    kernel.settle(plan(state, GROUND))
    ruled = next(
        number
        for number, one in enumerate(kernel.done)
        if isinstance(one, Rules) and one.space == HOST
    )
    for number, one in enumerate(kernel.done):
        if isinstance(one, SetLink) and one.name.startswith("tap") and one.up:
            assert number > ruled


def test_what_is_not_ours_is_left_alone() -> None:
    """Interfaces of other names, the kernel's addresses; but an address of ours that is not wanted goes."""
    link = Link("port1", VETH, 1500, peer="leg1", peer_space=HOST)
    wanted = Space("rs-12345678-n-1", links={"port1": link}, addresses={"port1": frozenset()})
    seen = ObservedNamespace(
        links={"lo": Link("lo", "", 65_536), "port1": link, "eth7": Link("eth7", VETH, 1500)},
        addresses={"port1": frozenset({"fe80::1/64"}), "lo": frozenset({"127.0.0.1/8"})},
    )
    assert steps(wanted, seen, HOST) == ([], [])
    assert not is_ours("docker0", HOST, HOST)
    assert is_ours("tap123", HOST, HOST)
    assert not is_ours("tap123", MACHINE, HOST)
    assert is_ours("rs12345678abcd", MACHINE, HOST)
    assert not is_ours("rs99999999abcd", MACHINE, HOST)


def test_a_tunnel_with_another_number_is_made_anew() -> None:
    """What cannot be changed is removed and made."""
    link = Link("vx1", VXLAN, 1450, number=7, local="192.0.2.1", port=4789)
    wanted = Space(HOST, links={"vx1": link})
    seen = ObservedNamespace(
        links={"lo": NOTHING.links["lo"], "vx1": msgspec.structs.replace(link, number=8)}
    )
    making, _ = steps(wanted, seen, HOST)
    assert [type(one) for one in making] == [RemoveLink, AddLink]
    assert alike(link, msgspec.structs.replace(link, mtu=9, mac="x", up=False))


def test_a_changed_table_replaces_and_a_foreign_one_stays() -> None:
    """The digest of what is known to be loaded decides; tables of ours that are not wanted go in the same transaction."""
    table = Table("inet", "rs_groups", "chain x { }")
    wanted = Space(HOST, tables=(table,))
    seen = ObservedNamespace(
        links={"lo": Link("lo", "", 1)}, tables={("inet", "rs_groups"): table.digest}
    )
    assert steps(wanted, seen, HOST) == ([], [])
    stale = msgspec.structs.replace(seen, tables={("inet", "rs_groups"): "", ("ip", "rs_old"): "x"})
    making, _ = steps(wanted, stale, HOST)
    assert making == [Rules(HOST, (table,), (("ip", "rs_old"),))]


def test_a_route_that_is_replaced_is_not_removed_first() -> None:
    """Between the two there is always one."""
    link = Link("port1", VETH, 1500, peer="leg1", peer_space=HOST)
    new = Path("0.0.0.0/0", "10.0.0.1", "port1")
    wanted = Space("rs-12345678-r-1", links={"port1": link}, paths=frozenset({new}))
    old = Path("0.0.0.0/0", "10.0.0.9", "port1")
    seen = ObservedNamespace(links={"lo": Link("lo", "", 1), "port1": link}, paths=frozenset({old}))
    _, wiring = steps(wanted, seen, HOST)
    assert wiring == [SetRoute(wanted.name, (new,))]


def routed(*paths: Path) -> tuple[Space, ObservedNamespace]:
    """A router with one leg, and the same as the kernel has it."""
    link = Link("port1", VETH, 1500, peer="leg1", peer_space=HOST)
    addresses = {"port1": frozenset({"10.0.0.1/24"})}
    wanted = Space(
        "rs-12345678-r-1", links={"port1": link}, addresses=addresses, paths=frozenset(paths)
    )
    links = {"lo": Link("lo", "", 1), "port1": link}
    return wanted, ObservedNamespace(links, addresses, frozenset({NEAR, *paths}))


NEAR = Path("10.0.0.0/24", "", "port1")


def test_all_ways_to_a_destination_are_one_route() -> None:
    """Two next hops share it, in any order; when both go it goes, and what somebody added by hand goes too."""
    ways = [Path("192.0.2.0/24", f"10.0.0.{number}", "port1") for number in (8, 9)]
    both, seen_both = routed(*ways)
    one, seen_one = routed(ways[0])
    none, seen_none = routed()
    assert steps(both, seen_both, HOST) == ([], [])
    assert steps(both, seen_one, HOST)[1] == [SetRoute(both.name, tuple(ways))]
    assert steps(one, seen_both, HOST)[1] == [SetRoute(one.name, (ways[0],))]
    assert steps(none, seen_both, HOST)[1] == [RemoveRoute(none.name, tuple(ways))]
    for by_hand in (
        Path("0.0.0.0/0", "10.0.0.9", "port1", metric=7),
        Path("192.0.2.0/24", "", "port1", on_link=True),
        Path("192.0.2.0/24", "", "", on_link=True),
    ):
        seen = msgspec.structs.replace(seen_none, paths=frozenset({NEAR, by_hand}))
        assert steps(none, seen, HOST)[1] == [RemoveRoute(none.name, (by_hand,))]


def test_the_kernels_own_route_to_a_network_is_made_again() -> None:
    """Somebody removed it, or gave it a next hop: the kernel makes it with the address and never again."""
    wanted, seen = routed()
    assert steps(wanted, seen, HOST) == ([], [])
    gone = msgspec.structs.replace(seen, paths=frozenset())
    assert steps(wanted, gone, HOST)[1] == [SetRoute(wanted.name, (NEAR,))]
    replaced = Path("10.0.0.0/24", "10.0.0.9", "port1")
    other = msgspec.structs.replace(seen, paths=frozenset({replaced}))
    assert steps(wanted, other, HOST)[1] == [SetRoute(wanted.name, (NEAR,))]


def test_an_address_in_a_network_that_the_machine_has_is_left_out() -> None:
    """Two clouds with one public network: the second does without, and says so."""
    link = Link("rs12345678aaaa", VETH, 1500, owner="net", peer="phy1", peer_space=HOST)
    name = link.name
    wanted = Space(MACHINE, links={name: link}, addresses={name: frozenset({"172.24.4.1/24"})})
    links = {"lo": Link("lo", "", 1), name: link}
    seen = ObservedNamespace(
        links=links, addresses={"rs99999999aaaa": frozenset({"172.24.4.1/24"})}
    )
    assert list(clashes(wanted, seen)) == [(name, "172.24.4.1/24")]
    assert steps(wanted, seen, HOST) == ([], [])
    free = ObservedNamespace(
        links=links, addresses={"eth0": frozenset({"192.0.2.1/24", "2001:db8::1/64"})}
    )
    assert clashes(wanted, free) == {}
    assert [type(one) for one in steps(wanted, free, HOST)[1]] == [AddAddress]
