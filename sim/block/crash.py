"""Crash test that recovers a volume workload at every point and checks a model.

`check(seed, ...)` records a workload (`sim.block.workload`) on in-memory objects in virtual time.
For each crash point and for subsets of the in-flight changes, a new volume engine instance
recovers from the stored objects.

Every volume must be in a state that its history allows, and every snapshot must be unchanged. A
write, garbage collection and another attachment must then succeed. `broken` disables safety rules,
to verify that the test detects their absence.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, NamedTuple, TypeVar

import msgspec
import numpy as np

from core.errors import NotFound, RingstackError
from sim.block.crash_store import CrashObjects, CrashPoint, StoreState
from sim.block.model import AllowedStates, Content, Expected, block_data, content_of
from sim.block.mutant_patches import PATCHES
from sim.block.workload import STEPS, Workload, run_workload
from sim.env import SimEnv
from sim.injection import inject
from sim.loop import SimLoop
from volume.context import create_context
from volume.contract import BLOCK_BYTES
from volume.keys import MemoryKeys
from volume.manager import StoreVolumes
from volume.tuning import Tuning

MUTANTS = tuple(PATCHES)
VIOLATIONS_MAX = 20
SMALL_TUNING = Tuning(
    batch_blocks=6,
    window=3,
    leaf_blocks=16,
    idle_s=0.02,
    checkpoint_entries=6,
    checkpoint_blocks=30,
    delta_bytes=300,
    delta_runs=24,
    parts_max=6,
    collect_min_blocks=8,
    small_blocks=2,
    small_count=6,
    small_quiet=3,
    small_dead=4,
    check_every=1,
    rows_kept=3,
    replay_ahead=4,
    cache_bytes=128 * 1024,
    pieces_max=8,
)

T = TypeVar("T")


class Report(msgspec.Struct):
    """Crash test results.

    `points` counts the recorded crash points. `crashes` counts recoveries, one for each subset of
    in-flight changes that was tried.
    """

    seed: int
    points: int = 0
    tried: int = 0
    crashes: int = 0
    steps: dict[str, int] = msgspec.field(default_factory=dict)
    wrong: list[str] = msgspec.field(default_factory=list)


class Trial(NamedTuple):
    """One crash scenario to recover from."""

    number: int
    world: StoreState
    expected: Expected
    long: bool  # Also collect garbage and attach again.


def check(
    seed: int,
    *,
    steps: int = 150,
    points: int | None = None,
    broken: frozenset[str] = frozenset(),
    enough: int = VIOLATIONS_MAX,
    progress: Callable[[int, int], None] | None = None,
) -> Report:
    """Record a workload and test recovery at its crash points.

    `points` limits the test to about that many evenly spaced points. The test stops after `enough`
    violations.
    """
    with inject(PATCHES, broken):
        workload, recorded = record(seed, steps, SMALL_TUNING)
    report = Report(
        seed, points=len(recorded), steps=workload.counts, wrong=list(workload.violations)
    )
    stride = max(1, len(recorded) // points) if points else 1
    rng = random.Random(seed)
    chosen = range(0, len(recorded), stride)
    for done, number in enumerate(chosen):
        if len(report.wrong) >= enough:
            break
        report.tried += 1
        for world in recorded[number].crash_states(rng):
            report.crashes += 1
            trial = Trial(number, world, recorded[number].expected, rng.random() < 0.2)
            report.wrong += [f"point {number}: {violation}" for violation in recover(seed, trial)]
        if progress is not None:
            progress(done + 1, len(chosen))
    return report


def record(
    seed: int, steps: int, tuning: Tuning, kinds: Sequence[tuple[str, int]] = STEPS
) -> tuple[Workload, list[CrashPoint]]:
    """Run the workload once and return it with its recorded crash points."""
    workload = Workload(seed, kinds)
    objects = CrashObjects({}, random.Random(seed + 1), workload.expected)

    async def run(env: SimEnv) -> None:
        workload.volumes = StoreVolumes(create_context(env, objects, MemoryKeys(env), tuning))
        await run_workload(workload, steps)
        objects.record_point()

    in_virtual_time(run, seed)
    return workload, objects.points


def recover(seed: int, trial: Trial) -> list[str]:
    """Recover from one crash and return the violations found."""

    async def run(env: SimEnv) -> list[str]:
        objects = CrashObjects(trial.world, random.Random(seed))
        volumes = StoreVolumes(create_context(env, objects, MemoryKeys(env), SMALL_TUNING))
        return await verify(volumes, trial)

    return in_virtual_time(run, seed + trial.number)


async def verify(volumes: StoreVolumes, trial: Trial) -> list[str]:
    """Check every volume and snapshot, then check the volumes after further writes."""
    violations = []
    for name, allowed in trial.expected.volumes.items():
        violations += await _verify_volume(volumes, name, allowed, long=trial.long)
    for key, allowed in trial.expected.snapshots.items():
        content = await _try_read(_read_snapshot(volumes, *key))
        violations += _violations(f"snapshot {key}", allowed, content)
    return violations


async def _verify_volume(
    volumes: StoreVolumes, name: str, allowed: AllowedStates, *, long: bool
) -> list[str]:
    content = await _try_read(_read_volume(volumes, name))
    violations = _violations(f"volume {name}", allowed, content)
    if violations or content is None or isinstance(content, str):
        return violations
    after = await _try_read(_write_and_reattach(volumes, name, long=long))
    if isinstance(after, str) or after is None:
        return [f"volume {name} is unusable after recovery: {after}"]
    content[0] = 7
    return (
        []
        if np.array_equal(content, after)
        else [f"volume {name} changed unexpectedly when used after recovery"]
    )


def _violations(subject: str, allowed: AllowedStates, content: Content | str | None) -> list[str]:
    violations = content if isinstance(content, str) else allowed.violation(content)
    return [f"{subject} {violations}"] if violations else []


async def _try_read(work: Coroutine[Any, Any, Content]) -> Content | str | None:
    """Await a read and return its content, None if missing, or an error message."""
    try:
        return await work
    except NotFound as error:
        if error.code in {"NoSuchVolume", "NoSuchSnapshot"}:
            return None
        return f"cannot be read: {error.code}: {error}"
    except RingstackError as error:
        return f"cannot be read: {error.code}: {error}"


def _decode_content(data: bytes) -> Content:
    content = content_of(data)
    return np.full(1, 1 << 63, np.uint64) if content is None else content


async def _read_volume(volumes: StoreVolumes, name: str) -> Content:
    disk = await volumes.attach(name, "recovery")
    try:
        return _decode_content(bytes(await disk.read(0, disk.size)))
    finally:
        disk.abandon()


async def _write_and_reattach(volumes: StoreVolumes, name: str, *, long: bool) -> Content:
    """Write a block, optionally collect garbage, then attach again and read."""
    disk = await volumes.attach(name, "recovery")
    await disk.write(0, block_data(7, 1), durable=True)
    if long:
        await disk.maintenance.stop()
        await disk.maintenance.sweep()
        await disk.maintenance.collect_all()
    disk.abandon()
    return await _read_volume(volumes, name)


async def _read_snapshot(volumes: StoreVolumes, name: str, snapshot: str) -> Content:
    view = await volumes.view(name, snapshot_id=snapshot)
    assert view.size % BLOCK_BYTES == 0
    return _decode_content(bytes(await view.read(0, view.size)))


def in_virtual_time(work: Callable[[SimEnv], Coroutine[Any, Any, T]], seed: int) -> T:
    """Run a coroutine on a new virtual-time loop and return its result.

    Remaining tasks are cancelled.
    """
    loop = SimLoop()
    try:
        result = loop.run_until_complete(work(SimEnv(loop, random.Random(seed))))
        for tasks in list(loop.tasks_of.values()):
            for task in list(tasks):
                task.cancel()
        loop.run_until_complete(_run_iteration())
        return result
    finally:
        loop.close()


async def _run_iteration() -> None:
    """Run one loop iteration so that cancelled tasks can finish."""
