"""Written-down histories: a few requests, and where a process dies, a clock is set or an answer is late.

Each was wrong once. What a seed has found is kept as a story, because the next change of the product or of the simulator gives the
seed another history.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from sim.plane.faults import Faults
from sim.plane.stage import Stage
from sim.plane.users import User
from sim.plane.world import Death

COMMITS = range(
    1, 13, 2
)  # of a request and what follows from it, at each of which a process dies once


class ScriptedUser(User):
    """A user who does what the story says."""

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage.site, stage.ledger, stage.judge, "demo", stage.fork())
        self.stage = stage

    async def rest(self) -> None:
        """Until nothing is on its way."""
        await self.stage.rest()

    async def boot(self, **more: Any) -> str:
        """A server, asked for."""
        networks = [{"uuid": self.given.network}]
        body = {"name": "s", "flavorRef": "a", "imageRef": self.given.image, "networks": networks}
        return str(await self.make("server", {**body, **more}))

    async def new_volume(self) -> str:
        """A volume, ready."""
        name = await self.make("volume", {"size": 1})
        await self.rest()
        return str(name)

    async def fasten(self, server: str, volume: str, *, dies: bool = False) -> int:
        """Ask for a volume to be attached; the answer's status."""
        if dies:
            self.ledger.dies_with[volume] = {server}
        body = {"volumeId": volume, "delete_on_termination": dies}
        path = f"/servers/{server}/os-volume_attachments"
        status, _ = await self.ask("compute", "POST", path, {"volumeAttachment": body})
        return status

    async def furnished(self) -> tuple[str, str]:
        """A server that runs, and a volume that it has."""
        volume, server = await self.new_volume(), await self.boot()
        await self.rest()
        await self.fasten(server, volume)
        await self.rest()
        return server, volume

    async def order(self, server: str, action: str, **values: Any) -> None:
        """Have something done with a server, which must be accepted."""
        status, found = await self.act_on("compute", f"/servers/{server}", action, **values)
        if status >= 400:
            self.say(f"{action} is refused: {found}")

    async def end(self, server: str) -> None:
        """Delete a server, which must be accepted."""
        if await self.remove("server", server) >= 400:
            self.say("a server cannot be deleted")

    async def silence(self, seconds: float = 80.0) -> None:
        """Hosts stand still for a while."""
        site = self.stage.site
        loop, running = site.world.loop, [site.running[host] for host in site.hosts]
        for process in running:
            loop.freeze(process)
        await asyncio.sleep(seconds)
        for process in running:
            loop.thaw(process)
        await self.rest()

    def one(self, query: str, *values: str) -> Any:
        """The first column of the first row."""
        return self.stage.judge.rows(query, *values)[0][0]


async def snapshots_outlive_a_server(stage: Stage) -> None:
    """A volume that is to go with its server does not take along its owner's snapshots."""
    user = ScriptedUser(stage)
    volume, server = await user.new_volume(), await user.boot()
    await user.rest()
    await user.fasten(server, volume, dies=True)
    await user.rest()
    await user.make("snapshot", {"volume_id": volume, "force": True})
    await user.rest()
    await user.remove("server", server)


async def a_failed_build_deletes_only_its_own(stage: Stage) -> None:
    """Two servers are asked for with one volume; whoever does not get it does not delete it when the other lets go."""
    user = ScriptedUser(stage)
    volume = await user.new_volume()
    root = {"boot_index": 0, "uuid": user.given.image, "source_type": "image"}
    data = {"boot_index": 1, "uuid": volume, "source_type": "volume"}

    async def boot(*, dies: bool) -> str:
        disks = [
            {**root, "destination_type": "local"},
            {**data, "destination_type": "volume", "delete_on_termination": dies},
        ]
        return await user.boot(block_device_mapping_v2=disks)

    keeper = await boot(dies=False)
    await boot(dies=True)
    await asyncio.sleep(10)
    await user.remove("server", keeper)


async def a_failed_attach_deletes_nothing(stage: Stage) -> None:
    """The host is silent for longer than an attachment may take: the volume is given back, not deleted."""
    user, site = ScriptedUser(stage), stage.site
    volume, server = await user.new_volume(), await user.boot()
    await user.rest()
    for host in site.hosts:
        site.world.loop.freeze(site.running[host])
    await user.fasten(server, volume, dies=True)
    await asyncio.sleep(700)


