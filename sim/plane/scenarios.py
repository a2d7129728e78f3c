"""Scripted scenarios (stories) with specific kills, clock steps and delays.

Each story reproduces a past bug. A bug found by a seed is saved as a story, because any change to
the product or the simulator changes that seed's history.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from sim.plane.driver import Simulation
from sim.plane.faults import Faults
from sim.plane.users import User
from sim.plane.world import ScheduledKill

# Commit numbers, counted from a request's start, at each of which the process is killed once.
COMMITS = range(1, 13, 2)


class ScriptedUser(User):
    """User whose actions are dictated by a story."""

    def __init__(self, simulation: Simulation) -> None:
        super().__init__(
            simulation.cloud, simulation.ledger, simulation.checker, "demo", simulation.fork_rng()
        )
        self.simulation = simulation

    async def wait_until_idle(self) -> None:
        """Wait until no operation is in progress."""
        await self.simulation.wait_until_idle()

    async def boot(self, **overrides: Any) -> str:
        """Request a new server and return its ID without waiting."""
        networks = [{"uuid": self.initial.network}]
        body = {"name": "s", "flavorRef": "a", "imageRef": self.initial.image, "networks": networks}
        return str(await self.create("server", {**body, **overrides}))

    async def new_volume(self) -> str:
        """Create a volume, wait until it is ready and return its ID."""
        name = await self.create("volume", {"size": 1})
        await self.wait_until_idle()
        return str(name)

    async def attach_volume(self, server: str, volume: str, *, dies: bool = False) -> int:
        """Request a volume attachment and return the HTTP status."""
        if dies:
            self.ledger.deleted_with[volume] = {server}
        body = {"volumeId": volume, "delete_on_termination": dies}
        path = f"/servers/{server}/os-volume_attachments"
        status, _ = await self.request("compute", "POST", path, {"volumeAttachment": body})
        return status

    async def server_with_volume(self) -> tuple[str, str]:
        """Create a running server with an attached volume and return both IDs."""
        volume, server = await self.new_volume(), await self.boot()
        await self.wait_until_idle()
        await self.attach_volume(server, volume)
        await self.wait_until_idle()
        return server, volume

    async def server_action(self, server: str, action: str, **values: Any) -> None:
        """Request a server action and report a violation if it is rejected."""
        status, response = await self.post_action("compute", f"/servers/{server}", action, **values)
        if status >= 400:
            self.record_violation(f"{action} was rejected: {response}")

    async def delete_server(self, server: str) -> None:
        """Delete a server and report a violation if the request is rejected."""
        if await self.remove("server", server) >= 400:
            self.record_violation("a server cannot be deleted")

    async def freeze_agents(self, seconds: float = 80.0) -> None:
        """Freeze all host agents for `seconds`, then wait until the cloud is idle."""
        cloud = self.simulation.cloud
        loop, running = cloud.world.loop, [cloud.running[host] for host in cloud.hosts]
        for process in running:
            loop.freeze(process)
        await asyncio.sleep(seconds)
        for process in running:
            loop.thaw(process)
        await self.wait_until_idle()

    def scalar(self, query: str, *values: str) -> Any:
        """Return the first column of a query's first row."""
        return self.simulation.checker.rows(query, *values)[0][0]


async def snapshots_outlive_a_server(simulation: Simulation) -> None:
    """Check that delete-on-termination does not delete a volume's snapshots."""
    user = ScriptedUser(simulation)
    volume, server = await user.new_volume(), await user.boot()
    await user.wait_until_idle()
    await user.attach_volume(server, volume, dies=True)
    await user.wait_until_idle()
    await user.create("snapshot", {"volume_id": volume, "force": True})
    await user.wait_until_idle()
    await user.remove("server", server)


