"""Scripted scenarios for live migration, in which a process is killed or frozen at each step."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from itertools import product

from computed.contract import RUNNING
from sim.plane.driver import Simulation
from sim.plane.scenarios import ScriptedUser
from sim.plane.world import ScheduledKill

STEPS = ("accept", "connect", "paused", "received", "sent", "hand over", "activate", "activated")
FREEZE_S = 40.0  # Long enough for a host to count as down, and for a job's lease to expire.


class MigratingUser(ScriptedUser):
    """User with one server, which an administrator live-migrates."""

    server_id = ""

    async def set_up(self) -> None:
        """Create the server with a volume."""
        self.server_id, _ = await self.server_with_volume()

    def running_on(self) -> list[str]:
        """Return the hosts that run the guest, and report a violation if there are several."""
        hosts = [
            host
            for host, hypervisor in self.simulation.cloud.hypervisors.items()
            if (guest := hypervisor.machines.get(self.server_id)) and guest.power == RUNNING
        ]
        if len(hosts) > 1:
            self.record_violation("a guest runs on two hosts")
        return hosts

    async def migrate_with(self, fault: Callable[[str], None]) -> None:
        """Migrate the server, call `fault` at each step, and check the result."""

        def on_step(step: str) -> None:
            self.running_on()
            fault(step)

        for hypervisor in self.simulation.cloud.hypervisors.values():
            hypervisor.migrator.on_step = on_step
        await self.write()
        body = {"os-migrateLive": {"host": None, "block_migration": "auto"}}
        path = f"/servers/{self.server_id}/action"
        await self.simulation.caller("admin").request("compute", "POST", path, body)
        for _ in range(int(FREEZE_S) + 10):
            await asyncio.sleep(1)
            self.running_on()
        await self.wait_until_idle()
        host = self.scalar("SELECT host FROM server WHERE id = ?", self.server_id)
        if self.running_on() != [host]:
            self.record_violation(f"a migrated server on {host} runs on {self.running_on()}")


async def _at_each_step(simulation: Simulation, fault: Callable[[str], None]) -> None:
    """Migrate a server repeatedly, with a fault of each machine at each step."""
    user = MigratingUser(simulation)
    await user.set_up()
    simulation.nemesis.start()
    for machine, step in product(("node1", *simulation.cloud.hosts), STEPS):
        pending = {step: machine}

        def inject(name: str, pending: dict[str, str] = pending) -> None:
            if name in pending:
                fault(simulation.cloud.running[pending.pop(name)])

        await user.migrate_with(inject)


async def process_killed_during_live_migration(simulation: Simulation) -> None:
    """Kill the API or an agent at each step of the transfer."""
    await _at_each_step(simulation, simulation.cloud.world.kill)


async def process_frozen_during_live_migration(simulation: Simulation) -> None:
    """Freeze the API or an agent at each step of the transfer."""
    loop = simulation.cloud.world.loop

    def freeze(process: str) -> None:
        loop.freeze(process)
        loop.run_as("client", lambda: loop.call_later(FREEZE_S, loop.thaw, process))

    await _at_each_step(simulation, freeze)


async def api_killed_at_each_commit_of_live_migration(simulation: Simulation) -> None:
    """Kill the API before and after the commits of a migration."""
    user, cloud, world = MigratingUser(simulation), simulation.cloud, simulation.cloud.world
    await user.set_up()
    simulation.nemesis.start()
    for commit in range(1, 24):
        process = cloud.running["node1"]
        world.scheduled_kills[process] = ScheduledKill(
            world.commits[process] + commit, after_commit=commit % 2 == 1
        )
        await user.migrate_with(lambda _: None)


STORIES: Mapping[str, Callable[[Simulation], Awaitable[None]]] = {
    story.__name__: story
    for story in (
        process_killed_during_live_migration,
        process_frozen_during_live_migration,
        api_killed_at_each_commit_of_live_migration,
    )
}
