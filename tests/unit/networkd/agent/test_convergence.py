"""Tests that the agent converges from any state, and then makes no more changes."""

from __future__ import annotations

import msgspec
from hypothesis import given, settings

from networkd.contract import HostState
from networkd.plan.diff import (
    EMPTY_NAMESPACE,
    ObservedNamespace,
    address_conflicts,
    can_update_in_place,
    is_managed_link,
    steps,
)
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import MACHINE, VETH, VXLAN, Link, Namespace, Path, Table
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
from tests.unit.networkd.agent.model_kernel import ModelKernel

HOST = "rs-12345678"
HOST_CONFIG = HostConfig(HOST, tunnel_address="192.0.2.1")


@settings(max_examples=40)
@given(states(), states())
def test_any_state_converges_to_any_other(before: HostState, after: HostState) -> None:
    """The real loop needs at most three passes, and an unchanged plan needs no steps."""
    kernel = ModelKernel()
    for state in (before, after):
        desired = plan(state, HOST_CONFIG)
        assert not desired.faults
        for _ in range(2):
            kernel.settle(desired)
        kernel.drop_spaces(desired)
        kernel.done.clear()
        assert kernel.settle(desired) == 0, kernel.done
        assert kernel.spaces.keys() == desired.spaces.keys()
        for space in desired.spaces.values():
            observed = kernel.observe(space.name)
            assert observed is not None
            assert space.links.keys() == observed.links.keys() - {"lo"}


@settings(max_examples=10)
@given(states())
def test_taps_come_up_only_after_their_rules_are_loaded(state: HostState) -> None:
    """Otherwise a guest could send unfiltered frames."""
    kernel = ModelKernel()
    kernel.settle(plan(state, HOST_CONFIG))
    rules_step_index = next(
        number
        for number, step in enumerate(kernel.done)
        if isinstance(step, Rules) and step.space == HOST
    )
    for number, step in enumerate(kernel.done):
        if isinstance(step, SetLink) and step.name.startswith("tap") and step.up:
            assert number > rules_step_index


def test_foreign_interfaces_and_addresses_are_left_alone() -> None:
    """The agent ignores interfaces with other names and addresses that the kernel adds."""
    link = Link("port1", VETH, 1500, peer="leg1", peer_space=HOST)
    desired = Namespace("rs-12345678-n-1", links={"port1": link}, addresses={"port1": frozenset()})
    observed = ObservedNamespace(
        links={"lo": Link("lo", "", 65_536), "port1": link, "eth7": Link("eth7", VETH, 1500)},
        addresses={"port1": frozenset({"fe80::1/64"}), "lo": frozenset({"127.0.0.1/8"})},
    )
    assert steps(desired, observed, HOST) == ([], [])
    assert not is_managed_link("docker0", HOST, HOST)
    assert is_managed_link("tap123", HOST, HOST)
    assert not is_managed_link("tap123", MACHINE, HOST)
    assert is_managed_link("rs12345678abcd", MACHINE, HOST)
    assert not is_managed_link("rs99999999abcd", MACHINE, HOST)


def test_tunnel_with_different_vni_is_recreated() -> None:
    """The VNI of an existing link cannot be changed in place."""
    link = Link("vx1", VXLAN, 1450, number=7, local="192.0.2.1", port=4789)
    desired = Namespace(HOST, links={"vx1": link})
    observed = ObservedNamespace(
        links={"lo": EMPTY_NAMESPACE.links["lo"], "vx1": msgspec.structs.replace(link, number=8)}
    )
    link_steps, _ = steps(desired, observed, HOST)
    assert [type(step) for step in link_steps] == [RemoveLink, AddLink]
    assert can_update_in_place(link, msgspec.structs.replace(link, mtu=9, mac="x", up=False))


def test_changed_table_is_replaced_and_stale_tables_are_removed() -> None:
    """The digest of the loaded table decides.

    The agent's obsolete tables are removed in the same transaction.
    """
    table = Table("inet", "rs_groups", "chain x { }")
    desired = Namespace(HOST, tables=(table,))
    observed = ObservedNamespace(
        links={"lo": Link("lo", "", 1)}, tables={("inet", "rs_groups"): table.digest}
    )
    assert steps(desired, observed, HOST) == ([], [])
    stale = msgspec.structs.replace(
        observed, tables={("inet", "rs_groups"): "", ("ip", "rs_old"): "x"}
    )
    link_steps, _ = steps(desired, stale, HOST)
    assert link_steps == [Rules(HOST, (table,), (("ip", "rs_old"),))]


