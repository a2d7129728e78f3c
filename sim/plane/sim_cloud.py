"""Simulated cloud: API processes on one database, host agents and durable state."""

from __future__ import annotations

import asyncio
import random
import sqlite3
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from authd.assignment.owners import IsOwnerActive
from authd.service import Service as IdentityService
from authd.token.revocation_feed import RevocationFeed
from blockd.contract import Chunks, Nodes
from computed.agent.api_client import ComputeApiClient
from computed.agent.fake_hypervisor import FakeHypervisor
from computed.agent.fake_migrator import FakeMigrator
from computed.agent.loop import Agent, CommandLog
from computed.contract import CRASHED, RUNNING, Capacity
from computed.remote import ClusterNodes, HostAgents
from core.api.server import ApiServer
from core.auth.identity import Identity
from core.auth.keyring import Keyring
from core.auth.token import audit_text, encrypt_identity
from core.env import Env
from core.installation import Config, Installation, Secrets
from core.observability.log import AccessLog
from core.observability.metrics import Metrics
from core.rpc import service_wire
from core.rpc.service_client import ServiceLink
from core.rpc.service_server import ServiceCalls
from core.service.context import ServiceContext
from core.sql.database import Database
from imaged.content import Hasher
from ringstack.apid.control_plane import compose
from ringstack.apid.main import Mounts
from ringstack.apid.services import enabled_services
from ringstack.services.telemetry.contract import Measures
from ringstack.services.telemetry.local_measures import LocalMeasures
from ringstack.services.telemetry.points import MemoryPoints
from sim.env import SimEnv, T
from sim.plane.ledger import MARK_BLOCK
from sim.plane.remote import (
    FakeAgents,
    FakeChunks,
    FakeCluster,
    FakeExports,
    FakeNodes,
    UnreliableProxy,
)
from sim.plane.world import World
from volume.contract import BLOCK_BYTES, BLOCK_STORAGE, Fenced, Volumes
from volume.memory import MemoryVolumes

API_PORT, LINK_PORT = 5000, 5001
CLIENTS_MAX = 1000
SECRETS = Secrets(
    b"c" * 32, b"t" * 32, "ROOT" * 5, "s" * 30, "admin:admin", "root", "AUTH_" + "a" * 32, "demo"
)
TRACED_METHODS = frozenset(
    {"create", "clone", "delete", "snapshot", "drop_snapshot", "revert", "resize", "open", "close"}
    | {"define", "destroy", "start", "stop", "attach_disk", "detach_disk"}
    | {"attach_interface", "detach_interface"}
)


class MachineEnv(SimEnv):
    """Clock and random source of one machine."""

    def reset(self, seed: int) -> None:
        """Reseed the random source."""
        self._rng.seed(seed)

    async def offload(self, function: Callable[[], T], *, idle: bool = False) -> T:
        """Run the function inline, skipping the hashing of zeros."""
        return await super().offload(_without_zeros(function), idle=idle)


def _without_zeros(function: Any) -> Any:
    """Replace a call of `Hasher.add_zeros` with one that hashes only the number of zeros.

    Hashing 1 GiB of zeros would take half a second. Other functions are returned unchanged.
    """
    hashes = getattr(getattr(function, "func", None), "__self__", None)
    if not isinstance(hashes, Hasher) or function.func.__name__ != "add_zeros":
        return function

    def add_count() -> None:
        (count,) = function.args
        text = str(count).encode()
        hashes.add(text)
        hashes.size += count - len(text)

    return add_count


class SilentLog(AccessLog):
    """Access log that discards its entries."""

    def add(self, *_: object) -> None:
        """Discard the entry."""

    def add_trace(self, *_: object) -> None:
        """Discard the trace."""