async def failed_build_keeps_shared_volume(simulation: Simulation) -> None:
    """Check that a failed build does not delete a volume that it never attached.

    Two servers request the same volume, the second with delete-on-termination. The volume must
    survive when the first server is deleted.
    """
    user = ScriptedUser(simulation)
    volume = await user.new_volume()
    root = {"boot_index": 0, "uuid": user.initial.image, "source_type": "image"}
    data = {"boot_index": 1, "uuid": volume, "source_type": "volume"}

    async def boot(*, dies: bool) -> str:
        disks = [
            {**root, "destination_type": "local"},
            {**data, "destination_type": "volume", "delete_on_termination": dies},
        ]
        return await user.boot(block_device_mapping_v2=disks)

    first_server = await boot(dies=False)
    await boot(dies=True)
    await asyncio.sleep(10)
    await user.remove("server", first_server)


async def a_failed_attach_deletes_nothing(simulation: Simulation) -> None:
    """Time out an attachment on a frozen host. The volume must be released, not deleted."""
    user, cloud = ScriptedUser(simulation), simulation.cloud
    volume, server = await user.new_volume(), await user.boot()
    await user.wait_until_idle()
    for host in cloud.hosts:
        cloud.world.loop.freeze(cloud.running[host])
    await user.attach_volume(server, volume, dies=True)
    await asyncio.sleep(700)


async def failed_reimage_keeps_volume(simulation: Simulation) -> None:
    """Check that a failed reimage preserves the volume, even after deferred jobs run."""
    user, world = ScriptedUser(simulation), simulation.cloud.world
    volume, server = await user.new_volume(), await user.boot()
    await user.wait_until_idle()
    await user.attach_volume(server, volume)
    await user.wait_until_idle()
    await user.write()
    await user.request("compute", "DELETE", f"/servers/{server}/os-volume_attachments/{volume}")
    await user.wait_until_idle()
    world.set_faults(Faults(refuse=1.0))
    await user.post_action(
        "volume", f"/volumes/{volume}", "os-reimage", image_id=user.initial.image
    )
    simulation.advance_one_day()  # Advance past the reimage deadline.
    await asyncio.sleep(60)
    world.set_faults(Faults())
    await user.wait_until_idle()
    reset_status = {"os-reset_status": {"status": "available"}}
    await simulation.caller("admin").request(
        "volume", "POST", f"/volumes/{volume}/action", reset_status
    )
    simulation.advance_one_day()


async def no_attach_during_reimage(simulation: Simulation) -> None:
    """Check that a volume cannot be attached while it is being reimaged."""
    user = ScriptedUser(simulation)
    volume, server = await user.new_volume(), await user.boot()
    await user.wait_until_idle()
    simulation.cloud.world.extra_delays["volumes clone"] = 8.0
    await user.post_action(
        "volume", f"/volumes/{volume}", "os-reimage", image_id=user.initial.image
    )
    await asyncio.sleep(1)
    attachment = {"volume_uuid": volume, "instance_uuid": server}
    status, _ = await user.request("volume", "POST", "/attachments", {"attachment": attachment})
    if status < 400:
        user.record_violation("a volume was attached while it was being reimaged")


async def one_port_one_server(simulation: Simulation) -> None:
    """Check that a port requested by two servers ends up on only one."""
    user = ScriptedUser(simulation)
    port = await user.create("port", {"network_id": user.initial.network})
    for _ in range(2):
        await user.boot(networks=[{"port": port}])
    await user.wait_until_idle()


async def unshelve_after_port_deleted(simulation: Simulation) -> None:
    """Delete a server's port and check that the server can still be unshelved.

    The port's address may be reassigned in the meantime.
    """
    user = ScriptedUser(simulation)
    server = await user.boot()
    await user.wait_until_idle()
    query = "SELECT port_id FROM interface WHERE server_id = ?"
    ((port,),) = simulation.checker.rows(query, server)
    await user.request("network", "DELETE", f"/ports/{port}")
    await user.wait_until_idle()
    path = f"/servers/{server}"
    await user.post_action("compute", path, "shelve")
    await user.wait_until_idle()
    await user.post_action("compute", path, "unshelve")
    await user.wait_until_idle()
    state = simulation.checker.rows("SELECT vm_state FROM server WHERE id = ?", server)
    if state != [("active",)]:
        user.record_violation(f"a server cannot be unshelved: {state}")


