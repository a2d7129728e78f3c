"""Harness for managed guests and the services on top of them, in virtual time.

The workers, loops and fake hosts run whenever a test waits or sends a request. A `FakeAgent` takes
the place of the agent in a guest.
"""

from __future__ import annotations

import asyncio
import base64
import json
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import sqlalchemy as sa

from authd import bootstrap, reserved
from authd.assignment import grants
from authd.identity import users
from authd.identity_api import IdentityAPI
from authd.resource import domains, projects
from blockd.volume_api import VolumeAPI
from computed.server_api import ServerAPI
from core.api.app import Authenticate
from core.auth.service_token import daemon_of
from core.http.server import Request
from core.installation import Config, Installation, Secrets
from core.json_types import JsonObject
from core.rpc.service_server import CALLER
from core.service.context import ServiceContext
from core.service.definition import ServiceDefinition
from core.sql import rows
from core.sql.database import Connection, Database
from core.sql.schema_upgrade import migrate
from imaged.image_api import ImageAPI
from networkd.port_api import PortAPI
from networkd.tables import network, port, security_group
from ringstack.services.managed_guests import app as managed_guests_app
from ringstack.services.managed_guests.contract import ENGINE_PROPERTY, VERSION_PROPERTY
from ringstack.services.managed_guests.guest_api import GuestAPI
from ringstack.services.managed_guests.tables import guest
from sim.loop import SimLoop
from tests.support.databases import open_database
from tests.support.services import identity_harness
from tests.support.services.agent_harness import VirtualEnv, _connect
from tests.support.services.compute_harness import NETWORK, PROJECTS, ComputeHarness, Killed
from tests.support.services.identity_harness import ADDRESS, FakeClockEnv, Reply, reply_of

__all__ = ["NETWORK", "PROJECTS", "FakeAgent", "GuestHarness"]

T = TypeVar("T")
VERSIONS = {"postgresql": "17.6", "mariadb": "11.8.3", "spark": "4.0.1"}
SECRETS = Secrets(b"c" * 32, b"t" * 32, "ROOT" * 5, "s" * 30, "admin:admin", "root", "AUTH_a", "d")


class FakeAgent:
    """A guest's agent, which uses the real routes and the token from the config drive."""

    def __init__(self, harness: GuestHarness, guest_id: str, port_id: str, token: str) -> None:
        self._harness, self.guest_id, self.port_id, self.token = harness, guest_id, port_id, token
        self.generation = self.applied_generation = 0
        self.boots = 1

    async def send(self, method: str, target: str, body: Any = None) -> Reply:
        """Send a request as the gateway forwards it."""
        path, _, query = target.partition("?")
        data = body if isinstance(body, bytes) else json.dumps(body).encode() if body else b""
        headers = {b"x-guest-token": self.token.encode(), b"content-type": b"application/json"}
        request = Request(method, f"/managed-guests/ports/{self.port_id}/{path}", query, headers)
        request.context[CALLER] = daemon_of("")
        request.body.length = len(data)
        if data:
            request.body.feed(data)
        request.body.finish()
        return reply_of(await self._harness.apps["/managed-guests"].handle(request))

    def desired(self) -> JsonObject:
        """Return the current desired state, and set `generation`."""
        desired: JsonObject | None = self._harness.run(self.fetch())
        assert desired is not None, "the token is revoked"
        return desired

    def report(self, observed: JsonObject, error: str = "") -> None:
        """Report that the current desired state is applied, or that it failed with `error`."""
        self.desired()
        reply = self._harness.run(self.send_report(observed, error))
        assert reply.status == 204, reply

    def reboot(self) -> None:
        """Change the boot ID and forget the applied generation, as a restarted agent does."""
        self.boots += 1
        self.applied_generation = 0

    async def fetch(self) -> JsonObject | None:
        reply = await self.send("GET", "desired?seen=0")
        if reply.status != 200:
            return None
        self.generation = reply.body["generation"]
        return dict(reply.body["desired"])

    async def send_report(self, observed: JsonObject, error: str) -> Reply:
        if not error:
            self.applied_generation = self.generation
        report = {
            "boot_id": str(self.boots),
            "applied_generation": self.applied_generation,
            "failed_generation": self.generation if error else 0,
            "error": error,
            "observed": observed,
        }
        return await self.send("POST", "report", report)