def test_replaced_route_is_not_removed_first() -> None:
    """The destination must have a route at all times."""
    link = Link("port1", VETH, 1500, peer="leg1", peer_space=HOST)
    new = Path("0.0.0.0/0", "10.0.0.1", "port1")
    desired = Namespace("rs-12345678-r-1", links={"port1": link}, paths=frozenset({new}))
    old = Path("0.0.0.0/0", "10.0.0.9", "port1")
    observed = ObservedNamespace(
        links={"lo": Link("lo", "", 1), "port1": link}, paths=frozenset({old})
    )
    _, wiring = steps(desired, observed, HOST)
    assert wiring == [SetRoute(desired.name, (new,))]


def router_states(*paths: Path) -> tuple[Namespace, ObservedNamespace]:
    """Return the desired and matching observed state of a router with one interface."""
    link = Link("port1", VETH, 1500, peer="leg1", peer_space=HOST)
    addresses = {"port1": frozenset({"10.0.0.1/24"})}
    desired = Namespace(
        "rs-12345678-r-1", links={"port1": link}, addresses=addresses, paths=frozenset(paths)
    )
    links = {"lo": Link("lo", "", 1), "port1": link}
    return desired, ObservedNamespace(links, addresses, frozenset({CONNECTED_ROUTE, *paths}))


CONNECTED_ROUTE = Path("10.0.0.0/24", "", "port1")


def test_next_hops_to_a_destination_form_one_route() -> None:
    """The route is removed with its last next hop. Manually added routes are removed too."""
    next_hops = [Path("192.0.2.0/24", f"10.0.0.{number}", "port1") for number in (8, 9)]
    both, observed_both = router_states(*next_hops)
    single, observed_single = router_states(next_hops[0])
    none, observed_none = router_states()
    assert steps(both, observed_both, HOST) == ([], [])
    assert steps(both, observed_single, HOST)[1] == [SetRoute(both.name, tuple(next_hops))]
    assert steps(single, observed_both, HOST)[1] == [SetRoute(single.name, (next_hops[0],))]
    assert steps(none, observed_both, HOST)[1] == [RemoveRoute(none.name, tuple(next_hops))]
    for manual_route in (
        Path("0.0.0.0/0", "10.0.0.9", "port1", metric=7),
        Path("192.0.2.0/24", "", "port1", on_link=True),
        Path("192.0.2.0/24", "", "", on_link=True),
    ):
        observed = msgspec.structs.replace(
            observed_none, paths=frozenset({CONNECTED_ROUTE, manual_route})
        )
        assert steps(none, observed, HOST)[1] == [RemoveRoute(none.name, (manual_route,))]


def test_connected_route_is_restored() -> None:
    """The kernel creates this route only with the address.

    After a manual change, the agent must restore it.
    """
    desired, observed = router_states()
    assert steps(desired, observed, HOST) == ([], [])
    without_route = msgspec.structs.replace(observed, paths=frozenset())
    assert steps(desired, without_route, HOST)[1] == [SetRoute(desired.name, (CONNECTED_ROUTE,))]
    replaced = Path("10.0.0.0/24", "10.0.0.9", "port1")
    other = msgspec.structs.replace(observed, paths=frozenset({replaced}))
    assert steps(desired, other, HOST)[1] == [SetRoute(desired.name, (CONNECTED_ROUTE,))]


def test_address_that_clashes_with_machine_network_is_skipped() -> None:
    """If two clouds use the same public network, the second skips it and reports that."""
    link = Link("rs12345678aaaa", VETH, 1500, owner="net", peer="phy1", peer_space=HOST)
    name = link.name
    desired = Namespace(MACHINE, links={name: link}, addresses={name: frozenset({"172.24.4.1/24"})})
    links = {"lo": Link("lo", "", 1), name: link}
    observed = ObservedNamespace(
        links=links, addresses={"rs99999999aaaa": frozenset({"172.24.4.1/24"})}
    )
    assert list(address_conflicts(desired, observed)) == [(name, "172.24.4.1/24")]
    assert steps(desired, observed, HOST) == ([], [])
    free = ObservedNamespace(
        links=links, addresses={"eth0": frozenset({"192.0.2.1/24", "2001:db8::1/64"})}
    )
    assert address_conflicts(desired, free) == {}
    assert [type(step) for step in steps(desired, free, HOST)[1]] == [AddAddress]
