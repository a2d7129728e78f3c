"""Runs histories of the control plane, each in a fork of a process that has a cloud at rest.

So a history pays neither for imports nor for an installation, and may leave everything behind: what belongs to dead processes
must never be collected, because that would run their `finally`.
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
from sim.plane.faults import Faults, swarm, told
from sim.plane.loop import ProcessLoop
from sim.plane.site import SimCloud
from sim.plane.stage import Stage, furnish
from sim.plane.stories import STORIES
from sim.plane.world import World

MEMORY = Path("/dev/shm")  # noqa: S108 - a directory of our own in it; a disk would be waited for
NAME = "ringstack-sim"
PROJECTS = ("demo", "demo", "demo", "other")
STEPS = 20

Script = Callable[[Stage], Awaitable[None]]


class Outcome(msgspec.Struct):
    """How a history ended. `wrong` is empty when every promise held."""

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
    """What is to be run: a seed, or a story by its name; `broken` are rules that are left out."""

    seed: int
    story: str = ""
    broken: frozenset[str] = frozenset()
    calm: bool = False
    log: bool = False

    @property
    def name(self) -> str:
        """How it is told from others."""
        return self.story or str(self.seed)


class LogCapture(logging.Handler):
    """What the product logs, as part of the history; its errors are wrong."""

    def __init__(self, world: World) -> None:
        super().__init__(logging.INFO)
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        """See logging."""
        text = record.getMessage()
        self._world.remember(f"{self._world.loop.now:.6f} {NODE.get()} {record.levelname} {text}")
        if record.exc_info and record.exc_info[1] is not None:
            error = record.exc_info[1]
            self._world.remember("".join(traceback.format_exception(error)))
            self._world.wrong.append(f"unexpected: {record.msg.partition(' of ')[0]}: {error!r}")


async def _begin(stage: Stage) -> None:
    await stage.start()
    await furnish(stage.caller("admin"), sorted(set(PROJECTS)))
    await asyncio.sleep(3)


class Runner:
    """A cloud at rest, all of whose processes have been stopped. `close` removes its files."""

    def __init__(self, nodes: int = 1) -> None:
        for left in MEMORY.glob(f"{NAME}-*"):  # by one that was killed
            if not Path("/proc", left.name.removeprefix(f"{NAME}-").partition("-")[0]).exists():
                shutil.rmtree(left, ignore_errors=True)
        self._data = MEMORY / f"{NAME}-{os.getpid()}-{nodes}"
        shutil.rmtree(self._data, ignore_errors=True)
        self._data.mkdir()
        loop = ProcessLoop()
        asyncio.set_event_loop(loop)
        self._site = SimCloud(World(loop, random.Random(0), Faults()), self._data, nodes=nodes)
        stage = Stage(self._site, random.Random(0))
        loop.run_until_complete(_begin(stage))
        stage.judge.close()
        for process in self._site.running.values():
            self._site.world.kill(process)
        gc.collect()
        gc.freeze()

    def close(self) -> None:
        """Remove what it has on disk."""
        shutil.rmtree(self._data, ignore_errors=True)

    def outcomes(self, plays: Iterable[Scenario], at_once: int = 1) -> Iterator[Outcome]:
        """How histories end, in their order; so many run side by side."""
        running: deque[tuple[int, int]] = deque()
        for play in plays:
            running.append(self._begin(play))
            if len(running) == at_once:
                yield _end(*running.popleft())
        while running:
            yield _end(*running.popleft())

    def _begin(self, play: Scenario) -> tuple[int, int]:
        """A history in a process of its own: its id, and where it tells the outcome."""
        reader, writer = os.pipe()
        child = os.fork()
        if child:
            os.close(writer)
            return child, reader
        try:
            self._tell(play, writer)
        finally:
            os._exit(0)  # whatever happens: the child must not go on as its parent

    def _tell(self, play: Scenario, writer: int) -> None:
        gc.disable()
        data = self._data.with_name(f"{self._data.name}-{os.getpid()}")
        try:
            shutil.copytree(self._data, data)
            self._site.data = data
            outcome = perform(self._site, play)
        except BaseException:
            outcome = Outcome(play.name, ["the simulator broke: " + traceback.format_exc()])
        with os.fdopen(writer, "wb") as out:
            out.write(msgspec.json.encode(outcome))
        shutil.rmtree(data, ignore_errors=True)


def _end(child: int, reader: int) -> Outcome:
    with os.fdopen(reader, "rb") as pipe:
        found = pipe.read()
    _, status = os.waitpid(child, 0)
    if not found:
        return Outcome("", [f"the simulator broke: its process ended with {status}"])
    return msgspec.json.decode(found, type=Outcome)


def perform(site: SimCloud, play: Scenario) -> Outcome:
    """A history from its beginning to its verdict."""
    world, rng = site.world, random.Random(play.seed)
    faults = Faults() if play.calm or play.story else swarm(rng)
    world.become(Faults())
    world.rng.seed(rng.getrandbits(64))
    for machine in site.envs.values():
        machine.begin(rng.getrandbits(64), play.broken)
    world.log = [] if play.log else None
    logging.getLogger().handlers[:] = [LogCapture(world)]
    logging.getLogger("ringstack").setLevel(logging.INFO if play.log else logging.WARNING)
    stage = Stage(site, rng)
    began = time.process_time()
    script = STORIES[play.story] if play.story else partial(live, faults=faults)
    wrong = world.loop.run_until_complete(stage.play(script))
    return Outcome(
        play.name,
        wrong,
        stage.judge.digest(world.trace),
        dict(stage.ledger.answers),
        stage.nemesis.kills,
        world.loop.now - 1000,
        time.process_time() - began,
        told(faults),
        world.log or [],
    )


async def live(stage: Stage, faults: Faults) -> None:
    """What happens in a seed: users work while things go wrong."""
    stage.site.world.become(faults)
    stage.nemesis.start()
    loop = stage.site.world.loop
    work = [partial(loop.create_task, stage.user(project).work(STEPS)) for project in PROJECTS]
    await asyncio.gather(*(loop.run_as(f"user{at}", begin) for at, begin in enumerate(work)))


def main() -> None:
    """For tests: plays come in and outcomes go out, each a line of JSON. The argument is the number of API processes."""
    theatre = Runner(int(sys.argv[1]))
    try:
        for line in sys.stdin:
            for outcome in theatre.outcomes([msgspec.json.decode(line, type=Scenario)]):
                print(msgspec.json.encode(outcome).decode(), flush=True)
    finally:
        theatre.close()


if __name__ == "__main__":
    main()
