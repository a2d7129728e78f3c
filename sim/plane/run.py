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
from collections.abc import Awaitable, Callable, Iterable, Iterator
from functools import partial
from pathlib import Path

import msgspec

from sim.loop import NODE
from sim.plane.faults import Faults, describe, swarm
from sim.plane.loop import ProcessLoop
from sim.plane.site import SimCloud
from sim.plane.stage import Stage, create_initial_resources
from sim.plane.stories import STORIES
from sim.plane.world import World

MEMORY = Path("/dev/shm")  # noqa: S108 - a private subdirectory on tmpfs avoids disk waits
NAME = "ringstack-sim"
PROJECTS = ("demo", "demo", "demo", "other")
STEPS = 20

Script = Callable[[Stage], Awaitable[None]]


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


async def _begin(stage: Stage) -> None:
    await stage.start()
    await create_initial_resources(stage.caller("admin"), sorted(set(PROJECTS)))
    await asyncio.sleep(3)


class Runner:
    """Initialized cloud with all processes stopped, from which runs are forked.

    `close` removes its files.
    """

    def __init__(self, nodes: int = 1) -> None:
        for left in MEMORY.glob(f"{NAME}-*"):  # Remove directories left by killed runners.
            if not Path("/proc", left.name.removeprefix(f"{NAME}-").partition("-")[0]).exists():
                shutil.rmtree(left, ignore_errors=True)
        self._data = MEMORY / f"{NAME}-{os.getpid()}-{nodes}"
        shutil.rmtree(self._data, ignore_errors=True)
        self._data.mkdir()
        loop = ProcessLoop()
        asyncio.set_event_loop(loop)
        self._cloud = SimCloud(World(loop, random.Random(0), Faults()), self._data, nodes=nodes)
        stage = Stage(self._cloud, random.Random(0))
        loop.run_until_complete(_begin(stage))
        stage.checker.close()
        for process in self._cloud.running.values():
            self._cloud.world.kill(process)
        gc.collect()
        gc.freeze()

    def close(self) -> None:
        """Remove the runner's data directory."""
        shutil.rmtree(self._data, ignore_errors=True)

    def outcomes(self, plays: Iterable[Scenario], at_once: int = 1) -> Iterator[Outcome]:
        """Yield each scenario's outcome in order, running `at_once` concurrently."""
        running: deque[tuple[int, int]] = deque()
        for play in plays:
            running.append(self._begin(play))
            if len(running) == at_once:
                yield _end(*running.popleft())
        while running:
            yield _end(*running.popleft())

    def _begin(self, play: Scenario) -> tuple[int, int]:
        """Fork a child to run a scenario and return its PID and result pipe."""
        reader, writer = os.pipe()
        child = os.fork()
        if child:
            os.close(writer)
            return child, reader
        try:
            self._run_child(play, writer)
        finally:
            os._exit(0)  # The child must never continue into the parent's code.

    def _run_child(self, play: Scenario, writer: int) -> None:
        gc.disable()
        data = self._data.with_name(f"{self._data.name}-{os.getpid()}")
        try:
            shutil.copytree(self._data, data)
            self._cloud.data = data
            outcome = perform(self._cloud, play)
        except BaseException:
            outcome = Outcome(play.name, ["the simulator failed: " + traceback.format_exc()])
        with os.fdopen(writer, "wb") as out:
            out.write(msgspec.json.encode(outcome))
        shutil.rmtree(data, ignore_errors=True)


def _end(child: int, reader: int) -> Outcome:
    with os.fdopen(reader, "rb") as pipe:
        output = pipe.read()
    _, status = os.waitpid(child, 0)
    if not output:
        return Outcome("", [f"the simulator failed: its process exited with {status}"])
    return msgspec.json.decode(output, type=Outcome)


def perform(site: SimCloud, play: Scenario) -> Outcome:
    """Run a scenario and return its outcome."""
    world, rng = site.world, random.Random(play.seed)
    faults = Faults() if play.calm or play.story else swarm(rng)
    world.set_faults(Faults())
    world.rng.seed(rng.getrandbits(64))
    for machine in site.envs.values():
        machine.begin(rng.getrandbits(64), play.broken)
    world.log = [] if play.log else None
    logging.getLogger().handlers[:] = [LogCapture(world)]
    logging.getLogger("ringstack").setLevel(logging.INFO if play.log else logging.WARNING)
    stage = Stage(site, rng)
    began = time.process_time()
    script = STORIES[play.story] if play.story else partial(run_random_users, faults=faults)
    wrong = world.loop.run_until_complete(stage.run_script(script))
    return Outcome(
        play.name,
        wrong,
        stage.checker.digest(world.trace),
        dict(stage.ledger.answers),
        stage.nemesis.kills,
        world.loop.now - 1000,
        time.process_time() - began,
        describe(faults),
        world.log or [],
    )


async def run_random_users(stage: Stage, faults: Faults) -> None:
    """Run random users concurrently while the nemesis injects faults."""
    stage.cloud.world.set_faults(faults)
    stage.nemesis.start()
    loop = stage.cloud.world.loop
    work = [partial(loop.create_task, stage.user(project).work(STEPS)) for project in PROJECTS]
    await asyncio.gather(*(loop.run_as(f"user{at}", begin) for at, begin in enumerate(work)))


def main() -> None:
    """Read scenarios from stdin and write outcomes to stdout as JSON lines.

    Tests use this entry point. The command-line argument is the number of API processes.
    """
    theatre = Runner(int(sys.argv[1]))
    try:
        for line in sys.stdin:
            for outcome in theatre.outcomes([msgspec.json.decode(line, type=Scenario)]):
                print(msgspec.json.encode(outcome).decode(), flush=True)
    finally:
        theatre.close()


if __name__ == "__main__":
    main()
