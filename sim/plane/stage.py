"""Where a history of the control plane takes place: from a cloud at rest to the judge's verdict, and to nothing being left."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable

from sim.plane import rules
from sim.plane.judge import InvariantChecker
from sim.plane.ledger import Ledger
from sim.plane.nemesis import Nemesis
from sim.plane.site import SimCloud
from sim.plane.users import OCTETS, Caller, InitialState, User

LOOK_S = 3.0
LATE_S = 60.0  # so late a host may hear of something
REST_S = 650.0  # longer than the deadline of most work
CALM_LOOKS, STILL_LOOKS = 2, 12  # in a row: all is well; nothing moves any more
LATER_US = 25 * 3600 * 1_000_000  # everything that is promised for later is due then
ROOM = {"volume": ("volumes", "snapshots", "backups"), "compute": ("instances", "cores")}
ORDER = ("server", "floatingip", "port", "backup", "snapshot", "volume", "image")


class Stage:
    """One history's site, ledger and judge."""

    def __init__(self, site: SimCloud, rng: random.Random) -> None:
        self.site, self.rng = site, rng
        self.ledger = Ledger()
        self.judge = InvariantChecker(site, self.ledger)
        self.nemesis = Nemesis(site, random.Random(rng.getrandbits(64)))

    def caller(self, project: str) -> Caller:
        """Somebody of a project."""
        return Caller(self.site, self.ledger, self.judge, project, self.fork())

    def user(self, project: str) -> User:
        """Somebody who works at random."""
        return User(self.site, self.ledger, self.judge, project, self.fork())

    def fork(self) -> random.Random:
        """Chance of one's own, so that nobody's choices depend on how often others have drawn."""
        return random.Random(self.rng.getrandbits(64))

    async def start(self) -> None:
        """Begin the process of every machine, one after the other."""
        for machine in (*self.site.nodes, *self.site.hosts):
            self.site.start(machine)
            await self.site.ready[machine].wait()
        await asyncio.sleep(1)  # hosts report

    async def play(self, script: Callable[[Stage], Awaitable[None]]) -> list[str]:
        """Let something happen, then heal, rest, judge; remove everything and judge again. What was wrong."""
        await self.start()
        await script(self)
        await self.nemesis.stop()
        wrong = [f"stuck: {what}" for what in await self.rest()]
        wrong += self.judge.check(rules.RESTING) + await self._differences()
        hosts = self.site.hypervisors.values()
        wrong += [f"no machine can be so: {what}" for host in hosts for what in host.refused]
        if not (wrong or self.site.world.wrong):
            await self.clear()
            wrong = self.judge.left()
        return self.site.world.wrong + wrong

    async def _differences(self) -> list[str]:
        """What services, hosts and storage say differently, and still do a while later: as `check cloud` tells it."""
        found = self.judge.compare()
        if found:
            await asyncio.sleep(LATE_S)
            await self.judge.look()
            lasting = self.judge.compare()
            found = [what for what in found if what in lasting]
        return found

    async def rest(self, limit_s: float = REST_S) -> list[str]:
        """Wait until nothing is on its way; what still is when nothing moves any more."""
        loop, judge = self.site.world.loop, self.judge
        until, looks = loop.now + limit_s, 0
        while True:
            await asyncio.sleep(LOOK_S)
            await judge.look()
            looks = 0 if judge.check(rules.MOVING) else looks + 1
            stuck = judge.check(rules.STUCK)
            if looks >= (STILL_LOOKS if stuck else CALM_LOOKS) or loop.now > until:
                return stuck

    async def clear(self) -> None:
        """An administrator deletes everything, twice: what was held at first is free then."""
        admin = self.caller("admin")
        for (name,) in self.judge.rows(rules.OFFERS):
            await admin.ask("volume", "DELETE", f"/volume-transfers/{name}")
        for _ in range(2):
            for kind in ORDER:
                found = self.judge.rows(rules.TO_DELETE[kind])
                for (name,) in found:
                    await admin.remove(kind, name)
                if found:
                    await self.rest()
        self.later()
        await asyncio.sleep(LOOK_S)
        await self.rest()

    def later(self) -> None:
        """It is the next day: what was promised for later is due."""
        for env in self.site.envs.values():
            env.skew_us += LATER_US


async def furnish(admin: Caller, projects: Iterable[str]) -> None:
    """What every history begins with: flavors, an image, a network with a way out, room for everybody."""

    async def make(service: str, path: str, kind: str, **body: object) -> str:
        status, found = await admin.ask(service, "POST", path, {kind: body} if kind else body)
        assert 200 <= status < 300, found
        return str((found[kind] if kind else found)["id"])

    for name in ("a", "b"):
        flavor = {"name": name, "id": name, "ram": 64, "vcpus": 1 + (name == "b"), "disk": 1}
        await make("compute", "/flavors", "flavor", **flavor)
    form = {"disk_format": "raw", "container_format": "bare", "visibility": "public"}
    image = await make("image", "/images", "", name="uploaded", **form)
    await admin.ask("image", "PUT", f"/images/{image}/file", b"i" * 9000, OCTETS)
    network = await make("network", "/networks", "network", name="n", shared=True)
    outside = await make("network", "/networks", "network", name="o", **{"router:external": True})
    subnets = [
        await make("network", "/subnets", "subnet", network_id=one, cidr=cidr, ip_version=4)
        for one, cidr in ((network, "10.9.0.0/24"), (outside, "198.51.100.0/24"))
    ]
    way = {"external_gateway_info": {"network_id": outside}}
    router = await make("network", "/routers", "router", name="r", **way)
    inside = {"subnet_id": subnets[0]}
    await admin.ask("network", "PUT", f"/routers/{router}/add_router_interface", inside)
    for project in projects:
        for service, names in ROOM.items():
            body = {"quota_set": dict.fromkeys(names, 100)}
            await admin.ask(service, "PUT", f"/os-quota-sets/{project}", body)
    User.given = InitialState(image, network, outside)
