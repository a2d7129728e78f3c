"""Process faults for the simulated cloud: kills at commits, SIGSTOP, clock steps."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable

from sim.plane.faults import Faults
from sim.plane.sim_cloud import SimCloud
from sim.plane.world import ScheduledKill

COMMITS_AHEAD = 25  # A kill happens at one of this many upcoming commits.
FREEZES_S = (2, 12, 25, 70)
CLOCK_STEPS_S = (-30, -5, 5, 22, 40, 90)


class Nemesis:
    """Random fault injector, with a supervisor that restarts dead processes."""

    def __init__(self, cloud: SimCloud, rng: random.Random) -> None:
        self._cloud, self._world, self._rng = cloud, cloud.world, rng
        self._tasks: list[asyncio.Task[None]] = []
        self.kills = 0

    def start(self) -> None:
        """Start the supervisor and the enabled faults."""
        faults = self._world.faults
        kinds = (
            (faults.kill_every_s, self._kill),
            (faults.freeze_every_s, self._freeze),
            (faults.clock_every_s, self._step_clock),
        )
        self._tasks = [asyncio.ensure_future(self._supervise())]
        self._tasks += [asyncio.ensure_future(self._repeat(*kind)) for kind in kinds if kind[0]]

    async def stop(self) -> None:
        """Stop all faults, resume frozen processes and restart dead ones."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self._world.scheduled_kills.clear()
        for process in list(self._world.loop.frozen):
            self._world.loop.thaw(process)
        self._world.set_faults(Faults())
        self._restart_dead()
        self._tasks = [asyncio.ensure_future(self._supervise())]

    async def _repeat(self, interval_s: float, inject: Callable[[], None]) -> None:
        while True:
            await asyncio.sleep(self._rng.expovariate(1 / interval_s))
            inject()

    def _kill(self) -> None:
        """Kill an API process at an upcoming commit, or a host agent immediately."""
        cloud, world = self._cloud, self._world
        machine = self._rng.choice(cloud.nodes * 3 + cloud.hosts)
        process = cloud.running[machine]
        if machine in cloud.hosts:
            world.kill(process)
        else:
            commit = world.commits[process] + self._rng.randint(1, COMMITS_AHEAD)
            world.scheduled_kills[process] = ScheduledKill(
                commit, after_commit=self._rng.random() < 0.5
            )

    def _freeze(self) -> None:
        cloud, loop = self._cloud, self._world.loop
        process = cloud.running[self._rng.choice(cloud.nodes + cloud.hosts)]
        seconds = self._rng.choice(FREEZES_S) * self._rng.random()
        if process not in loop.dead:
            self._world.note("frozen", process, seconds)
            loop.freeze(process)
            loop.call_later(seconds, loop.thaw, process)

    def _step_clock(self) -> None:
        machine, step_s = self._rng.choice(self._cloud.nodes), self._rng.choice(CLOCK_STEPS_S)
        self._world.note("clock", machine, step_s)
        self._cloud.envs[machine].skew_us += step_s * 1_000_000

    async def _supervise(self) -> None:
        while True:
            await asyncio.sleep(0.3 + 2 * self._rng.random())
            self._restart_dead()

    def _restart_dead(self) -> None:
        for machine, process in list(self._cloud.running.items()):
            if process in self._world.loop.dead:
                self.kills += 1
                self._cloud.start(machine)
