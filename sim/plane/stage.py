"""Lifecycle of a control plane simulation: start, run, check and clean up."""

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
LATE_S = 60.0  # Maximum delay before a host receives a change.
REST_S = 650.0  # Longer than the deadline of most jobs.
# Consecutive idle polls needed when nothing is stuck, and when something is.
CALM_LOOKS, STILL_LOOKS = 2, 12
LATER_US = 25 * 3600 * 1_000_000  # All deferred jobs are due after this time.
ROOM = {"volume": ("volumes", "snapshots", "backups"), "compute": ("instances", "cores")}
ORDER = ("server", "floatingip", "port", "backup", "snapshot", "volume", "image")


class Stage:
    """Cloud, ledger and invariant checker of one simulation run."""

    def __init__(self, site: SimCloud, rng: random.Random) -> None:
        self.site, self.rng = site, rng
        self.ledger = Ledger()
        self.judge = InvariantChecker(site, self.ledger)
        self.nemesis = Nemesis(site, random.Random(rng.getrandbits(64)))

    def caller(self, project: str) -> Caller:
        """Return an API client for a project."""
        return Caller(self.site, self.ledger, self.judge, project, self.fork())

    def user(self, project: str) -> User:
        """Return a user that performs random operations in a project."""
        return User(self.site, self.ledger, self.judge, project, self.fork())

    def fork(self) -> random.Random:
        """Return an independent random generator, so that users' draws do not interact."""
        return random.Random(self.rng.getrandbits(64))

    async def start(self) -> None:
        """Start each machine's process in turn."""
        for machine in (*self.site.nodes, *self.site.hosts):
            self.site.start(machine)
            await self.site.ready[machine].wait()
        await asyncio.sleep(1)  # Let the hosts report.

    async def play(self, script: Callable[[Stage], Awaitable[None]]) -> list[str]:
        """Run a script, heal the cloud, wait until it is idle and return the violations.

        If there are none, delete all resources and return the leftovers instead.
        """
        await self.start()
        await script(self)
        await self.nemesis.stop()
        wrong = [f"stuck: {detail}" for detail in await self.rest()]
        wrong += self.judge.check(rules.RESTING) + await self._differences()
        hosts = self.site.hypervisors.values()
        wrong += [f"invalid machine state: {detail}" for host in hosts for detail in host.refused]
        if not (wrong or self.site.world.wrong):
            await self.clear()
            wrong = self.judge.left()
        return self.site.world.wrong + wrong

    async def _differences(self) -> list[str]:
        """Return persistent inconsistencies between services, hosts and storage.

        As in `check cloud`, a difference counts only if it is still present later.
        """
        differences = self.judge.compare()
        if differences:
            await asyncio.sleep(LATE_S)
            await self.judge.look()
            later_differences = self.judge.compare()
            differences = [
                difference for difference in differences if difference in later_differences
            ]
        return differences

    async def rest(self, limit_s: float = REST_S) -> list[str]:
        """Wait until the cloud is idle and return the operations that are stuck."""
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
        """Delete all resources as an administrator.

        It takes two passes, because resources in use during the first pass are free in the second.
        """
        admin = self.caller("admin")
        for (name,) in self.judge.rows(rules.OFFERS):
            await admin.ask("volume", "DELETE", f"/volume-transfers/{name}")
        for _ in range(2):
            for kind in ORDER:
                resource_rows = self.judge.rows(rules.TO_DELETE[kind])
                for (name,) in resource_rows:
                    await admin.remove(kind, name)
                if resource_rows:
                    await self.rest()
        self.later()
        await asyncio.sleep(LOOK_S)
        await self.rest()

    def later(self) -> None:
        """Advance all clocks by a day, so that deferred jobs become due."""
        for env in self.site.envs.values():
            env.skew_us += LATER_US


async def furnish(admin: Caller, projects: Iterable[str]) -> None:
    """Create the initial flavors, image, networks, router and quotas for a run."""

    async def make(service: str, path: str, kind: str, **body: object) -> str:
        status, response = await admin.ask(service, "POST", path, {kind: body} if kind else body)
        assert 200 <= status < 300, response
        return str((response[kind] if kind else response)["id"])

    for name in ("a", "b"):
        flavor = {"name": name, "id": name, "ram": 64, "vcpus": 1 + (name == "b"), "disk": 1}
        await make("compute", "/flavors", "flavor", **flavor)
    form = {"disk_format": "raw", "container_format": "bare", "visibility": "public"}
    image = await make("image", "/images", "", name="uploaded", **form)
    await admin.ask("image", "PUT", f"/images/{image}/file", b"i" * 9000, OCTETS)
    network = await make("network", "/networks", "network", name="n", shared=True)
    outside = await make("network", "/networks", "network", name="o", **{"router:external": True})
    subnets = [
        await make("network", "/subnets", "subnet", network_id=network_id, cidr=cidr, ip_version=4)
        for network_id, cidr in ((network, "10.9.0.0/24"), (outside, "198.51.100.0/24"))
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
