"""Lifecycle of a control plane simulation: start, run, check and clean up."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable

from sim.plane import rules
from sim.plane.invariant_checker import InvariantChecker
from sim.plane.ledger import Ledger
from sim.plane.nemesis import Nemesis
from sim.plane.sim_cloud import SimCloud
from sim.plane.users import OCTETS, Caller, InitialState, User

POLL_INTERVAL_S = 3.0
HOST_DELAY_MAX_S = 60.0  # Maximum delay before a host receives a change.
IDLE_TIMEOUT_S = 650.0  # Longer than the deadline of most jobs.
# Consecutive idle polls needed when nothing is stuck, and when something is.
IDLE_POLLS, STUCK_POLLS = 2, 12
DEFERRED_JOBS_DUE_US = 25 * 3600 * 1_000_000  # All deferred jobs are due after this time.
QUOTAS = {"volume": ("volumes", "snapshots", "backups"), "compute": ("instances", "cores")}
DELETE_ORDER = ("server", "floatingip", "port", "backup", "snapshot", "volume", "image")


class Simulation:
    """Cloud, ledger and invariant checker of one simulation run."""

    def __init__(self, cloud: SimCloud, rng: random.Random) -> None:
        self.cloud, self.rng = cloud, rng
        self.ledger = Ledger()
        self.checker = InvariantChecker(cloud, self.ledger)
        self.nemesis = Nemesis(cloud, random.Random(rng.getrandbits(64)))

    def caller(self, project: str) -> Caller:
        """Return an API client for a project."""
        return Caller(self.cloud, self.ledger, self.checker, project, self.fork_rng())

    def user(self, project: str) -> User:
        """Return a user that performs random operations in a project."""
        return User(self.cloud, self.ledger, self.checker, project, self.fork_rng())

    def fork_rng(self) -> random.Random:
        """Return an independent random generator, so that users' draws do not interact."""
        return random.Random(self.rng.getrandbits(64))

    async def start(self) -> None:
        """Start each machine's process in turn."""
        for machine in (*self.cloud.nodes, *self.cloud.hosts):
            self.cloud.start(machine)
            await self.cloud.ready[machine].wait()
        await asyncio.sleep(1)  # Let the hosts report.

    async def run_script(self, script: Callable[[Simulation], Awaitable[None]]) -> list[str]:
        """Run a script, heal the cloud, wait until it is idle and return the violations.

        If there are no violations, all resources are then deleted, and anything that remains is
        reported as a violation.
        """
        await self.start()
        await script(self)
        await self.nemesis.stop()
        violations = [f"stuck: {detail}" for detail in await self.wait_until_idle()]
        violations += self.checker.check(rules.WHEN_IDLE) + await self._differences()
        hosts = self.cloud.hypervisors.values()
        violations += [
            f"invalid machine state: {detail}" for host in hosts for detail in host.refused
        ]
        if not (violations or self.cloud.world.violations):
            await self.delete_everything()
            violations = self.checker.leftovers()
        return self.cloud.world.violations + violations

    async def _differences(self) -> list[str]:
        """Return persistent inconsistencies between services, hosts and storage.

        As in `check cloud`, a difference counts only if it is still present later.
        """
        differences = self.checker.compare()
        if differences:
            await asyncio.sleep(HOST_DELAY_MAX_S)
            await self.checker.observe()
            later_differences = self.checker.compare()
            differences = [
                difference for difference in differences if difference in later_differences
            ]
        return differences

    async def wait_until_idle(self, limit_s: float = IDLE_TIMEOUT_S) -> list[str]:
        """Wait until the cloud is idle and return the operations that are stuck."""
        loop, checker = self.cloud.world.loop, self.checker
        deadline, idle_polls = loop.now + limit_s, 0
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            await checker.observe()
            idle_polls = 0 if checker.check(rules.IN_PROGRESS) else idle_polls + 1
            stuck = checker.check(rules.STUCK)
            if idle_polls >= (STUCK_POLLS if stuck else IDLE_POLLS) or loop.now > deadline:
                return stuck

    async def delete_everything(self) -> None:
        """Delete all resources as an administrator.

        It takes two passes, because resources in use during the first pass are free in the second.
        """
        admin = self.caller("admin")
        for (name,) in self.checker.rows(rules.PENDING_TRANSFERS):
            await admin.request("volume", "DELETE", f"/volume-transfers/{name}")
        for _ in range(2):
            for kind in DELETE_ORDER:
                resource_rows = self.checker.rows(rules.TO_DELETE[kind])
                for (name,) in resource_rows:
                    await admin.remove(kind, name)
                if resource_rows:
                    await self.wait_until_idle()
        self.advance_one_day()
        await asyncio.sleep(POLL_INTERVAL_S)
        await self.wait_until_idle()

    def advance_one_day(self) -> None:
        """Advance all clocks by a day, so that deferred jobs become due."""
        for env in self.cloud.envs.values():
            env.skew_us += DEFERRED_JOBS_DUE_US


async def create_initial_resources(admin: Caller, projects: Iterable[str]) -> None:
    """Create the initial flavors, image, networks, router and quotas for a run."""

    async def create_resource(service: str, path: str, kind: str, **body: object) -> str:
        status, response = await admin.request(
            service, "POST", path, {kind: body} if kind else body
        )
        assert 200 <= status < 300, response
        return str((response[kind] if kind else response)["id"])

    for name in ("a", "b"):
        flavor = {"name": name, "id": name, "ram": 64, "vcpus": 1 + (name == "b"), "disk": 1}
        await create_resource("compute", "/flavors", "flavor", **flavor)
    image_fields = {"disk_format": "raw", "container_format": "bare", "visibility": "public"}
    image = await create_resource("image", "/images", "", name="uploaded", **image_fields)
    await admin.request("image", "PUT", f"/images/{image}/file", b"i" * 9000, OCTETS)
    network = await create_resource("network", "/networks", "network", name="n", shared=True)
    external_network = await create_resource(
        "network", "/networks", "network", name="o", **{"router:external": True}
    )
    subnets = [
        await create_resource(
            "network", "/subnets", "subnet", network_id=network_id, cidr=cidr, ip_version=4
        )
        for network_id, cidr in ((network, "10.9.0.0/24"), (external_network, "198.51.100.0/24"))
    ]
    gateway = {"external_gateway_info": {"network_id": external_network}}
    router = await create_resource("network", "/routers", "router", name="r", **gateway)
    interface = {"subnet_id": subnets[0]}
    await admin.request("network", "PUT", f"/routers/{router}/add_router_interface", interface)
    for project in projects:
        for service, names in QUOTAS.items():
            body = {"quota_set": dict.fromkeys(names, 100)}
            await admin.request(service, "PUT", f"/os-quota-sets/{project}", body)
    User.initial = InitialState(image, network, external_network)