async def concurrent_volume_attachments(simulation: Simulation) -> None:
    """Check that concurrently attached volumes get distinct device names."""
    user = ScriptedUser(simulation)
    server, volumes = await user.boot(), [await user.new_volume() for _ in range(3)]
    await asyncio.gather(*(user.attach_volume(server, volume) for volume in volumes))
    await user.wait_until_idle()
    await user.check_invariants()


async def deleted_while_built(simulation: Simulation) -> None:
    """Send two delete requests for each of several servers that are still building.

    Once a delete request is acknowledged, the server must remain deleting or deleted.
    """
    user = ScriptedUser(simulation)
    servers = [await user.boot() for _ in range(6)]
    for _ in range(2):
        await asyncio.gather(*(user.remove("server", server) for server in servers))
        await asyncio.sleep(0.05)
        await user.check_invariants()


async def server_deleted_during_create_image(simulation: Simulation) -> None:
    """Delete a server while an image of it is being created.

    The image must complete or be deleted, and no disk may be left behind.
    """
    user = ScriptedUser(simulation)
    server = await user.boot()
    await user.wait_until_idle()
    simulation.cloud.world.extra_delays["volumes snapshot"] = 5.0
    path, image_options = f"/servers/{server}", {"name": "of-server"}
    _, response = await user.post_action("compute", path, "createImage", **image_options)
    user.record_provisional_image(response["image_id"])
    await asyncio.sleep(1)
    await user.delete_server(server)


async def volume_backed_server_deleted_during_create_image(simulation: Simulation) -> None:
    """Delete a volume-backed server while an image of it is being created.

    The volume snapshots taken for the image belong to the user, not to the server.
    """
    user = ScriptedUser(simulation)
    volume = await user.create("volume", {"size": 1, "imageRef": user.initial.image})
    await user.wait_until_idle()
    disk = {"boot_index": 0, "uuid": volume, "source_type": "volume"}
    disks = [{**disk, "destination_type": "volume"}]
    server = await user.boot(imageRef="", block_device_mapping_v2=disks)
    await user.wait_until_idle()
    simulation.cloud.world.extra_delays["volumes snapshot"] = 5.0
    path, image_options = f"/servers/{server}", {"name": "of-server"}
    _, response = await user.post_action("compute", path, "createImage", **image_options)
    user.record_provisional_image(response["image_id"])
    await asyncio.sleep(1)
    await user.delete_server(server)


async def image_deleted_during_creation(simulation: Simulation) -> None:
    """Delete an image before slow storage writes its data. The data must be deleted too."""
    user, cloud = ScriptedUser(simulation), simulation.cloud
    server = await user.boot()
    await user.wait_until_idle()
    before = len(cloud.volumes._volumes)
    cloud.world.extra_delays["volumes clone"] = 1.5
    path = f"/servers/{server}"
    _, response = await user.post_action("compute", path, "createImage", name="of-server")
    user.record_provisional_image(response["image_id"])
    await asyncio.sleep(0.7)
    await user.remove("image", response["image_id"])
    for _ in range(10_000):
        if len(cloud.volumes._volumes) > before:
            break
        await asyncio.sleep(0.0005)
    cloud.world.extra_delays["volumes snapshot"] = 15.0


async def server_deleted_during_disk_creation(simulation: Simulation) -> None:
    """Delete a server before slow storage creates its disk. The disk must be deleted too."""
    user = ScriptedUser(simulation)
    simulation.cloud.world.extra_delays["volumes clone"] = 8.0
    server = await user.boot()
    await asyncio.sleep(1)
    await user.remove("server", server)


async def a_clock_jumps_while_a_server_is_built(simulation: Simulation) -> None:
    """Step the clock during a slow build, so that another worker takes over the job.

    The first attempt then resumes after the job has finished.
    """
    user, cloud = ScriptedUser(simulation), simulation.cloud
    cloud.world.extra_delays["exports open"] = 15.0
    await user.boot()
    await asyncio.sleep(1)
    cloud.envs["node1"].skew_us += 22_000_000
    await asyncio.sleep(20)