class GuestHarness(ComputeHarness):
    """A cloud with managed guests and the services in `definitions`.

    Attributes:
        behaviour: If set, each running guest reports `behaviour(guest_id, desired)` every second.
            None means no report, and an exception is reported as the error. Such a guest also gets
            a new boot ID when its server restarts.
    """

    definitions: Sequence[ServiceDefinition[Any]] = ()

    def __init__(self, directory: Path, *, hosts: int = 2) -> None:
        self._definitions = (managed_guests_app.DEFINITION, *self.definitions)
        self.schemas = (
            *self.schemas,
            *(entry.schema for entry in self._definitions if entry.schema),
        )
        super().__init__(directory, hosts=0)
        for number in range(hosts):
            self.add_host(f"host{number + 1}", vcpus=32, memory_mb=65536, disk_gb=1000)
        self.behaviour: Callable[[str, JsonObject], JsonObject | None] | None = None
        self._fake_agents: dict[str, FakeAgent] = {}
        self._boot_marks: dict[str, object] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self.authority = self.run(
            identity_harness.open_service(
                self.env,
                self.database,
                self.keyring,
                policy_file=directory / "policy" / "identity.yaml",
                federation_file=directory / "federation.yaml",
            )
        )
        self.transact(self._populate)
        self.context = self.create_context()
        self._services = [self.run(self._open(definition)) for definition in self._definitions]
        self.guests = self.context.require(GuestAPI)
        self.engine_images: dict[str, str] = {}
        for engine, version in VERSIONS.items():
            self.add_engine_image(engine, version)
        self.restart()

    def _create_runtime(self, url: str) -> tuple[asyncio.AbstractEventLoop, FakeClockEnv, Database]:
        loop = SimLoop()
        database = open_database(self.directory, url, _connect, schemas=self.schemas)
        return loop, VirtualEnv(loop), database

    async def _populate(self, db: Connection) -> None:
        """Create the projects and users of the harness's tokens, and enable DHCP on NETWORK."""
        await domains.create(db, domains.new_row(domains.DEFAULT, "Default", ""))
        role_ids = await bootstrap._create_roles(self.authority, db)
        for name, project_id in PROJECTS.items():
            if name == "service":
                await reserved.ensure(db, project_id, PROJECTS["admin"], 0)
            else:
                await bootstrap._add_project(db, project_id, name)
            for role in ("admin", "member", "reader"):
                user_id = role[0] * 31 + name[0]
                await users.create(db, users.new_row(user_id, domains.DEFAULT, f"{name}:{role}", 0))
                await grants.grant(db, ("user", user_id), ("project", project_id), role_ids[role])
        await rows.update_where(db, network.subnet, {"enable_dhcp": True}, sa.true())

    def create_context(self) -> ServiceContext:
        """Return the context in which the services open. A subclass may provide more to it."""
        context = ServiceContext(
            self.env,
            self.database,
            Installation(self.directory),
            Config("test", "cloud.test", 8080, 5000, "RegionOne", (), 1, "node1"),
            SECRETS,
            apps=self.service.apps,
            callbacks=self.networks.service.callbacks,
        )
        context.provide(IdentityAPI, IdentityAPI(self.authority))
        context.provide(ServerAPI, ServerAPI(self.service))
        context.provide(PortAPI, self.networks.api)
        context.provide(VolumeAPI, self.volumes.api)
        context.provide(ImageAPI, self.images.api)
        for service in (self.authority, self.service, self.volumes.service, self.networks.service):
            context.provide(type(service), service)
        return context

    async def _open(self, definition: ServiceDefinition[Any]) -> Any:
        context = self.context
        if definition.schema is not None:
            await migrate(self.database, definition.schema)
        service = await definition.open(context)
        context.provide(type(service), service)
        for api in definition.apis:
            authenticate: Authenticate = self.app._authenticate
            if api.authenticator is not None:
                authenticate = api.authenticator(context, authenticate)
            app = api.create_app(service, authenticate, ADDRESS, context.policy(api.policy))
            self.apps[app.prefix] = app
            context.apps.add(app)
        return service

    def add_engine_image(self, engine: str, version: str) -> str:
        """Create an engine's newest image in the service project, and return its ID."""
        image_id = self.engine_images[engine] = self.service.new_id()
        properties = {ENGINE_PROPERTY: engine, VERSION_PROPERTY: version}
        self.env.advance(0.001)
        self.images.add(
            image_id,
            name=f"{engine}-{version}",
            min_disk=1,
            visibility="private",
            owner=PROJECTS["service"],
            properties=properties,
        )
        return image_id

    def transact(self, act: Callable[[Connection], Awaitable[T]]) -> T:
        """Run a function in one shared transaction."""

        async def run() -> T:
            async with self.database.shared_transaction() as db:
                return await act(db)

        result: T = self.run(run())
        return result

    def restart(self) -> None:
        """Replace all workers and loops, as after a crash of the API process."""
        self.run(self._stop(self._tasks))
        self.restart_workers()
        workers = (self.worker, self.volumes.worker, self.images.worker)
        loops: list[Callable[[], Any]] = [worker.run_forever for worker in workers]
        loops += [agent.run_forever for agent in self.agents.values()]
        for definition, service in zip(self._definitions, self._services, strict=True):
            loops += [partial(loop, service) for loop in definition.loops]
            if definition.worker is not None:
                loops.append(definition.worker(service).run_forever)
        loops += [*self.context.loops, self._behave_forever]
        self._tasks = [self.loop.create_task(loop()) for loop in loops]

    def wait(self, seconds: float) -> None:
        """Advance time, and raise the error of any background task that has exited."""
        self.run(asyncio.sleep(seconds))
        for task in self._tasks:
            if task.done():
                task.result()

    def wait_until(self, condition: Callable[[], object], timeout_s: float = 600) -> None:
        """Advance time until a condition is true."""
        deadline_s, step_s = self.loop.time() + timeout_s, 0.25
        while not condition():
            assert self.loop.time() < deadline_s, f"the condition was false for {timeout_s} s"
            self.wait(step_s)
            step_s = min(step_s * 1.2, 10)

    def run_until_idle(self, timeout_s: float = 600) -> None:
        """Advance time until no compute, volume or image job is pending."""
        self.wait_until(lambda: not self.run(self._pending()), timeout_s)

    def crash_at(self, step: int, seconds: float = 60) -> bool:
        """Crash at the `step`-th step from now, and restart; return False if it was not reached."""
        self.steps.count, self.steps.die_at = 0, step
        self.loop.set_exception_handler(lambda *_: None)
        deadline_s = self.loop.time() + seconds
        try:
            while self.steps.count < step and self.loop.time() < deadline_s:
                self.run(asyncio.sleep(0.25))
        except Killed:
            pass
        has_crashed, self.steps.die_at = self.steps.count >= step, -1
        self.restart()
        return has_crashed

    def guest_ids(self) -> list[str]:
        """Return the IDs of all guests."""
        return [row["id"] for row in self.networks.rows(guest)]

    def agent(self, guest_id: str) -> FakeAgent:
        """Return a guest's agent, after waiting for its server to start."""

        def has_started() -> bool:
            self.run(self._running_agents())
            return guest_id in self._fake_agents

        self.wait_until(has_started)
        return self._fake_agents[guest_id]

    async def _running_agents(self) -> list[FakeAgent]:
        async with self.database.read() as db:
            guest_rows = await rows.filter_by(db, guest, is_deleting=False)
        machines = {
            server_id: machine
            for host in self.fakes.values()
            for server_id, machine in host.machines.items()
            if machine.power == "running"
        }
        agents = []
        for row in guest_rows:
            if (machine := machines.get(row["server_id"])) is None:
                continue
            if row["id"] not in self._fake_agents:
                drive_file = base64.b64decode(machine.domain.config_drive["ringstack/guest.json"])
                token = json.loads(drive_file)["token"]
                self._fake_agents[row["id"]] = FakeAgent(self, row["id"], row["port_id"], token)
            agent, mark = (
                self._fake_agents[row["id"]],
                (id(machine), machine.boots, machine.started_us),
            )
            previous = self._boot_marks.setdefault(row["id"], mark)
            if previous != mark:
                agent.reboot()
            self._boot_marks[row["id"]] = mark
            agents.append(agent)
        return agents

    async def _behave_forever(self) -> None:
        while True:
            await asyncio.sleep(1)
            for agent in await self._running_agents() if self.behaviour else ():
                if (desired := await agent.fetch()) is None or self.behaviour is None:
                    continue
                try:
                    observed, error = self.behaviour(agent.guest_id, desired), ""
                except Exception as failure:
                    observed, error = {}, str(failure)
                if observed is not None:
                    await agent.send_report(observed, error)

    def delete_project(self, name: str) -> None:
        """Delete one of PROJECTS from the identity service."""

        async def delete() -> None:
            async with self.database.write() as db:
                row = await projects.get(db, PROJECTS[name])
                await projects.delete(db, row, self.service.now_us())

        self.run(delete())

    def leftovers(self) -> list[str]:
        """Describe the guests, and the service project's servers, ports, groups and volumes."""
        names = [f"guest {guest_id}" for guest_id in self.guest_ids()]
        for table in (port.port, security_group.security_group):
            names += [
                f"{table.name} {row['name']}"
                for row in self.networks.rows(table)
                if row["project_id"] == PROJECTS["service"] and not row.get("is_default")
            ]
        for prefix, kind in (
            ("/compute/v2.1", "servers"),
            *(("/volume/v3", kind) for kind in ("volumes", "snapshots", "backups")),
        ):
            listed = self.call("GET", f"/{kind}", who="service", prefix=prefix).body[kind]
            names += [f"{kind} {entry['name']}" for entry in listed]
        return names
