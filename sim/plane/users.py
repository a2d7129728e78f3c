"""Users of the simulated cloud: a few who share few things, so that they get in each other's way, and what they do."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, NamedTuple, Protocol

from core.api.client import Client
from core.errors import Unavailable
from sim.plane.ledger import Ledger

VERSION = {"compute": "compute 2.90", "volume": "volume 3.68"}
OCTETS = {"Content-Type": "application/octet-stream"}
PREFIXES = {
    "compute": "/compute/v2.1",
    "volume": "/volume/v3",
    "network": "/network/v2.0",
    "image": "/image/v2",
}
PATHS = {
    "server": ("compute", "/servers"),
    "volume": ("volume", "/volumes"),
    "snapshot": ("volume", "/snapshots"),
    "backup": ("volume", "/backups"),
    "image": ("image", "/images"),
    "port": ("network", "/ports"),
    "floatingip": ("network", "/floatingips"),
}
ENOUGH = {"server": 3, "volume": 4, "port": 3, "floatingip": 2}  # of others 3, for one project
PAUSES_S = (0.0, 0.0, 0.05, 0.5, 2.0, 6.0)


class Notes(Protocol):
    """Where it is written down what happens, and what is `wrong`."""

    wrong: list[str]

    def note(self, *what: object) -> None:
        """Something that happened."""

    def remember(self, line: str) -> None:
        """More about it, for whoever reads all."""


class CloudUnderTest(Protocol):
    """A cloud as its users know it: a simulated one, or one of real processes."""

    @property
    def world(self) -> Notes:
        """Its history."""

    def door(self, rng: random.Random) -> str:
        """Address of the APIs, of one of them if there are several."""

    def token(self, who: str) -> str:
        """A token of a member of this project."""

    def write_disks(self, rng: random.Random) -> AsyncIterator[tuple[str, bytes]]:
        """Have every guest write something to each of its disks: volumes, and what was written."""


class Observer(Protocol):
    """Who looks whether what was answered is so."""

    async def glance(self) -> list[str]:
        """What is wrong by the rules that hold at every moment."""

    def told_gone(self, name: str) -> None:
        """The removal of something has been acknowledged."""


class InitialState(NamedTuple):
    """What was there before the users came."""

    image: str = ""
    network: str = ""
    outside: str = ""


class Caller:
    """Sends requests for a project, and looks at once whether what was answered is so."""

    def __init__(
        self,
        site: CloudUnderTest,
        ledger: Ledger,
        judge: Observer,
        project: str,
        rng: random.Random,
    ) -> None:
        self.site, self.ledger, self.judge = site, ledger, judge
        self.project, self.rng = project, rng

    async def ask(
        self,
        service: str,
        method: str,
        path: str,
        body: Any = None,
        headers: dict[str, str] | None = None,
    ) -> tuple[int, Any]:
        """Status and JSON of an answer; 0 and None when there was none."""
        site = self.site
        door = site.door(self.rng)
        sent = {"X-Auth-Token": site.token(self.project), **(headers or {})}
        if service in VERSION:
            sent["OpenStack-API-Version"] = VERSION[service]
        try:
            client = Client(door + PREFIXES[service])
            reply = await client.call(method, path, body, headers=sent)
            status, found = reply.status, reply.json()
        except Unavailable:
            status, found = 0, None
        self.ledger.answers[status] += 1
        site.world.note(method, service + path, status)
        if status >= 400:
            site.world.remember(f"  {found}")
        if status == 500:
            self.say(f"answer 500: to {method} {service}{path}")
        return status, found

    def by(self, who: str) -> dict[str, str]:
        """Headers of a request that somebody of another project sends."""
        return {"X-Auth-Token": self.site.token(who)}

    def say(self, what: str) -> None:
        """Something is wrong; once is enough."""
        wrong = self.site.world.wrong
        if what not in wrong:
            self.site.world.note("WRONG", what)
            wrong.append(what)

    async def look(self) -> None:
        """What must hold at every moment."""
        for what in await self.judge.glance():
            self.say(what)

    async def make(self, kind: str, body: dict[str, Any]) -> str | None:
        """Create something; its id, if it was answered."""
        service, path = PATHS[kind]
        sent = body if service == "image" else {kind: body}
        status, found = await self.ask(service, "POST", path, sent)
        if not 200 <= status < 300:
            return None
        name = str((found if service == "image" else found[kind])["id"])
        self.ledger.made[kind][name] = self.project
        await self.look()
        return name

    async def remove(self, kind: str, name: str) -> int:
        """Ask for the removal of something; the answer's status."""
        service, path = PATHS[kind]
        self.ledger.leaving[name] += 1
        status, _ = await self.ask(service, "DELETE", f"{path}/{name}")
        if 200 <= status < 300:
            self.ledger.gone.add(name)
            self.judge.told_gone(name)
            await self.look()
        elif 400 <= status < 500:
            self.ledger.leaving[name] -= 1
        return status