class SimCloud:
    """Machines of a simulated cloud. `running` maps each to its current process."""

    def __init__(self, world: World, data: Path, *, nodes: int = 1, hosts: int = 2) -> None:
        self.world, self.data = world, data
        self.nodes = [f"node{number + 1}" for number in range(nodes)]
        self.hosts = [f"host{number + 1}" for number in range(hosts)]
        self.envs = {
            machine: MachineEnv(world.loop, random.Random(world.rng.getrandbits(64)))
            for machine in (*self.nodes, *self.hosts, "client")
        }
        self.running: dict[str, str] = {}
        self.ready: dict[str, asyncio.Event] = {}
        self.unreachable: set[str] = set()  # Machines whose node daemon does not respond.
        self._start_count = 0
        self.volumes = MemoryVolumes(lambda: int(world.loop.now * 1e6))
        self.exports = FakeExports(self.volumes.for_service(BLOCK_STORAGE), self._count_guests)
        self.chunks = FakeChunks()
        self.points = MemoryPoints()
        peers: dict[str, FakeMigrator] = {}
        self.hypervisors = {
            host: FakeHypervisor(
                self.envs[host], Capacity(64, 65536, 1000, "QEMU", 7002000, host, host), peers
            )
            for host in self.hosts
        }
        self._tokens: dict[str, str] = {}

    def _count_guests(self, attachment_id: str) -> int:
        """Count the guests that use an attachment."""
        machines = (
            machine for host in self.hypervisors.values() for machine in host.machines.values()
        )
        return sum(attachment_id in machine.disks for machine in machines)

    def address(self, node: str) -> str:
        """Return the IP address of an API node."""
        return f"10.0.0.{self.nodes.index(node) + 1}"

    def pick_endpoint(self, rng: random.Random) -> str:
        return f"http://{self.address(rng.choice(self.nodes))}:{API_PORT}"

    async def write_disks(self, rng: random.Random) -> AsyncIterator[tuple[str, bytes]]:
        with closing(sqlite3.connect(self.data / "cloud.db")) as db:
            volumes = dict(db.execute("SELECT id, volume_id FROM block_attachment"))
        for hypervisor in self.hypervisors.values():
            for machine in list(hypervisor.machines.values()):
                for attachment in list(machine.disks) if machine.power == "running" else ():
                    disk, volume = self.exports.disk_of(attachment), volumes.get(attachment)
                    if disk is None or volume is None:
                        continue
                    mark = rng.randbytes(8)
                    try:
                        await disk.write(MARK_BLOCK * BLOCK_BYTES, mark)
                    except Fenced:
                        continue
                    yield volume, mark

    def start(self, machine: str) -> None:
        """Start or restart a machine's process."""
        self._start_count += 1
        process = f"{machine}#{self._start_count}"
        self.running[machine] = process
        self.ready[machine] = asyncio.Event()
        main = self._run_api if machine in self.nodes else self._run_agent
        loop = self.world.loop
        task = loop.run_as(process, lambda: loop.create_task(main(machine)))
        task.add_done_callback(partial(self._on_process_exit, process))

    def cut_power(self, host: str) -> None:
        """Stop a host's agent and guests. The host is unreachable until `restore_power`."""
        self.unreachable.add(host)
        self.world.kill(self.running.pop(host))
        for machine in self.hypervisors[host].machines.values():
            if machine.power == RUNNING:
                machine.power = CRASHED

    def restore_power(self, host: str) -> None:
        """Boot a host after `cut_power`."""
        self.unreachable.discard(host)
        self.start(host)

    def _on_process_exit(self, process: str, task: asyncio.Task[None]) -> None:
        """Record an unexpected process exit as a violation. The supervisor restarts it."""
        if not task.cancelled():
            self.world.violations.append(f"process ended: {process}: {task.exception()!r}")
            self.world.loop.call_soon(self.world.kill, process)

    def _provide_backends(self, context: ServiceContext) -> None:
        def remote_proxy(inner: Any, name: str, *, daemon: bool = True) -> Any:
            return UnreliableProxy(self.world, inner, name, told=TRACED_METHODS, daemon=daemon)

        def volumes_of(service: str) -> Any:
            return remote_proxy(self.volumes.for_service(service), "volumes", daemon=False)

        volumes: Any = SimpleNamespace(for_service=volumes_of)
        context.provide(Volumes, volumes)
        context.provide(Nodes, FakeNodes(remote_proxy(self.exports, "exports")))
        context.provide(Chunks, remote_proxy(self.chunks, "backups"))
        context.provide(HostAgents, FakeAgents())
        context.provide(IsOwnerActive, any_owner_is_active)
        cluster = FakeCluster([*self.nodes, *self.hosts], self.unreachable)
        context.provide(ClusterNodes, remote_proxy(cluster, "probes", daemon=False))
        context.provide(Measures, remote_proxy(LocalMeasures(self.points), "measures"))

    async def _run_api(self, node: str) -> None:
        """Run the equivalent of `ringstack.apid.main`."""
        env, installation, host = self.envs[node], Installation(self.data), self.address(node)
        config = Config("sim", host, 8080, API_PORT, "region", (), 1, node)
        url = f"sqlite:///{self.data}/cloud.db"
        database = Database(url, self.world.connect)
        context = ServiceContext(env, database, installation, config, SECRETS)
        self._provide_backends(context)
        # The operator API needs a real storage cluster.
        apps = await compose(context, [entry.load() for entry in enabled_services({"operate"})])
        mounts = Mounts(context, apps, Metrics(), SilentLog())
        revocation_feed = RevocationFeed(context.require(IdentityService), SECRETS.cluster_key, {})
        revocation_feed.extra_handlers[service_wire.CALL] = ServiceCalls(mounts.handle).handle
        await revocation_feed.listen(f"tcp:{host}:{LINK_PORT}")
        await ApiServer(mounts.handle, CLIENTS_MAX).listen(host, API_PORT)
        self.ready[node].set()
        await asyncio.gather(*(run_loop() for run_loop in context.loops))

    async def _run_agent(self, host: str) -> None:
        """Run the equivalent of `computed.agent.main`."""
        env = self.envs[host]
        node = self.nodes[self.hosts.index(host) % len(self.nodes)]
        link = ServiceLink(env, f"tcp:{self.address(node)}:{LINK_PORT}", SECRETS.cluster_key)
        hypervisor: Any = UnreliableProxy(
            self.world, self.hypervisors[host], host, told=TRACED_METHODS
        )
        commands = CommandLog(self.data / f"{host}.json")
        self.ready[host].set()
        await Agent(host, hypervisor, ComputeApiClient(link, host), commands).run_forever()

    def token(self, project: str) -> str:
        if project not in self._tokens:
            self._tokens[project] = token_for(project, Installation(self.data), self.envs["client"])
        return self._tokens[project]


async def any_owner_is_active(*_: object) -> bool:
    """Return True, because the users of `token_for` exist in no table and never leave."""
    return True


def token_for(project: str, installation: Installation, env: Env) -> str:
    """Return a token for a member of a project, encrypted with the cloud's key.

    For the project `admin`, the token has administrator roles.
    """
    keyring = Keyring(installation.keys)
    keyring.load()
    assert keyring.primary is not None
    identity = Identity(
        user_id=f"{project}-user",
        user_name=project,
        user_domain_id="default",
        project_id=project,
        project_name=project,
        project_domain_id="default",
        roles=(*(("admin", "manager") if project == "admin" else ()), "member", "reader"),
        methods=("password",),
        issued_us=env.wall_us(),
        expires_us=env.wall_us() + 10**13,
        audit_ids=(audit_text(env.random_bytes(16)),),
    )
    return encrypt_identity(keyring.primary, env.random_bytes(12), identity)
