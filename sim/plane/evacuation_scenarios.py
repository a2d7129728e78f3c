"""Scripted scenarios for automatic evacuation, in which machines lose power or freeze."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping

from sim.plane.driver import Simulation
from sim.plane.scenarios import ScriptedUser
from sim.plane.world import ScheduledKill

OPT_IN = {"HA_Enabled": "True"}
SOURCE, TARGET = "host1", "host2"
THRESHOLD_S = 60


class HostFailureUser(ScriptedUser):
    """User whose servers all start on `SOURCE`."""

    async def boot_on_source(self, *metadata_list: Mapping[str, str]) -> list[str]:
        """Create a running server on `SOURCE` with each metadata mapping, and return the IDs."""
        admin = self.simulation.caller("admin")
        service_id = self.scalar("SELECT service_id FROM compute_host WHERE name = ?", TARGET)
        path = f"/os-services/{service_id}"
        await admin.request("compute", "PUT", path, {"status": "disabled"})
        server_ids = [await self.boot(metadata=metadata) for metadata in metadata_list]
        await self.wait_until_idle()
        await admin.request("compute", "PUT", path, {"status": "enabled"})
        return server_ids

    def expect(self, server_id: str, host: str, vm_state: str = "active") -> None:
        """Report a violation unless a server has this host and state, after the fewest moves."""
        query = "SELECT host, vm_state, task_state FROM server WHERE id = ?"
        state = self.simulation.checker.rows(query, server_id)[0]
        moves = self.scalar("SELECT count(*) FROM compute_migration WHERE server_id = ?", server_id)
        if (*state, moves) != (host, vm_state, None, int(host != SOURCE)):
            self.record_violation(f"a server is {state} after {moves} moves, not {host} {vm_state}")


async def host_loses_power(simulation: Simulation) -> None:
    """Check that only opted-in servers move, with their data, and that a stopped one stays off."""
    user, cloud = HostFailureUser(simulation), simulation.cloud
    running, stopped, other = await user.boot_on_source(OPT_IN, OPT_IN, {})
    await user.attach_volume(running, await user.new_volume())
    await user.server_action(stopped, "os-stop")
    await user.wait_until_idle()
    await user.write()
    cloud.cut_power(SOURCE)
    await asyncio.sleep(THRESHOLD_S - 10)
    user.expect(running, SOURCE)
    await asyncio.sleep(30)
    user.expect(running, TARGET)
    user.expect(stopped, TARGET, "stopped")
    user.expect(other, SOURCE)
    if cloud.hypervisors[TARGET].machines[stopped].boots:
        user.record_violation("a stopped server was started by its evacuation")
    cloud.restore_power(SOURCE)
    await asyncio.sleep(5)
    if list(cloud.hypervisors[SOURCE].machines) != [other]:
        user.record_violation("a returning host kept a stale guest")


async def frozen_host_resumes(simulation: Simulation) -> None:
    """Freeze only the agent, then the whole machine. Only the second fault moves the server."""
    user, cloud = HostFailureUser(simulation), simulation.cloud
    [server] = await user.boot_on_source(OPT_IN)
    cloud.world.loop.freeze(cloud.running[SOURCE])
    await asyncio.sleep(THRESHOLD_S + 20)
    user.expect(server, SOURCE)
    cloud.unreachable.add(SOURCE)
    await asyncio.sleep(20)
    user.expect(server, TARGET)
    cloud.unreachable.clear()
    cloud.world.loop.thaw(cloud.running[SOURCE])
    await asyncio.sleep(5)
    if server in cloud.hypervisors[SOURCE].machines:
        user.record_violation("a resumed host kept a stale guest")


async def api_killed_during_evacuation(simulation: Simulation) -> None:
    """Kill the API between and during evacuations. Each server must move exactly once."""
    user, cloud, world = HostFailureUser(simulation), simulation.cloud, simulation.cloud.world
    server_ids = await user.boot_on_source(OPT_IN, OPT_IN, OPT_IN)
    simulation.nemesis.start()
    cloud.cut_power(SOURCE)
    for count in (1, 2):
        for _ in range(100_000):
            if user.scalar("SELECT count(*) FROM compute_migration") >= count:
                break
            await asyncio.sleep(0.002)
        for node in cloud.nodes:
            process = cloud.running[node]
            next_commit = world.commits[process] + 1
            world.scheduled_kills[process] = ScheduledKill(next_commit, after_commit=count == 2)
    await asyncio.sleep(2 * THRESHOLD_S)
    for server_id in server_ids:
        user.expect(server_id, TARGET)
    cloud.restore_power(SOURCE)


STORIES: Mapping[str, Callable[[Simulation], Awaitable[None]]] = {
    story.__name__: story
    for story in (host_loses_power, frozen_host_resumes, api_killed_during_evacuation)
}