async def _freeze_before_guest_start(simulation: Simulation, action: str, **values: Any) -> None:
    """Freeze the hosts just before a guest starts, until the operation times out.

    The guest must still start with its disks.
    """
    user = ScriptedUser(simulation)
    server, _ = await user.server_with_volume()
    query = "SELECT command_number FROM server WHERE id = ?"
    before = user.scalar(query, server)
    await user.server_action(server, action, **values)
    for _ in range(100_000):
        if user.scalar(query, server) != before:
            break
        await asyncio.sleep(0.0005)
    await user.freeze_agents()


async def hosts_frozen_during_rebuild(simulation: Simulation) -> None:
    """Freeze hosts during a rebuild. The new disk must be attached and the old deleted."""
    await _freeze_before_guest_start(simulation, "rebuild", imageRef=User.initial.image)


async def hosts_frozen_during_resize(simulation: Simulation) -> None:
    """Freeze hosts during a resize. The user's volumes must also stay attached."""
    await _freeze_before_guest_start(simulation, "resize", flavorRef="b")


async def hosts_frozen_during_shelve(simulation: Simulation) -> None:
    """Freeze hosts during a shelve. The unfinished image must not remain."""
    user = ScriptedUser(simulation)
    server, _ = await user.server_with_volume()
    await user.server_action(server, "shelve")
    await user.freeze_agents()


async def hosts_frozen_during_detach(simulation: Simulation) -> None:
    """Freeze hosts during a detach. The volume must end up available and unplugged."""
    user = ScriptedUser(simulation)
    server, volume = await user.server_with_volume()
    await user.request("compute", "DELETE", f"/servers/{server}/os-volume_attachments/{volume}")
    await user.freeze_agents()
    if user.scalar("SELECT status FROM block_volume WHERE id = ?", volume) != "available":
        user.record_violation("a volume is still attached after a detach")


async def shelve_during_attach(simulation: Simulation) -> None:
    """Shelve a server during a volume attachment. The attachment must survive."""
    user = ScriptedUser(simulation)
    server, _ = await user.server_with_volume()
    volume = await user.new_volume()
    simulation.cloud.world.extra_delays["exports open"] = 3.0
    await user.attach_volume(server, volume)
    await user.server_action(server, "shelve")
    await user.wait_until_idle()
    if not simulation.checker.rows("SELECT id FROM disk WHERE volume_id = ?", volume):
        user.record_violation("a volume was not attached")


async def extend_attached_volume(simulation: Simulation) -> None:
    """Extend an attached volume and check that the guest gets the new size."""
    user = ScriptedUser(simulation)
    _, volume = await user.server_with_volume()
    await user.post_action("volume", f"/volumes/{volume}", "os-extend", new_size=4)
    await user.wait_until_idle()
    if user.scalar("SELECT size_gb FROM disk WHERE volume_id = ?", volume) != 4:
        user.record_violation("a guest was not notified of the new disk size")


async def concurrent_backups(simulation: Simulation) -> None:
    """Finish a snapshot backup during an incremental backup of the same volume."""
    user = ScriptedUser(simulation)
    volume = await user.new_volume()
    snapshot = await user.create("snapshot", {"volume_id": volume})
    await user.wait_until_idle()
    await user.create("backup", {"volume_id": volume})
    await user.wait_until_idle()
    simulation.cloud.world.extra_delays["volumes view"] = 8.0
    await user.create("backup", {"volume_id": volume, "incremental": True})
    await asyncio.sleep(1)
    await user.create("backup", {"volume_id": volume, "snapshot_id": snapshot})
    await user.wait_until_idle()
    for (reason,) in simulation.checker.rows(
        "SELECT fail_reason FROM block_backup WHERE status = 'error'"
    ):
        user.record_violation(f"a backup was not created: {reason}")