async def a_failed_image_leaves_the_volume(stage: Stage) -> None:
    """A volume that cannot be given an image keeps what it held, also when all that was promised for later is due."""
    user, world = ScriptedUser(stage), stage.site.world
    volume, server = await user.new_volume(), await user.boot()
    await user.rest()
    await user.fasten(server, volume)
    await user.rest()
    await user.write()
    await user.ask("compute", "DELETE", f"/servers/{server}/os-volume_attachments/{volume}")
    await user.rest()
    world.become(Faults(refuse=1.0))
    await user.act_on("volume", f"/volumes/{volume}", "os-reimage", image_id=user.given.image)
    stage.later()  # than it may take
    await asyncio.sleep(60)
    world.become(Faults())
    await user.rest()
    again = {"os-reset_status": {"status": "available"}}
    await stage.caller("admin").ask("volume", "POST", f"/volumes/{volume}/action", again)
    stage.later()


async def an_image_comes_before_a_guest(stage: Stage) -> None:
    """A volume that is being given an image is nobody's to attach."""
    user = ScriptedUser(stage)
    volume, server = await user.new_volume(), await user.boot()
    await user.rest()
    stage.site.world.slow["volumes clone"] = 8.0
    await user.act_on("volume", f"/volumes/{volume}", "os-reimage", image_id=user.given.image)
    await asyncio.sleep(1)
    wanted = {"volume_uuid": volume, "instance_uuid": server}
    status, _ = await user.ask("volume", "POST", "/attachments", {"attachment": wanted})
    if status < 400:
        user.say("a volume was attached while it was given an image")


async def one_port_one_server(stage: Stage) -> None:
    """A port that two servers are asked for with belongs to one of them."""
    user = ScriptedUser(stage)
    port = await user.make("port", {"network_id": user.given.network})
    for _ in range(2):
        await user.boot(networks=[{"port": port}])
    await user.rest()


async def a_deleted_port_leaves_its_server(stage: Stage) -> None:
    """A port is deleted under its server, whose address then belongs to another; the server can still be unshelved."""
    user = ScriptedUser(stage)
    server = await user.boot()
    await user.rest()
    query = "SELECT port_id FROM interface WHERE server_id = ?"
    ((port,),) = stage.judge.rows(query, server)
    await user.ask("network", "DELETE", f"/ports/{port}")
    await user.rest()
    path = f"/servers/{server}"
    await user.act_on("compute", path, "shelve")
    await user.rest()
    await user.act_on("compute", path, "unshelve")
    await user.rest()
    state = stage.judge.rows("SELECT vm_state FROM server WHERE id = ?", server)
    if state != [("active",)]:
        user.say(f"a server cannot be unshelved: {state}")


async def volumes_attached_at_once(stage: Stage) -> None:
    """Volumes that are attached at the same moment have device names of their own."""
    user = ScriptedUser(stage)
    server, volumes = await user.boot(), [await user.new_volume() for _ in range(3)]
    await asyncio.gather(*(user.fasten(server, one) for one in volumes))
    await user.rest()
    await user.look()


async def deleted_while_built(stage: Stage) -> None:
    """Servers are deleted, twice, while they are built: from the first answer on they are going."""
    user = ScriptedUser(stage)
    servers = [await user.boot() for _ in range(6)]
    for _ in range(2):
        await asyncio.gather(*(user.remove("server", one) for one in servers))
        await asyncio.sleep(0.05)
        await user.look()


async def deleted_while_its_image_is_made(stage: Stage) -> None:
    """A server goes while an image of it is being made: the image is finished or goes too, and no disk stays behind."""
    user = ScriptedUser(stage)
    server = await user.boot()
    await user.rest()
    stage.site.world.slow["volumes snapshot"] = 5.0
    path, wanted = f"/servers/{server}", {"name": "of-server"}
    _, found = await user.act_on("compute", path, "createImage", **wanted)
    user.offer(found["image_id"])
    await asyncio.sleep(1)
    await user.end(server)


async def deleted_while_its_volumes_are_an_image(stage: Stage) -> None:
    """The same for a server on volumes, whose snapshots are its user's."""
    user = ScriptedUser(stage)
    volume = await user.make("volume", {"size": 1, "imageRef": user.given.image})
    await user.rest()
    disk = {"boot_index": 0, "uuid": volume, "source_type": "volume"}
    disks = [{**disk, "destination_type": "volume"}]
    server = await user.boot(imageRef="", block_device_mapping_v2=disks)
    await user.rest()
    stage.site.world.slow["volumes snapshot"] = 5.0
    path, wanted = f"/servers/{server}", {"name": "of-server"}
    _, found = await user.act_on("compute", path, "createImage", **wanted)
    user.offer(found["image_id"])
    await asyncio.sleep(1)
    await user.end(server)


