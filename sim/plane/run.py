"""Runner for control plane simulations, each in a fork of an initialized cloud.

Forking saves the cost of imports and installation for each run. It also lets a run exit without
cleanup. Objects of dead processes must never be garbage collected, because that would run their
`finally` blocks.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import random
import shutil
import sys
import time
import traceback
from collections import deque
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path

import msgspec

from sim.injection import inject
from sim.loop import NODE
from sim.plane.driver import Simulation, create_initial_resources
from sim.plane.faults import Faults, describe, swarm
from sim.plane.loop import ProcessLoop
from sim.plane.mutant_patches import PATCHES
from sim.plane.sim_cloud import SimCloud
from sim.plane.stories import STORIES
from sim.plane.world import World

TMPFS = Path("/dev/shm")  # noqa: S108 - a private subdirectory on tmpfs avoids disk waits
NAME = "ringstack-sim"
PROJECTS = ("demo", "demo", "demo", "other")
STEPS = 20


class Outcome(msgspec.Struct):
    """Result of one simulation run. `wrong` is empty if no invariant was violated."""

    name: str
    wrong: list[str] = []
    trace_hash: str = ""
    answers: dict[int, int] = {}
    kills: int = 0
    virtual_s: float = 0.0
    processor_s: float = 0.0
    faults: str = ""
    log: list[str] = []


class Scenario(msgspec.Struct, frozen=True):
    """Simulation to run: a random seed or a named story.

    `broken` names the rules that mutants disable.
    """

    seed: int
    story: str = ""
    broken: frozenset[str] = frozenset()
    calm: bool = False
    log: bool = False

    @property
    def name(self) -> str:
        """Story name, or the seed as a string."""
        return self.story or str(self.seed)


class LogCapture(logging.Handler):
    """Log handler that records product logs and treats logged exceptions as failures."""

    def __init__(self, world: World) -> None:
        super().__init__(logging.INFO)
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        text = record.getMessage()
        self._world.log_detail(f"{self._world.loop.now:.6f} {NODE.get()} {record.levelname} {text}")
        if record.exc_info and record.exc_info[1] is not None:
            error = record.exc_info[1]
            self._world.log_detail("".join(traceback.format_exception(error)))
            self._world.violations.append(
                f"unexpected: {record.msg.partition(' of ')[0]}: {error!r}"
            )


async def _initialize(simulation: Simulation) -> None:
    await simulation.start()
    await create_initial_resources(simulation.caller("admin"), sorted(set(PROJECTS)))
    await asyncio.sleep(3)


class Runner:
    """Initialized cloud with all processes stopped, from which runs are forked.

    `close` removes its files.
    """

    def __init__(self, nodes: int = 1) -> None:
        for stale in TMPFS.glob(f"{NAME}-*"):  # Remove directories left by killed runners.
            if not Path("/proc", stale.name.removeprefix(f"{NAME}-").partition("-")[0]).exists():
                shutil.rmtree(stale, ignore_errors=True)
        self._data = TMPFS / f"{NAME}-{os.getpid()}-{nodes}"
        shutil.rmtree(self._data, ignore_errors=True)
        self._data.mkdir()
        loop = ProcessLoop()
        asyncio.set_event_loop(loop)
        self._cloud = SimCloud(World(loop, random.Random(0), Faults()), self._data, nodes=nodes)
        simulation = Simulation(self._cloud, random.Random(0))
        loop.run_until_complete(_initialize(simulation))
        simulation.checker.close()
        for process in self._cloud.running.values():
            self._cloud.world.kill(process)
        gc.collect()
        gc.freeze()

    def close(self) -> None:
        """Remove the runner's data directory."""
        shutil.rmtree(self._data, ignore_errors=True)

    def outcomes(self, scenarios: Iterable[Scenario], concurrency: int = 1) -> Iterator[Outcome]:
        """Yield each scenario's outcome in order, running `concurrency` concurrently."""
        running: deque[tuple[int, int]] = deque()
        for scenario in scenarios:
            running.append(self._fork_scenario(scenario))
            if len(running) == concurrency:
                yield _collect_outcome(*running.popleft())
        while running:
            yield _collect_outcome(*running.popleft())

    def _fork_scenario(self, scenario: Scenario) -> tuple[int, int]:
        """Fork a child to run a scenario and return its PID and result pipe."""
        reader, writer = os.pipe()
        child = os.fork()
        if child:
            os.close(writer)
            return child, reader
        try:
            self._run_child(scenario, writer)
        finally:
            os._exit(0)  # The child must never continue into the parent's code.

    def _run_child(self, scenario: Scenario, writer: int) -> None:
        gc.disable()
        data = self._data.with_name(f"{self._data.name}-{os.getpid()}")
        try:
            shutil.copytree(self._data, data)
            self._cloud.data = data
            outcome = run_scenario(self._cloud, scenario)
        except BaseException:
            outcome = Outcome(scenario.name, ["the simulator failed: " + traceback.format_exc()])
        with os.fdopen(writer, "wb") as out:
            out.write(msgspec.json.encode(outcome))
        shutil.rmtree(data, ignore_errors=True)


def _collect_outcome(child: int, reader: int) -> Outcome:
    with os.fdopen(reader, "rb") as pipe:
        output = pipe.read()
    _, status = os.waitpid(child, 0)
    if not output:
        return Outcome("", [f"the simulator failed: its process exited with {status}"])
    return msgspec.json.decode(output, type=Outcome)


def run_scenario(cloud: SimCloud, scenario: Scenario) -> Outcome:
    """Run a scenario and return its outcome."""
    world, rng = cloud.world, random.Random(scenario.seed)
    faults = Faults() if scenario.calm or scenario.story else swarm(rng)
    world.set_faults(Faults())
    world.rng.seed(rng.getrandbits(64))
    for env in cloud.envs.values():
        env.reset(rng.getrandbits(64))
    world.log = [] if scenario.log else None
    logging.getLogger().handlers[:] = [LogCapture(world)]
    logging.getLogger("ringstack").setLevel(logging.INFO if scenario.log else logging.WARNING)
    simulation = Simulation(cloud, rng)
    began = time.process_time()
    script = STORIES[scenario.story] if scenario.story else partial(run_random_users, faults=faults)
    with inject(PATCHES, scenario.broken):
        violations = world.loop.run_until_complete(simulation.run_script(script))
    return Outcome(
        scenario.name,
        violations,
        simulation.checker.digest(world.trace),
        dict(simulation.ledger.status_counts),
        simulation.nemesis.kills,
        world.loop.now - 1000,
        time.process_time() - began,
        describe(faults),
        world.log or [],
    )


async def run_random_users(simulation: Simulation, faults: Faults) -> None:
    """Run random users concurrently while the nemesis injects faults."""
    simulation.cloud.world.set_faults(faults)
    simulation.nemesis.start()
    loop = simulation.cloud.world.loop
    starters = [
        partial(loop.create_task, simulation.user(project).run(STEPS)) for project in PROJECTS
    ]
    await asyncio.gather(
        *(loop.run_as(f"user{index}", begin) for index, begin in enumerate(starters))
    )


def main() -> None:
    """Read scenarios from stdin and write outcomes to stdout as JSON lines.

    Tests use this entry point. The command-line argument is the number of API processes.
    """
    runner = Runner(int(sys.argv[1]))
    try:
        for line in sys.stdin:
            for outcome in runner.outcomes([msgspec.json.decode(line, type=Scenario)]):
                print(msgspec.json.encode(outcome).decode(), flush=True)
    finally:
        runner.close()


if __name__ == "__main__":
    main()