class User(Caller):
    """One who does something at random, again and again."""

    given = InitialState()

    async def work(self, steps: int) -> None:
        """A day's work; now and then several things at once, as tools do."""
        acts, weights = zip(*ACTS, strict=True)
        for _ in range(steps):
            act = self.rng.choices(acts, weights)[0]
            times = self.rng.randint(2, 3) if self.rng.random() < 0.2 else 1
            await asyncio.gather(*(act(self) for _ in range(times)))
            await self.look()
            await asyncio.sleep(self.rng.choice(PAUSES_S) * self.rng.random())

    def any(self, kind: str) -> str | None:
        """One of the project's things."""
        own = self.ledger.own(kind, self.project)
        return self.rng.choice(own) if own else None

    async def one_more(self, kind: str, body: dict[str, Any]) -> str | None:
        """Create something, or remove one when there are enough."""
        own = self.ledger.own(kind, self.project)
        if len(own) < ENOUGH.get(kind, 3):
            return await self.make(kind, body)
        await self.remove(kind, self.rng.choice(own))
        return None

    async def act_on(self, service: str, path: str, action: str, **values: Any) -> tuple[int, Any]:
        """One of the actions that have no path of their own."""
        return await self.ask(service, "POST", f"{path}/action", {action: values or None})

    # -- volumes -------------------------------------------------------------------------------

    async def volume(self) -> None:
        """Empty, of an image, of a snapshot or of another volume."""
        body: dict[str, Any] = {"size": 1}
        what = self.rng.random()
        if what < 0.2:
            body["imageRef"] = self.given.image
        elif what < 0.4 and (pin := self.any("snapshot")):
            body["snapshot_id"] = pin
        elif what < 0.5 and (source := self.any("volume")):
            body["source_volid"] = source
        await self.one_more("volume", body)

    async def snapshot(self) -> None:
        """Of a volume in use or not."""
        if volume := self.any("volume"):
            await self.one_more("snapshot", {"volume_id": volume, "force": True})

    async def backup(self) -> None:
        """Made, or restored into a new volume."""
        if (backup := self.any("backup")) and self.rng.random() < 0.4:
            path = f"/backups/{backup}/restore"
            status, found = await self.ask("volume", "POST", path, {"restore": {}})
            if status == 202:
                self.ledger.made["volume"][found["restore"]["volume_id"]] = self.project
        elif volume := self.any("volume"):
            await self.one_more("backup", {"volume_id": volume, "force": True})

    async def hand_over(self) -> None:
        """Offer a volume to the other project, which takes it."""
        if volume := self.any("volume"):
            offer = {"transfer": {"volume_id": volume}}
            status, found = await self.ask("volume", "POST", "/volume-transfers", offer)
            if status != 202:
                return
            path = f"/volume-transfers/{found['transfer']['id']}"
            taker = "other" if self.project == "demo" else "demo"
            with_key = {"accept": {"auth_key": found["transfer"]["auth_key"]}}
            status, _ = await self.ask("volume", "POST", f"{path}/accept", with_key, self.by(taker))
            if status == 202:
                self.ledger.made["volume"][volume] = taker
            elif self.rng.random() < 0.7:
                await self.ask("volume", "DELETE", path)

    async def extend(self) -> None:
        """Grow a volume."""
        if volume := self.any("volume"):
            size = self.rng.randint(2, 4)
            await self.act_on("volume", f"/volumes/{volume}", "os-extend", new_size=size)

    async def begin_again(self) -> None:
        """Revert a volume, or give it an image: what was written is given up."""
        volume, pin = self.any("volume"), self.any("snapshot")
        if not volume:
            return
        before = self.ledger.written.pop(volume, None)
        path = f"/volumes/{volume}"
        if pin and self.rng.random() < 0.4:
            status, _ = await self.act_on("volume", path, "revert", snapshot_id=pin)
        else:
            image = {"image_id": self.given.image}
            status, _ = await self.act_on("volume", path, "os-reimage", **image)
        if 400 <= status < 500 and before is not None:
            self.ledger.written.setdefault(volume, before)

    async def image_of_volume(self) -> None:
        """An image of a volume's bytes."""
        if volume := self.any("volume"):
            wanted = {"image_name": "of-volume", "disk_format": "raw", "container_format": "bare"}
            path, action = f"/volumes/{volume}", "os-volume_upload_image"
            status, found = await self.act_on("volume", path, action, **wanted)
            if status == 202:
                self.offer(found[action]["image_id"])

    def offer(self, image: str) -> None:
        """An image was promised, which the service takes back when it comes to nothing."""
        self.ledger.made["image"][image] = self.project
        self.ledger.offered.add(image)

    async def image(self) -> None:
        """Uploaded."""
        body = {"name": "uploaded", "disk_format": "raw", "container_format": "bare"}
        if name := await self.one_more("image", body):
            await self.ask("image", "PUT", f"/images/{name}/file", b"x" * 9000, OCTETS)

    # -- addresses -----------------------------------------------------------------------------

    async def port(self) -> None:
        """For a server to come."""
        await self.one_more("port", {"network_id": self.given.network})

    async def floating(self) -> None:
        """An address of the outside: taken, given to a port, or taken from it."""
        address, port = self.any("floatingip"), self.any("port")
        if address and self.rng.random() < 0.6:
            body = {"floatingip": {"port_id": port if self.rng.random() < 0.7 else None}}
            await self.ask("network", "PUT", f"/floatingips/{address}", body)
        else:
            await self.one_more("floatingip", {"floating_network_id": self.given.outside})

    # -- servers -------------------------------------------------------------------------------

    async def server(self) -> None:
        """With an image or a volume, on a network or a port."""
        body: dict[str, Any] = {"name": "s", "flavorRef": "a"}
        port = self.any("port") if self.rng.random() < 0.5 else None
        body["networks"] = [{"port": port} if port else {"uuid": self.given.network}]
        volume, dies = None, self.rng.random() < 0.5
        if self.rng.random() < 0.3 and (volume := self.any("volume")):
            disk = {"boot_index": 0, "uuid": volume, "source_type": "volume"}
            disk |= {"destination_type": "volume", "delete_on_termination": dies}
            body["block_device_mapping_v2"] = [disk]
        else:
            body["imageRef"] = self.given.image
        name = await self.one_more("server", body)
        if volume and dies:
            self._dies_with(volume, name)

    def _dies_with(self, volume: str, server: str | None) -> None:
        """A server without a name may be there and go at any time."""
        self.ledger.dies_with.setdefault(volume, set()).add(server or "?")
        self.ledger.leaving["?"] = 1

    async def attach(self) -> None:
        """A volume to a server."""
        server, volume, dies = self.any("server"), self.any("volume"), self.rng.random() < 0.4
        if server and volume:
            body = {"volumeId": volume, "delete_on_termination": dies}
            path = f"/servers/{server}/os-volume_attachments"
            status, _ = await self.ask("compute", "POST", path, {"volumeAttachment": body})
            if dies and not 400 <= status < 500:
                self._dies_with(volume, server)

    async def detach(self) -> None:
        """Whatever a server has."""
        await self._take_off("os-volume_attachments", "volumeAttachments", "volumeId")

    async def plug(self) -> None:
        """An interface, on a port or on a network."""
        if server := self.any("server"):
            port = self.any("port") if self.rng.random() < 0.6 else None
            body = {"port_id": port} if port else {"net_id": self.given.network}
            path = f"/servers/{server}/os-interface"
            await self.ask("compute", "POST", path, {"interfaceAttachment": body})

    async def unplug(self) -> None:
        """Whatever a server has."""
        await self._take_off("os-interface", "interfaceAttachments", "port_id")

    async def _take_off(self, path: str, several: str, key: str) -> None:
        if server := self.any("server"):
            path = f"/servers/{server}/{path}"
            status, found = await self.ask("compute", "GET", path)
            if status == 200 and found[several]:
                name = self.rng.choice(found[several])[key]
                await self.ask("compute", "DELETE", f"{path}/{name}")

    async def act(self) -> None:
        """Something that a server's state allows, usually."""
        server = self.any("server")
        if not server:
            return
        status, found = await self.ask("compute", "GET", f"/servers/{server}")
        if status != 200:
            return
        state = found["server"]["OS-EXT-STS:vm_state"]
        if self.rng.random() < 0.1:
            state = self.rng.choice(list(ACTIONS))
        action = self.rng.choice(ACTIONS.get(state, ("reboot",)))
        values: dict[str, dict[str, Any]] = {
            "reboot": {"type": "HARD"},
            "resize": {"flavorRef": "b"},
            "rebuild": {"imageRef": self.given.image},
        }
        await self.act_on("compute", f"/servers/{server}", action, **values.get(action, {}))

    async def move(self) -> None:
        """An administrator moves a server to another host, as it runs or not."""
        if server := self.any("server"):
            live = {"os-migrateLive": {"host": None, "block_migration": "auto"}}
            action = live if self.rng.random() < 0.5 else {"migrate": None}
            path = f"/servers/{server}/action"
            await self.ask("compute", "POST", path, action, self.by("admin"))

    async def image_of_server(self) -> None:
        """Its root disk as an image, or snapshots of its volumes."""
        if server := self.any("server"):
            path, wanted = f"/servers/{server}", {"name": "of-server"}
            status, found = await self.act_on("compute", path, "createImage", **wanted)
            if status == 202 and found:
                self.offer(found["image_id"])

    async def write(self) -> None:
        """Every guest writes to each of its disks."""
        async for volume, mark in self.site.write_disks(self.rng):
            self.ledger.written[volume] = mark

    async def drop(self) -> None:
        """Remove something of whatever kind."""
        kind = self.rng.choice(list(PATHS))
        if name := self.any(kind):
            await self.remove(kind, name)


ACTIONS = {
    "active": ("os-stop", "reboot", "shelve", "resize", "rebuild", "shelve", "resize"),
    "stopped": ("os-start", "shelve", "resize", "rebuild"),
    "shelved_offloaded": ("unshelve",),
    "resized": ("confirmResize", "revertResize"),
    "error": ("reboot", "rebuild"),
}
ACTS: tuple[tuple[Callable[[User], Awaitable[None]], int], ...] = (
    (User.volume, 10),
    (User.snapshot, 6),
    (User.backup, 2),
    (User.hand_over, 3),
    (User.extend, 2),
    (User.begin_again, 4),
    (User.image_of_volume, 3),
    (User.image, 2),
    (User.port, 5),
    (User.floating, 4),
    (User.server, 12),
    (User.attach, 12),
    (User.detach, 4),
    (User.plug, 4),
    (User.unplug, 2),
    (User.act, 12),
    (User.move, 3),
    (User.image_of_server, 3),
    (User.write, 6),
    (User.drop, 8),
)