async def an_image_deleted_while_it_is_made(stage: Stage) -> None:
    """Storage is late: an image's bytes come when it has been deleted, and they go as well."""
    user, site = ScriptedUser(stage), stage.site
    server = await user.boot()
    await user.rest()
    before = len(site.volumes._volumes)
    site.world.slow["volumes clone"] = 1.5
    path = f"/servers/{server}"
    _, found = await user.act_on("compute", path, "createImage", name="of-server")
    user.offer(found["image_id"])
    await asyncio.sleep(0.7)
    await user.remove("image", found["image_id"])
    for _ in range(10_000):
        if len(site.volumes._volumes) > before:
            break
        await asyncio.sleep(0.0005)
    site.world.slow["volumes snapshot"] = 15.0


async def deleted_while_its_disk_is_made(stage: Stage) -> None:
    """Storage is slow, and a server is deleted before its disk is there: what is still being made goes as well."""
    user = ScriptedUser(stage)
    stage.site.world.slow["volumes clone"] = 8.0
    server = await user.boot()
    await asyncio.sleep(1)
    await user.remove("server", server)


async def a_clock_jumps_while_a_server_is_built(stage: Stage) -> None:
    """Storage is late, the clock jumps, somebody else takes over and ends it; then the first attempt goes on."""
    user, site = ScriptedUser(stage), stage.site
    site.world.slow["exports open"] = 15.0
    await user.boot()
    await asyncio.sleep(1)
    site.envs["node1"].skew_us += 22_000_000
    await asyncio.sleep(20)


async def _silent_start(stage: Stage, action: str, **values: Any) -> None:
    """Hosts fall silent just when a machine is to start, and are back when that has been given up: it starts, with its disks."""
    user = ScriptedUser(stage)
    server, _ = await user.furnished()
    query = "SELECT order_number FROM server WHERE id = ?"
    before = user.one(query, server)
    await user.order(server, action, **values)
    for _ in range(100_000):
        if user.one(query, server) != before:
            break
        await asyncio.sleep(0.0005)
    await user.silence()


async def silent_while_rebuilt(stage: Stage) -> None:
    """The new disk is attached, the old one goes."""
    await _silent_start(stage, "rebuild", imageRef=User.given.image)


async def silent_while_resized(stage: Stage) -> None:
    """Also the user's volumes are attached."""
    await _silent_start(stage, "resize", flavorRef="b")


async def silent_while_shelved(stage: Stage) -> None:
    """The image that was to be made does not stay."""
    user = ScriptedUser(stage)
    server, _ = await user.furnished()
    await user.order(server, "shelve")
    await user.silence()


async def silent_while_detached(stage: Stage) -> None:
    """The volume is free, and the machine has it no more."""
    user = ScriptedUser(stage)
    server, volume = await user.furnished()
    await user.ask("compute", "DELETE", f"/servers/{server}/os-volume_attachments/{volume}")
    await user.silence()
    if user.one("SELECT status FROM block_volume WHERE id = ?", volume) != "available":
        user.say("a volume stays attached")


async def attached_and_shelved_at_once(stage: Stage) -> None:
    """What is being attached comes along."""
    user = ScriptedUser(stage)
    server, _ = await user.furnished()
    volume = await user.new_volume()
    stage.site.world.slow["exports open"] = 3.0
    await user.fasten(server, volume)
    await user.order(server, "shelve")
    await user.rest()
    if not stage.judge.rows("SELECT id FROM disk WHERE volume_id = ?", volume):
        user.say("a volume was not attached")


async def extended_under_its_guest(stage: Stage) -> None:
    """The machine hears of it."""
    user = ScriptedUser(stage)
    _, volume = await user.furnished()
    await user.act_on("volume", f"/volumes/{volume}", "os-extend", new_size=4)
    await user.rest()
    if user.one("SELECT size_gb FROM disk WHERE volume_id = ?", volume) != 4:
        user.say("a guest does not know how large its disk is")


