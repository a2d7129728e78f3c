"""Exhaustive models of the snapshot, and of a backup beside a prune (docs/internals/backup.md)."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import pytest


def reachable(first: Any, steps: Callable[[Any], Iterator[Any]]) -> set[Any]:
    seen, pending = {first}, [first]
    while pending:
        pending += (new := set(steps(pending.pop())) - seen)
        seen |= new
    return seen


class Device(NamedTuple):
    phase: str = "idle"  # Then "paused", and "resumed" after its snapshot or its timeout.
    writing: frozenset[int] = frozenset()
    stored: frozenset[int] = frozenset()
    snapshot: frozenset[int] | None = None


class Cut(NamedTuple):
    """A client makes write 1 and then write 2. The database counts the acknowledged writes."""

    devices: tuple[Device, ...] = (Device(),) * 3
    acknowledged: int = 0
    database: int | None = None


def device_steps(state: Cut, device: Device, mutant: str) -> Iterator[Device]:
    if device.phase != "paused" or mutant == "unpaused":
        for write in {1, min(2, state.acknowledged + 1)} - device.stored:
            yield device._replace(writing=device.writing | {write})
    yield device._replace(writing=frozenset(), stored=device.stored | device.writing)
    if device.phase == "idle" and (state.database is None or mutant == "late-pause"):
        yield device._replace(phase="paused")
    if device.phase == "paused":
        yield device._replace(phase="resumed")
    may_take = device.phase == "paused" or (mutant, device.phase) == ("expired", "resumed")
    if may_take and device.snapshot is None and (state.database is not None or mutant == "early"):
        yield device._replace(phase="resumed", snapshot=device.stored)


def cut_steps(state: Cut, mutant: str) -> Iterator[Cut]:
    for number, device in enumerate(state.devices):
        others = state.devices[:number] + state.devices[number + 1 :]
        for changed in device_steps(state, device, mutant):
            yield state._replace(devices=tuple(sorted((*others, changed), key=hash)))
    if sum(state.acknowledged + 1 in device.stored for device in state.devices) >= 2:
        yield state._replace(acknowledged=state.acknowledged + 1)
    if state.database is None:
        yield state._replace(database=state.acknowledged)


@pytest.mark.parametrize("mutant", ["", "unpaused", "late-pause", "expired", "early", "minority"])
def test_snapshot_has_the_writes_of_the_database_and_at_most_one_more(mutant: str) -> None:
    def is_valid(state: Cut) -> bool:
        taken = [device.snapshot for device in state.devices if device.snapshot is not None]
        return state.database is None or all(
            {*range(1, state.database + 1)} <= set().union(*quorum) <= {*range(state.database + 2)}
            for quorum in itertools.combinations(taken, 1 if mutant == "minority" else 2)
        )

    assert all(map(is_valid, reachable(Cut(), lambda s: cut_steps(s, mutant)))) == (not mutant)


BACKUP = ("claim", "list packs", "write manifest", "check claim", "report success")
PRUNE = ("claim", "list manifests", "retire", "check claim", "delete pack", "delete marker")
ADDS = {"write manifest": "manifest", "retire": "marker", "report success": "success"}


def race_steps(state: Any, programs: tuple[tuple[str, ...], ...]) -> Iterator[Any]:
    """The repository has one pack that no backup needs, and that the new backup could reuse."""
    counters, claimant, facts = state
    for process, program in enumerate(programs):
        for step in program[counters[process] :][:1]:
            if step == "check claim" and claimant != process:
                continue
            if step == "list manifests" and {"manifest", "reused"} <= facts:
                continue
            after = (facts | {ADDS.get(step)}) - {step.removeprefix("delete ")}
            if step == "list packs" and "pack" in facts and "marker" not in facts:
                after |= {"reused"}
            advanced = tuple(count + (number == process) for number, count in enumerate(counters))
            yield advanced, process if step == "claim" else claimant, after


@pytest.mark.parametrize(
    ("backup", "prune"),
    [
        ("01234", "012345"),
        *((order, "012345") for order in ("10234", "01324")),
        *(("01234", order) for order in ("102345", "013245", "012354")),
    ],
)
def test_prune_spares_a_successful_backup_only_in_the_real_order(backup: str, prune: str) -> None:
    programs = tuple(BACKUP[int(n)] for n in backup), tuple(PRUNE[int(n)] for n in prune)
    states = reachable(((0, 0), None, frozenset({"pack"})), lambda s: race_steps(s, programs))
    is_safe = all("pack" in facts for *_, facts in states if {"success", "reused"} <= facts)
    assert is_safe == (programs == (BACKUP, PRUNE))