async def quota_reserved_by_extend_and_resize(simulation: Simulation) -> None:
    """Check that overlapping volume extends or server resizes cannot exceed a quota together."""
    user, admin = ScriptedUser(simulation), simulation.caller("admin")
    volumes, servers = [await user.new_volume() for _ in range(2)], [await user.boot()]
    servers.append(await user.boot())
    await user.wait_until_idle()
    for service, name, limit in (("volume", "gigabytes", 6), ("compute", "cores", 3)):
        await admin.request(service, "PUT", "/os-quota-sets/demo", {"quota_set": {name: limit}})
    for volume in volumes:
        await user.post_action("volume", f"/volumes/{volume}", "os-extend", new_size=5)
    for server in servers:
        await user.post_action("compute", f"/servers/{server}", "resize", flavorRef="b")
    await user.wait_until_idle()
    if user.scalar("SELECT sum(size) FROM block_volume WHERE name IS NULL") > 6:
        user.record_violation("a project exceeds its gigabytes quota")
    if user.scalar("SELECT count(*) FROM server WHERE flavor_id = 'b'") > 1:
        user.record_violation("a project exceeds its cores quota")


async def _at_each_commit(
    simulation: Simulation, act: Callable[[ScriptedUser], Awaitable[object]]
) -> None:
    """Repeat an action, killing the API process before or after successive commits."""
    user, cloud, world = ScriptedUser(simulation), simulation.cloud, simulation.cloud.world
    simulation.nemesis.start()
    for commit in COMMITS:
        process = cloud.running["node1"]
        world.scheduled_kills[process] = ScheduledKill(
            world.commits[process] + commit, after_commit=commit % 4 == 1
        )
        await act(user)
        await asyncio.sleep(4)
        world.scheduled_kills.clear()
        await cloud.ready["node1"].wait()
    await user.wait_until_idle()


async def api_killed_during_build(simulation: Simulation) -> None:
    """Kill the API during builds. Each server must be built once or not at all."""
    await _at_each_commit(simulation, lambda user: user.boot())


async def api_killed_during_delete(simulation: Simulation) -> None:
    """Kill the API during deletes. Each server's resources must be deleted with it."""

    async def remove(user: ScriptedUser) -> None:
        server = await user.boot()
        await asyncio.sleep(1)
        await user.remove("server", server)

    await _at_each_commit(simulation, remove)


async def api_killed_during_image_upload(simulation: Simulation) -> None:
    """Kill the API during volume uploads. Each image must become active or be deleted."""
    volume = await ScriptedUser(simulation).new_volume()
    simulation.ledger.created["volume"][volume] = "demo"
    await _at_each_commit(simulation, lambda user: user.image_of_volume())


async def api_killed_during_attach(simulation: Simulation) -> None:
    """Kill the API during attachments.

    Each volume must be attached exactly once in both services, or not at all.
    """
    user = ScriptedUser(simulation)
    server, volumes = await user.boot(), [await user.new_volume() for _ in COMMITS]

    async def attach(user: ScriptedUser) -> None:
        await user.attach_volume(server, volumes.pop())

    await _at_each_commit(simulation, attach)


STORIES: Mapping[str, Callable[[Simulation], Awaitable[None]]] = {
    story.__name__: story
    for story in (
        snapshots_outlive_a_server,
        failed_build_keeps_shared_volume,
        a_failed_attach_deletes_nothing,
        failed_reimage_keeps_volume,
        no_attach_during_reimage,
        one_port_one_server,
        unshelve_after_port_deleted,
        concurrent_volume_attachments,
        deleted_while_built,
        server_deleted_during_create_image,
        image_deleted_during_creation,
        volume_backed_server_deleted_during_create_image,
        server_deleted_during_disk_creation,
        hosts_frozen_during_rebuild,
        hosts_frozen_during_resize,
        hosts_frozen_during_shelve,
        hosts_frozen_during_detach,
        shelve_during_attach,
        extend_attached_volume,
        concurrent_backups,
        quota_reserved_by_extend_and_resize,
        a_clock_jumps_while_a_server_is_built,
        api_killed_during_build,
        api_killed_during_delete,
        api_killed_during_image_upload,
        api_killed_during_attach,
    )
}