async def backups_beside_each_other(stage: Stage) -> None:
    """A backup of a snapshot ends while an increment is being made of the same volume."""
    user = ScriptedUser(stage)
    volume = await user.new_volume()
    pin = await user.make("snapshot", {"volume_id": volume})
    await user.rest()
    await user.make("backup", {"volume_id": volume})
    await user.rest()
    stage.site.world.slow["volumes view"] = 8.0
    await user.make("backup", {"volume_id": volume, "incremental": True})
    await asyncio.sleep(1)
    await user.make("backup", {"volume_id": volume, "snapshot_id": pin})
    await user.rest()
    for (reason,) in stage.judge.rows(
        "SELECT fail_reason FROM block_backup WHERE status = 'error'"
    ):
        user.say(f"a backup was not made: {reason}")


async def quotas_of_what_grows(stage: Stage) -> None:
    """What was promised to one request is not there for the next."""
    user, admin = ScriptedUser(stage), stage.caller("admin")
    volumes, servers = [await user.new_volume() for _ in range(2)], [await user.boot()]
    servers.append(await user.boot())
    await user.rest()
    for service, name, most in (("volume", "gigabytes", 6), ("compute", "cores", 3)):
        await admin.ask(service, "PUT", "/os-quota-sets/demo", {"quota_set": {name: most}})
    for volume in volumes:
        await user.act_on("volume", f"/volumes/{volume}", "os-extend", new_size=5)
    for server in servers:
        await user.act_on("compute", f"/servers/{server}", "resize", flavorRef="b")
    await user.rest()
    if user.one("SELECT sum(size) FROM block_volume WHERE name IS NULL") > 6:
        user.say("a project has more gigabytes than it may")
    if user.one("SELECT count(*) FROM server WHERE flavor_id = 'b'") > 1:
        user.say("a project has more cores than it may")


async def _at_each_commit(stage: Stage, act: Callable[[ScriptedUser], Awaitable[object]]) -> None:
    """Do something again and again, while the API dies at one commit after the other, before it or after."""
    user, site, world = ScriptedUser(stage), stage.site, stage.site.world
    stage.nemesis.start()
    for commit in COMMITS:
        process = site.running["node1"]
        world.deaths[process] = Death(world.commits[process] + commit, kept=commit % 4 == 1)
        await act(user)
        await asyncio.sleep(4)
        world.deaths.clear()
        await site.ready["node1"].wait()
    await user.rest()


async def dies_while_servers_are_built(stage: Stage) -> None:
    """Each server is built once, or not at all."""
    await _at_each_commit(stage, lambda user: user.boot())


async def dies_while_servers_are_deleted(stage: Stage) -> None:
    """Whatever belonged to the server goes with it."""

    async def remove(user: ScriptedUser) -> None:
        server = await user.boot()
        await asyncio.sleep(1)
        await user.remove("server", server)

    await _at_each_commit(stage, remove)


async def dies_while_images_are_made(stage: Stage) -> None:
    """An image of a volume becomes active or goes; none waits for ever."""
    volume = await ScriptedUser(stage).new_volume()
    stage.ledger.made["volume"][volume] = "demo"
    await _at_each_commit(stage, lambda user: user.image_of_volume())


async def dies_while_volumes_are_attached(stage: Stage) -> None:
    """A volume is attached once, on both sides, or not at all."""
    user = ScriptedUser(stage)
    server, volumes = await user.boot(), [await user.new_volume() for _ in COMMITS]

    async def attach(user: ScriptedUser) -> None:
        await user.fasten(server, volumes.pop())

    await _at_each_commit(stage, attach)


STORIES: Mapping[str, Callable[[Stage], Awaitable[None]]] = {
    story.__name__: story
    for story in (
        snapshots_outlive_a_server,
        a_failed_build_deletes_only_its_own,
        a_failed_attach_deletes_nothing,
        a_failed_image_leaves_the_volume,
        an_image_comes_before_a_guest,
        one_port_one_server,
        a_deleted_port_leaves_its_server,
        volumes_attached_at_once,
        deleted_while_built,
        deleted_while_its_image_is_made,
        an_image_deleted_while_it_is_made,
        deleted_while_its_volumes_are_an_image,
        deleted_while_its_disk_is_made,
        silent_while_rebuilt,
        silent_while_resized,
        silent_while_shelved,
        silent_while_detached,
        attached_and_shelved_at_once,
        extended_under_its_guest,
        backups_beside_each_other,
        quotas_of_what_grows,
        a_clock_jumps_while_a_server_is_built,
        dies_while_servers_are_built,
        dies_while_servers_are_deleted,
        dies_while_images_are_made,
        dies_while_volumes_are_attached,
    )
}
