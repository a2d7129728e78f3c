"""Tests that reconciliation converges from any observed to the desired state."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from computed.agent import reconcile
from computed.agent.fake_hypervisor import FakeGuest, FakeHypervisor
from computed.contract import (
    ABSENT,
    CRASHED,
    PAUSED,
    RUNNING,
    STOPPED,
    SUSPENDED,
    Capacity,
    Command,
    DesiredHostState,
    DesiredServer,
    Disk,
    Domain,
    Interface,
    Observed,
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
        disks=tuple(Disk(f"v{disk_id}", disk_id, f"vd{disk_id}", disk_id) for disk_id in disks),
        interfaces=tuple(
            Interface(port_id, "fa:16:3e:00:00:01", f"tap{port_id}") for port_id in nics
        ),
    )


def desired_state(*servers: DesiredServer) -> DesiredHostState:
    return DesiredHostState("1", "host1", servers)


def verbs(steps: list[reconcile.Step]) -> list[str]:
    return [step.verb for step in steps]


def test_new_server_is_defined_and_started() -> None:
    desired = DesiredServer("s1", domain(), RUNNING, (Command(1, "start"),))
    steps = reconcile.plan_steps(desired_state(desired), {}, {})
    assert verbs(steps) == ["define", "start"]
    assert steps[-1].command == 1
    observed = Observed("s1", RUNNING, disks=("a",), interfaces=("p",))
    assert reconcile.plan_steps(desired_state(desired), {"s1": observed}, {"s1": 1}) == []


def test_guest_that_powered_off_stays_off() -> None:
    desired = DesiredServer("s1", domain(), RUNNING, (Command(1, "start"),))
    observed = Observed("s1", STOPPED, disks=("a",), interfaces=("p",))
    assert reconcile.plan_steps(desired_state(desired), {"s1": observed}, {"s1": 1}) == []


def test_only_explicitly_removed_items_are_deleted() -> None:
    """A machine or device missing from the desired state stays, as it may be unknown."""
    observed = {"s1": Observed("s1", RUNNING), "s2": Observed("s2", STOPPED)}
    steps = reconcile.plan_steps(desired_state(DesiredServer("s2", None)), observed, {})
    assert [(step.server_id, step.verb) for step in steps] == [("s2", "destroy")]
    observed_server = Observed("s1", RUNNING, disks=("a", "b", "c"), interfaces=("p", "q", "r"))
    desired = DesiredServer("s1", domain(), RUNNING, gone=("b", "q", "x"))
    steps = reconcile.plan_steps(desired_state(desired), {"s1": observed_server}, {})
    assert [(step.verb, step.name) for step in steps] == [
        ("detach_disk", "b"),
        ("detach_interface", "q"),
    ]


def test_devices_are_detached_before_others_are_attached() -> None:
    desired = DesiredServer("s1", domain(disks=("a", "b"), nics=("q",)), RUNNING, gone=("c", "p"))
    observed = Observed("s1", RUNNING, disks=("a", "c"), interfaces=("p",))
    assert verbs(reconcile.plan_steps(desired_state(desired), {"s1": observed}, {})) == [
        "detach_disk",
        "detach_interface",
        "attach_disk",
        "attach_interface",
    ]


def test_disk_resize_waits_until_a_suspended_guest_resumes() -> None:
    """The command stays pending until the resize has been applied."""
    commands = (Command(1, "resize_disk", "a"),)
    steps_per_state = []
    for power, goal in ((RUNNING, SUSPENDED), (SUSPENDED, SUSPENDED), (SUSPENDED, RUNNING)):
        observed = {"s1": Observed("s1", power, disks=("a",), interfaces=("p",))}
        steps = reconcile.plan_steps(
            desired_state(DesiredServer("s1", domain(), goal, commands)), observed, {}
        )
        steps_per_state.append([(step.verb, step.command) for step in steps])
    assert steps_per_state == [[("suspend", 0)], [], [("resume", 0), ("resize_disk", 1)]]


def test_unresponsive_guest_is_powered_off_after_the_timeout() -> None:
    """The shutdown is requested once, and the power is cut after `stop_s`."""
    clock = [0.0]
    fake = FakeHypervisor(ENV, CAPACITY)
    executor = StepExecutor(fake, lambda: clock[0], {})
    fake.ignores_shutdown.add("s1")

    async def run() -> None:
        await executor.pass_once(
            desired_state(DesiredServer("s1", domain(), RUNNING, (Command(1, "start"),)))
        )
        off = desired_state(DesiredServer("s1", domain(), STOPPED, stop_s=60))
        await executor.pass_once(off)
        await executor.pass_once(off)
        assert fake.machines["s1"].power == RUNNING
        assert fake.verbs["shutdown"] == 1
        clock[0] = 61
        await executor.pass_once(off)
        assert fake.machines["s1"].power == STOPPED

    asyncio.run(run())


def test_one_servers_fault_does_not_affect_another() -> None:
    fake = FakeHypervisor(ENV, CAPACITY)
    executor = StepExecutor(fake, lambda: 0.0, {})
    command = (Command(1, "start"),)
    both = desired_state(
        DesiredServer("s1", domain(), RUNNING, command),
        DesiredServer("s2", domain("s2"), RUNNING, command),
    )

    async def run() -> None:
        fake.machines["s1"] = FakeGuest(domain(), RUNNING)
        fake.failing["attach_disk"] = Unavailable("Down", "no such export")
        await executor.pass_once(both)
        assert "no such export" in executor.faults["s1"]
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
def test_power_steps_precede_a_pending_detach(power: str, goal: str, kind: str, verb: str) -> None:
    """A device that cannot be detached must not block the action that would free it."""
    commands = (Command(1, kind),) if kind else ()
    desired = DesiredServer("s1", domain(disks=()), goal, commands, gone=("a",))
    observed = Observed("s1", power, disks=("a",), interfaces=("p",))
    assert verbs(reconcile.plan_steps(desired_state(desired), {"s1": observed}, {}))[0] == verb


@settings(max_examples=150, deadline=None, derandomize=True)
@given(
    power=st.sampled_from([ABSENT, RUNNING, STOPPED, PAUSED, SUSPENDED, CRASHED]),
    goal=st.sampled_from([RUNNING, STOPPED, PAUSED, SUSPENDED, ABSENT]),
    kinds=st.lists(st.sampled_from(["start", "reboot", "reset", "resize_disk"]), max_size=3),
    held=st.sets(st.sampled_from("abc")),
    asked=st.sets(st.sampled_from("abc")),
    done=st.integers(0, 3),
)
def test_steps_converge_to_the_desired_state(
    power: str, goal: str, kinds: list[str], held: set[str], asked: set[str], done: int
) -> None:
    """From any state and pending commands, a few passes leave no further steps."""
    fake = FakeHypervisor(ENV, CAPACITY)
    if power != ABSENT:
        machine = FakeGuest(domain(disks=tuple(sorted(held))), power)
        machine.disks = {disk.attachment_id: disk for disk in machine.domain.disks}
        fake.machines["s1"] = machine
    commands = tuple(
        Command(at + 1, kind, "a" if kind == "resize_disk" else "") for at, kind in enumerate(kinds)
    )
    executor = StepExecutor(fake, lambda: 0.0, {"s1": done})
    gone = tuple(sorted(held - asked))
    desired = DesiredServer(
        "s1", domain(disks=tuple(sorted(asked))), goal, commands, stop_s=1, gone=gone
    )
    host_state = desired_state(desired)
    restarted = any(command.kind != "resize_disk" and command.id > done for command in commands)
    # Only the guest can release a device, and a paused guest cannot.
    assume(not gone or restarted or not power == goal == PAUSED)

    async def run() -> None:
        for _ in range(8):
            if not await executor.pass_once(host_state):
                break
        else:
            pytest.fail("the steps do not end")
        assert executor.faults == {}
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
