"""Exhaustive model of one live migration, which uses the decisions of the real protocol.

Every order of these events is explored: steps of the service, of both agents and of libvirt, lost
replies, old reports and desired states, agent restarts, power cuts and an abort. The service may
regard either host as down at any moment, which covers frozen and disconnected hosts. It keeps all
its state in one row, so a crash of the API or the database is only a delay.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import product
from typing import NamedTuple

import pytest

from computed import migration_protocol as protocol
from computed.migration_protocol import COPYING, ROLLING_BACK, SWITCHED, Decision, Facts

RUNNING, PAUSED, OFF, MIGRATED = "running", "paused", "off", "migrated"
FAULTS_MAX = 2
Decide = Callable[[Facts], Decision]


class World(NamedTuple):
    """The service's row, and each host's guest, desired state and agent."""

    row: Facts = Facts(COPYING, target_state=protocol.READY)
    source_guest: str = RUNNING
    source_order: tuple[str, bool] = (COPYING, False)  # The phase and the abort flag.
    source_step: str = "start"
    source_report: str = ""
    target_guest: str = OFF
    target_order: tuple[str, bool] = (COPYING, False)
    target_step: str = "accepting"
    target_report: str = protocol.READY
    hand_over_in_transit: bool = False
    is_copy_stale: bool = False  # The source has run since the target received its paused copy.
    has_lost_guest: bool = False  # A host had to boot the guest again.
    faults: int = 0


def service_steps(world: World, decide: Decide, *, suspects: bool) -> Iterator[World]:
    row = world.row
    if row.phase != COPYING:
        return
    yield world._replace(row=row._replace(abort=True))
    # A report stays deliverable until the host has a new one, and the row keeps the older one.
    yield world._replace(row=row._replace(source_state=world.source_report))
    yield world._replace(row=row._replace(target_state=world.target_report))
    for source_up, target_up in product((True, False) if suspects else (True,), repeat=2):
        changed = {
            Decision.WAIT: row,
            Decision.ABORT: row._replace(abort=True),
            Decision.REFUSE: row._replace(refuse=True),
            Decision.SWITCH: Facts(SWITCHED),
            Decision.ROLL_BACK: Facts(ROLLING_BACK),
        }[decide(row._replace(source_up=source_up, target_up=target_up))]
        yield world._replace(row=changed)


def run_on_source(world: World) -> World:
    return world._replace(source_guest=RUNNING, is_copy_stale=world.target_guest == PAUSED)


def source_steps(world: World) -> Iterator[World]:
    (phase, abort), step, guest = world.source_order, world.source_step, world.source_guest
    yield world._replace(source_order=(world.row.phase, world.row.abort))
    if phase == SWITCHED:
        yield world._replace(source_guest=OFF)
    elif phase == ROLLING_BACK:
        yield run_on_source(world)._replace(
            has_lost_guest=world.has_lost_guest or guest in {OFF, MIGRATED}
        )
    elif step == "start":
        may_send = guest in {RUNNING, PAUSED} and not abort
        yield world._replace(source_step="sending" if may_send else "settling")
    elif step in {"sending", "finishing"}:
        yield world._replace(source_step="settling")  # An error, a timeout or a lost reply.
        if step == "finishing":
            yield world._replace(source_guest=MIGRATED, source_step="settling")
        elif world.target_step == "accepting" and world.target_guest == OFF:
            yield world._replace(
                source_guest=PAUSED,
                target_guest=PAUSED,
                is_copy_stale=False,
                source_step="finishing",
            )
    elif guest == PAUSED:
        yield run_on_source(world)
    else:
        was_sent = guest == MIGRATED
        state = protocol.source_state(was_sent=was_sent, has_guest=guest == RUNNING, abort=abort)
        yield world._replace(source_report=state, hand_over_in_transit=was_sent)


def target_steps(world: World) -> Iterator[World]:
    (phase, refuse), step, guest = world.target_order, world.target_step, world.target_guest
    yield world._replace(target_order=(world.row.phase, world.row.refuse))
    if step == "resuming":  # Runs to its end, even if the desired state has changed.
        resumed = RUNNING if guest == PAUSED else guest
        yield world._replace(target_guest=resumed, target_step="", target_report=protocol.RESUMED)
    elif phase == SWITCHED:
        is_lost = world.has_lost_guest or guest == OFF
        yield world._replace(target_guest=RUNNING, target_step="", has_lost_guest=is_lost)
    elif phase == ROLLING_BACK:
        yield world._replace(target_guest=OFF, target_step="")
    elif guest == RUNNING:
        yield world._replace(target_step="", target_report=protocol.RESUMED)
    elif refuse:
        yield world._replace(target_guest=OFF, target_step="", target_report=protocol.REFUSED)
    elif step == "start":
        yield world._replace(target_step="accepting", target_report=protocol.READY)
    if step == "accepting" and world.hand_over_in_transit:
        yield world._replace(target_step="resuming")


def fault_steps(world: World, *, power_cuts: bool) -> Iterator[World]:
    if world.faults == FAULTS_MAX:
        return
    world, row = world._replace(faults=world.faults + 1), world.row
    new_source = world._replace(source_step="start", source_order=(row.phase, row.abort))
    new_target = world._replace(target_step="start", target_order=(row.phase, row.refuse))
    yield from (new_source, new_target)
    if power_cuts:
        yield new_source._replace(source_guest=OFF)
        yield new_target._replace(target_guest=OFF)


def explore(decide: Decide, *, hosts_fail: bool) -> dict[World, set[World]]:
    """Return all reachable worlds, each with its successors when no further fault occurs."""
    graph: dict[World, set[World]] = {}
    pending = [World()]
    while pending:
        if (world := pending.pop()) in graph:
            continue
        assert (world.source_guest, world.target_guest) != (RUNNING, RUNNING), "two running copies"
        graph[world] = {
            *service_steps(world, decide, suspects=False),
            *source_steps(world),
            *target_steps(world),
        }
        pending += graph[world]
        pending += service_steps(world, decide, suspects=hosts_fail)
        pending += fault_steps(world, power_cuts=hosts_fail)
    return graph


def is_finished(world: World) -> bool:
    guests = world.row.phase, world.source_guest, world.target_guest
    return guests in {(SWITCHED, OFF, RUNNING), (ROLLING_BACK, RUNNING, OFF)}


def test_one_copy_runs_and_every_migration_can_finish() -> None:
    graph = explore(protocol.decide, hosts_fail=True)
    for world in graph:
        if world.target_guest == RUNNING and not world.has_lost_guest:
            assert not world.is_copy_stale, "memory older than the disks has resumed"
        on_source, on_target = protocol.may_run_on(world.row)
        assert on_source or world.source_guest != RUNNING
        assert on_target or world.target_guest != RUNNING
    finishing = set(filter(is_finished, graph))
    while more := {world for world in graph.keys() - finishing if graph[world] & finishing}:
        finishing |= more
    assert finishing == graph.keys()


def test_guest_survives_agent_restarts_and_aborts() -> None:
    assert not any(world.has_lost_guest for world in explore(protocol.decide, hosts_fail=False))


@pytest.mark.parametrize(
    ("is_hasty", "decision"),
    [
        (lambda facts: not facts.source_up, Decision.SWITCH),
        (lambda facts: not facts.target_up, Decision.ROLL_BACK),
        (lambda facts: facts.abort, Decision.ROLL_BACK),
        (lambda facts: facts.source_state == protocol.LOST, Decision.ROLL_BACK),
        (lambda facts: facts.source_state == protocol.FAILED, Decision.ROLL_BACK),
    ],
)
def test_model_detects_a_decision_without_a_final_state(
    is_hasty: Callable[[Facts], bool], decision: Decision
) -> None:
    with pytest.raises(AssertionError, match="two running copies"):
        explore(
            lambda facts: decision if is_hasty(facts) else protocol.decide(facts), hosts_fail=True
        )
