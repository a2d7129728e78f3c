"""Wanted and observed become steps; steps lead to what is wanted, from everywhere, and then there are none."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from computed.agent import reconcile
from computed.agent.fake_hypervisor import FakeHypervisor, Machine
from computed.contract import (
    ABSENT,
    CRASHED,
    PAUSED,
    RUNNING,
    STOPPED,
    SUSPENDED,
    Capacity,
    DesiredHostState,
    DesiredServer,
    Disk,
    Domain,
    Interface,
    Observed,
    Order,
)
from core.errors import Unavailable
from core.real import RealEnv
from tests.support.step_executor import StepExecutor

CAPACITY = Capacity(4, 8192, 100, "fake", 1, "host1")
ENV = RealEnv()


def domain(
    name: str = "s1", disks: tuple[str, ...] = ("a",), nics: tuple[str, ...] = ("p",)
) -> Domain:
    return Domain(
        name,
        f"instance-{name}",
        512,
        1,
        disks=tuple(Disk(f"v{one}", one, f"vd{one}", one) for one in disks),
        interfaces=tuple(Interface(one, "fa:16:3e:00:00:01", f"tap{one}") for one in nics),
    )


def wanted(*servers: DesiredServer) -> DesiredHostState:
    return DesiredHostState("1", "host1", servers)


def verbs(found: list[reconcile.Step]) -> list[str]:
    return [step.verb for step in found]


def test_a_new_server_is_defined_and_started_and_its_order_is_done() -> None:
    one = DesiredServer("s1", domain(), RUNNING, (Order(1, "start"),))
    found = reconcile.steps(wanted(one), {}, {})
    assert verbs(found) == ["define", "start"]
    assert found[-1].order == 1
    seen = Observed("s1", RUNNING, disks=("a",), interfaces=("p",))
    assert reconcile.steps(wanted(one), {"s1": seen}, {"s1": 1}) == []


def test_a_guest_that_powered_itself_off_stays_off() -> None:
    one = DesiredServer("s1", domain(), RUNNING, (Order(1, "start"),))
    seen = Observed("s1", STOPPED, disks=("a",), interfaces=("p",))
    assert reconcile.steps(wanted(one), {"s1": seen}, {"s1": 1}) == []


def test_only_what_is_ordered_away_goes() -> None:
    """A machine or a device of which nobody speaks stays: whoever made the list may not know of it."""
    seen = {"s1": Observed("s1", RUNNING), "s2": Observed("s2", STOPPED)}
    found = reconcile.steps(wanted(DesiredServer("s2", None)), seen, {})
    assert [(step.server_id, step.verb) for step in found] == [("s2", "destroy")]
    held = Observed("s1", RUNNING, disks=("a", "b", "c"), interfaces=("p", "q", "r"))
    one = DesiredServer("s1", domain(), RUNNING, gone=("b", "q", "x"))
    found = reconcile.steps(wanted(one), {"s1": held}, {})
    assert [(step.verb, step.name) for step in found] == [
        ("detach_disk", "b"),
        ("detach_interface", "q"),
    ]


def test_devices_are_changed_by_difference_and_what_goes_goes_first() -> None:
    one = DesiredServer("s1", domain(disks=("a", "b"), nics=("q",)), RUNNING, gone=("c", "p"))
    seen = Observed("s1", RUNNING, disks=("a", "c"), interfaces=("p",))
    assert verbs(reconcile.steps(wanted(one), {"s1": seen}, {})) == [
        "detach_disk",
        "detach_interface",
        "attach_disk",
        "attach_interface",
    ]


def test_a_guest_that_sleeps_hears_of_its_disk_when_it_wakes() -> None:
    """And an order is open until that has worked."""
    orders = (Order(1, "resize_disk", "a"),)
    found = []
    for power, goal in ((RUNNING, SUSPENDED), (SUSPENDED, SUSPENDED), (SUSPENDED, RUNNING)):
        seen = {"s1": Observed("s1", power, disks=("a",), interfaces=("p",))}
        steps = reconcile.steps(wanted(DesiredServer("s1", domain(), goal, orders)), seen, {})
        found.append([(step.verb, step.order) for step in steps])
    assert found == [[("suspend", 0)], [], [("resume", 0), ("resize_disk", 1)]]


def test_a_deaf_guest_is_powered_off_after_its_time() -> None:
    """Asked once, waited for, then its power is cut."""
    clock = [0.0]
    fake = FakeHypervisor(ENV, CAPACITY)
    hands = StepExecutor(fake, lambda: clock[0], {})
    fake.deaf.add("s1")

    async def run() -> None:
        await hands.pass_once(wanted(DesiredServer("s1", domain(), RUNNING, (Order(1, "start"),))))
        off = wanted(DesiredServer("s1", domain(), STOPPED, stop_s=60))
        await hands.pass_once(off)
        await hands.pass_once(off)
        assert fake.machines["s1"].power == RUNNING
        assert fake.verbs["shutdown"] == 1
        clock[0] = 61
        await hands.pass_once(off)
        assert fake.machines["s1"].power == STOPPED

    asyncio.run(run())


def test_one_servers_trouble_is_not_anothers() -> None:
    fake = FakeHypervisor(ENV, CAPACITY)
    hands = StepExecutor(fake, lambda: 0.0, {})
    order = (Order(1, "start"),)
    both = wanted(
        DesiredServer("s1", domain(), RUNNING, order),
        DesiredServer("s2", domain("s2"), RUNNING, order),
    )

    async def run() -> None:
        fake.machines["s1"] = Machine(domain(), RUNNING)
        fake.failing["attach_disk"] = Unavailable("Down", "no such export")
        await hands.pass_once(both)
        assert "no such export" in hands.faults["s1"]
        assert fake.machines["s2"].power == RUNNING

    asyncio.run(run())


@pytest.mark.parametrize(
    ("power", "goal", "kind", "verb"),
    [
        (PAUSED, RUNNING, "", reconcile.RESUME),
        (PAUSED, STOPPED, "", reconcile.STOP),
        (RUNNING, STOPPED, "", reconcile.SHUTDOWN),
        (RUNNING, RUNNING, "reset", reconcile.STOP),
    ],
)
def test_a_guest_that_lets_go_of_nothing_still_obeys(
    power: str, goal: str, kind: str, verb: str
) -> None:
    """A device that cannot go now is no reason not to do what would free it."""
    orders = (Order(1, kind),) if kind else ()
    one = DesiredServer("s1", domain(disks=()), goal, orders, gone=("a",))
    seen = Observed("s1", power, disks=("a",), interfaces=("p",))
    assert verbs(reconcile.steps(wanted(one), {"s1": seen}, {}))[0] == verb


@settings(max_examples=150, deadline=None, derandomize=True)
@given(
    power=st.sampled_from([ABSENT, RUNNING, STOPPED, PAUSED, SUSPENDED, CRASHED]),
    goal=st.sampled_from([RUNNING, STOPPED, PAUSED, SUSPENDED, ABSENT]),
    kinds=st.lists(st.sampled_from(["start", "reboot", "reset", "resize_disk"]), max_size=3),
    held=st.sets(st.sampled_from("abc")),
    asked=st.sets(st.sampled_from("abc")),
    done=st.integers(0, 3),
)
def test_steps_lead_to_what_is_wanted(
    power: str, goal: str, kinds: list[str], held: set[str], asked: set[str], done: int
) -> None:
    """From every state, with every order open, a few passes end with no step left and the state wanted."""
    fake = FakeHypervisor(ENV, CAPACITY)
    if power != ABSENT:
        machine = Machine(domain(disks=tuple(sorted(held))), power)
        machine.disks = {disk.attachment_id: disk for disk in machine.domain.disks}
        fake.machines["s1"] = machine
    orders = tuple(
        Order(at + 1, kind, "a" if kind == "resize_disk" else "") for at, kind in enumerate(kinds)
    )
    hands = StepExecutor(fake, lambda: 0.0, {"s1": done})
    gone = tuple(sorted(held - asked))
    one = DesiredServer("s1", domain(disks=tuple(sorted(asked))), goal, orders, stop_s=1, gone=gone)
    goal_now = wanted(one)
    restarted = any(order.kind != "resize_disk" and order.id > done for order in orders)
    # only a guest lets go of a device, and this one stands still
    assume(not gone or restarted or not power == goal == PAUSED)

    async def run() -> None:
        for _ in range(8):
            if not await hands.pass_once(goal_now):
                break
        else:
            pytest.fail("the steps do not end")
        assert hands.faults == {}
        if goal == ABSENT:
            assert "s1" not in fake.machines
            return
        machine = fake.machines["s1"]
        assert set(machine.disks) == asked
        if power == STOPPED and goal != STOPPED and not restarted:
            assert machine.power == power
        else:
            assert machine.power == goal or (machine.power == CRASHED and goal == STOPPED)

    asyncio.run(run())
